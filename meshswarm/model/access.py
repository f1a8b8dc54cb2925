"""Define what a client may do."""

from enum import Enum

from attrs import frozen

from meshswarm.errors import Denied
from meshswarm.model.preview import PreviewPolicy


class AccessRole(Enum):
    """The roles of clients, from the most rights to the least."""

    ADMIN = "admin"
    """Everything, including changes to nodes, members and tokens."""
    DEPLOY = "deploy"
    """Deploy, change and remove services, jobs, configs, secrets and volumes."""
    VIEW = "view"
    """Look at everything but secrets, the values of variables, and the files of projects."""

    def includes(self, needed: AccessRole) -> bool:
        """Return whether this role may do everything that `needed` may do."""
        return _RANKS[self] <= _RANKS[needed]


_RANKS = {role: rank for rank, role in enumerate(AccessRole)}


@frozen(kw_only=True)
class Access:
    """A client's role. With `stacks`, it may read and change these stacks only."""

    role: AccessRole = AccessRole.ADMIN
    stacks: tuple[str, ...] = ()
    """Empty for all stacks. Only the role `DEPLOY` can be limited."""
    hides_others: bool = False
    """Makes managers of release 0.6 hide the other stacks. Later ones go by `stacks` alone."""
    powers: tuple[str, ...] = ()
    """The powers over hosts that an admin has granted a client with `stacks`, or a git source."""
    previews: PreviewPolicy | None = None
    """The previews that the client may have. Their pattern, such as `pr-*`, is among `stacks`."""


@frozen
class Need:
    """The least role for a request, and the words for it in a refusal, such as "electing a
    leader"."""

    role: AccessRole
    what: str = "looking at the cluster"


def check_role(client: str, access: Access, need: Need) -> None:
    """Raise `Denied` unless the client has the needed role, or one that includes it."""
    if not access.role.includes(need.role):
        raise Denied(
            f"{need.what} needs the role {need.role.value}, and {client} has the role "
            f"{access.role.value}",
            hint=f"an admin of the cluster can give {client} another role",
        )


def check_reader(access: Access, stack: str | None, what: str) -> None:
    """Raise `Denied` if the stack is hidden from a client with this access."""
    if access.stacks and stack not in access.stacks:
        raise Denied(
            f"this key may read only {', '.join(access.stacks)}, and not {what}",
            hint="ask an admin of the cluster for another key",
        )
