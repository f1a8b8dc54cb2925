"""`deploy --dry-run`: find out what the cluster would change, on a copy of its state."""

import hashlib
from collections.abc import Iterator, Mapping

from attrs import Factory, evolve, frozen

from meshswarm.cli.entry.deploying import check_routes
from meshswarm.cli.networks.network_changes import refuse_stuck
from meshswarm.cli.networks.network_specs import specs_of, upgrade_notes
from meshswarm.cli.registries.deploying import resolved_stack
from meshswarm.cli.stacks.changes import project_paths, spec_changes, with_kept_replicas
from meshswarm.cli.terminal.messages import count, say
from meshswarm.cli.volumes.volume_changes import refuse_changed_volumes
from meshswarm.cli.volumes.volume_files import warn_of_kept_files
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, Invalid, MeshswarmError
from meshswarm.ids import Index
from meshswarm.model.file import FileKind
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import ServiceSpec
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import Command, PutConfig, PutSecret, PutSecretsKey, PutStack
from meshswarm.store.view import View


@frozen(kw_only=True)
class Planned:
    """The changes that a deploy would make."""

    changes: Mapping[str, str] = Factory(dict)
    """The changes in words, by the name of each service and job that would change."""
    unchanged: int = 0
    refused: MeshswarmError | None = None
    """The error with which the deploy or the cluster would refuse the stack."""
    commands: tuple[Command, ...] = ()
    """The commands that the deploy would propose."""
    effects: tuple[tuple[str, str], ...] = ()
    """The cluster's answer for each name: `created`, `unchanged` and the like."""
    specs: tuple[ServiceSpec, ...] = ()
    """The services of the stack as the deploy would leave them."""
    before: View = View()
    after: View = View()

    def lines(self) -> Iterator[str]:
        """Yield a line for each change, and one with the number of unchanged services."""
        yield from (f"{name}: {change}" for name, change in self.changes.items())
        if not self.changes:
            yield f"nothing would change: {count(self.unchanged, 'service')} as the file says"
        elif self.unchanged:
            yield f"{self.unchanged} {'other' if self.unchanged == 1 else 'others'} unchanged"


async def planned(client: Client, loaded: Loaded, resolve: Resolve = Resolve.ALWAYS) -> Planned:
    """Return what a deploy would change in the cluster's present state.

    Warn of changed files that would not reach their volumes.
    """
    view = after = await client.read()
    commands = [command for file in loaded.files for command in await _put(client, view, file)]
    effects: tuple[tuple[str, str], ...] = ()
    stack = with_kept_replicas(view, loaded)
    try:
        refuse_changed_volumes(view, stack.services, stack.jobs)
        refuse_stuck(view, stack)
        check_routes(view, stack)
    except (Conflict, Invalid) as error:
        return Planned(refused=error)
    for note in upgrade_notes(view, specs_of(loaded.spec)):
        say(f"note: {note}")
    await warn_of_kept_files(client, loaded, stack.services)
    stack = await resolved_stack(client, stack, resolve)
    commands.append(PutStack(spec=stack))
    for command in commands:
        applied = apply_command(evolve(after, index=Index(after.index + 1)), command)
        if applied.outcome.error is not None:
            return Planned(refused=applied.outcome.error)
        after, effects = applied.view, applied.outcome.effects
    changed = [(name, effect) for name, effect in effects if effect != "unchanged"]
    return Planned(
        changes={name: _change(view, after, name) or effect for name, effect in changed},
        unchanged=len(effects) - len(changed),
        commands=tuple(commands),
        effects=effects,
        specs=stack.services,
        before=view,
        after=after,
    )


def _change(before: View, after: View, name: str) -> str:
    """Return the changes in the service's spec, or "" if the service is new, removed or a job."""
    old, new = before.service_named(name), after.service_named(name)
    return spec_changes(old.spec, new.spec, project_paths(before, after)) if old and new else ""


async def _put(client: Client, view: View, file: Content) -> list[Command]:
    """Return the commands that store the file's content.

    Nothing is sent to the cluster to be stored.
    """
    if file.kind is FileKind.CONFIG:
        return [PutConfig(name=file.name, data=file.data, labels=file.labels)]
    if file.name in view.secrets:  # only managers can tell whether the content differs
        return [await client.sealed(file.name, file.data)]
    key_id = next(iter(view.secrets_keys), "none")
    digest = hashlib.blake2b(file.name.encode(), digest_size=16).digest()
    new_key = [] if view.secrets_keys else [PutSecretsKey(key_id=key_id, sealed_for={})]
    return [*new_key, PutSecret(name=file.name, sealed=b"", digest=digest, key_id=key_id)]
