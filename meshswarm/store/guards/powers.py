"""Keep limited keys and git sources from power over a host, unless an admin has granted it.

Whoever chooses what runs in a task has that task's powers. So the grant is also needed to change a
service that has a power already, and to run a command in it.
"""

import shlex
from collections.abc import Collection, Iterable, Mapping

from meshswarm.errors import Denied
from meshswarm.formats.text_codes import TO_GRANT
from meshswarm.formats.wording import listed
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.git import CLIENT_PREFIX
from meshswarm.model.powers import grants_for
from meshswarm.model.service import ServiceSpec
from meshswarm.model.task import Task
from meshswarm.store.lookups.backups import spec_named
from meshswarm.store.view import View


def needs_grants(client: str, access: Access) -> bool:
    """Return whether the client has only the powers that `access` names."""
    is_source = client.startswith(CLIENT_PREFIX)
    return access.role is not AccessRole.ADMIN and (is_source or bool(access.stacks))


def powers_in(view: View, spec: ServiceSpec, new: Mapping[str, ServiceSpec]) -> frozenset[str]:
    """Return the powers of a service, with those of the services in which it can run commands.

    `new` has the specs that replace those of the view, by name.
    """
    entered = (spec.task.main_service, spec.backup.service if spec.backup else None)
    return grants_for(spec.task).union(*(_powers_of(view, name, new) for name in entered))


def _powers_of(view: View, name: str | None, new: Mapping[str, ServiceSpec]) -> frozenset[str]:
    spec = new.get(name) or spec_named(view, name) if name else None
    return grants_for(spec.task) if spec else frozenset()


def check_powers(view: View, name: str, powers: Iterable[str], client: str, access: Access) -> None:
    """Raise `Denied` if the client lacks one of these powers of the service `name`."""
    if needs_grants(client, access) and (missing := sorted({*powers} - {*access.powers})):
        raise Denied(
            f"{name} has power over its host ({listed(missing)}), and no admin has granted "
            f"{client} that",
            hint=TO_GRANT + grant_command(view, client, access, missing),
        )


def check_entering(view: View, task: Task, client: str, access: Access) -> None:
    """Raise `Denied` if a command in this task would have a power that the client lacks."""
    if needs_grants(client, access):
        spec = view.spec_of(task).task
        powers = grants_for(spec) | _powers_of(view, spec.main_service, {})
        check_powers(view, task.service_name, powers, client, access)


def grant_command(view: View, client: str, access: Access, powers: Collection[str]) -> str:
    """Return the command that adds these powers to the rights of a client or git source."""
    allowed = [f"--allow={power}" for power in sorted({*access.powers, *powers})]
    if client.startswith(CLIENT_PREFIX):
        source = view.git_sources.get(name := client.removeprefix(CLIENT_PREFIX))
        words = ["git", "add", source.spec.url if source else "URL", f"--name={name}", *allowed]
    else:
        members = (row for row in view.members.values() if not row.is_removed)
        key = next((row.public_key.decode() for row in members if row.name == client), "KEY")
        stacks = [f"--stack={stack}" for stack in access.stacks]
        words = ["client", "add", client, *stacks, *allowed, "--key", key]
    return shlex.join(["meshswarm", *words])
