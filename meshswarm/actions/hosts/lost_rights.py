"""Say what the keys, git sources and database clients of release 0.6 lose by an upgrade."""

from collections.abc import Iterator

from meshswarm.formats.wording import listed
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.config import PATH_LABEL
from meshswarm.model.member import MemberRole
from meshswarm.store.guards.powers import grant_command, needs_grants, powers_in
from meshswarm.store.lookups.owners import Owners
from meshswarm.store.lookups.ports import private_ports
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View


def lost_rights(view: View) -> Iterator[str]:
    """Yield a sentence for each loss, with the command that grants the right again."""
    if managers_know(view, WITH_SAFE_DEFAULTS):
        return
    has_files = any(PATH_LABEL in config.labels for config in view.configs.values())
    for member in sorted(view.members.values(), key=lambda member: member.name):
        name, access = member.name, member.access
        if member.role is not MemberRole.CLIENT or member.is_removed:
            continue
        yield from _lost_powers(view, f"key {name}", name, access)
        if access.stacks and not access.hides_others:
            yield (
                f"key {name} will read only {listed(access.stacks)}; for a second key that reads "
                f"all stacks, run `meshswarm client add {name}-view --role view`"
            )
        if access.role is AccessRole.VIEW and has_files:
            yield (
                f"key {name} will no longer read the files of projects; only a role that may also "
                f"deploy reads them: `meshswarm client add {name} --role deploy --key "
                f"'{member.public_key.decode()}'`"
            )
    for name, source in sorted(view.git_sources.items()):
        yield from _lost_powers(view, f"git source {name}", source.client, source.spec.access)
    for spec in sorted((row.spec for row in view.services.values()), key=lambda spec: spec.name):
        for port in private_ports(spec.task):
            yield (
                f"port {port.published} of {spec.name} will admit only private networks; to keep "
                f"it open, first deploy it as 0.0.0.0:{port.published}:{port.inside}"
            )


def _lost_powers(view: View, who: str, client: str, access: Access) -> Iterator[str]:
    if not needs_grants(client, access):
        return
    owners = Owners(view, access.stacks)
    stacks = access.stacks or [
        row.name
        for row in view.git_stacks.values()
        if view.git_sources[row.source].client == client
    ]
    own = (spec for spec in owners.specs if owners.of_spec(spec) in stacks)
    used = {spec.name: needed for spec in own if (needed := powers_in(view, spec, {}))}
    if not used:
        command = grant_command(view, client, access, ["POWER"])
        yield f"{who} loses the powers over hosts, and uses none; to grant one: `{command}`"
        return
    powers = sorted(frozenset().union(*used.values()))
    yield (
        f"{who} loses its power over hosts ({listed(powers)}), so it cannot deploy or enter "
        f"{listed(sorted(used))}; nothing stops. To grant it again after the upgrade: "
        f"`{grant_command(view, client, access, powers)}`"
    )
