"""All errors of meshswarm, grouped by who must act.

MeshswarmError
├── Invalid         the caller: the input is wrong                      (exit 3)
├── Denied          the caller: this client or node is not allowed to   (exit 4)
├── NotFound        the caller: no such object                          (exit 5)
├── Conflict        the caller: the object changed, or exists already   (exit 6)
│   └── SessionExpired   the cluster forgot the client's session, and refused the request
├── Unavailable     wait: no leader, no quorum, unreachable, busy       (exit 7)
│   ├── OutcomeUnknown   the request may or may not have been carried out; ask before repeating it
│   ├── KeyRefused       the node does not know our key, but another node may
│   ├── NoRoom           the leader's disk is nearly full: somebody must free space
│   └── Locked           the manager waits for its unlock key: somebody must bring it
├── WaitTimedOut    the caller: the wait timed out                      (exit 8)
├── RolledBack      the caller: the change failed and was rolled back   (exit 9)
└── Corrupt         the operator: stored data is damaged or foreign     (exit 1)

An error says what happened, where, and which command helps. Errors of libraries are translated
where the library is called, with `from`. The mesh identifies errors by their `code` (see `to_wire`
and `from_wire`).
"""

from collections.abc import Sequence
from typing import ClassVar

NO_QUORUM = (
    "start the missing managers; only if most managers are lost for good, with their disks: "
    "`meshswarm cluster recover`, on the host of one that is left"
)
"""The hint of errors that a cluster without a quorum causes. Peers know them by it, so it is a
code like those in `formats.text_codes`, and may never change."""

NOTHING_CHANGED = "nothing was changed"
"""The end of the message about a request that no manager has carried out."""


class MeshswarmError(Exception):
    """An error that this program reports to its user. Each subclass says who must act.

    `where` is a place to look at (`compose.yml:14, services.web`), `hint` a sentence with the
    command that helps, and `details` are further lines, one for each problem. `outlook` ends the
    message with what happens next; a caller who knows better can replace it.
    """

    code: ClassVar[str] = "failed"
    exit_code: ClassVar[int] = 1

    def __init__(
        self,
        message: str,
        *,
        where: str | None = None,
        hint: str | None = None,
        details: Sequence[str] = (),
        outlook: str = "",
    ) -> None:
        self._fact = message if outlook else None
        self.message = f"{message}; {outlook}" if outlook else message
        super().__init__(self.message)
        self.where = where
        self.hint = hint
        self.details = tuple(details)

    def replace_outlook(self, outlook: str) -> None:
        """End the message with another outlook, or with none, if the error was given one."""
        if self._fact is not None:
            self.message = f"{self._fact}; {outlook}" if outlook else self._fact

    @property
    def sentence(self) -> str:
        """Return the message with its hint, on one line."""
        return f"{self.message}; {self.hint}" if self.hint else self.message

    def __str__(self) -> str:
        """Return the message, the details, the place and the hint, each on a line of its own."""
        lines = [self.message]
        lines += [f"  {detail}" for detail in self.details]
        if self.where:
            lines.append(f"  at: {self.where}")
        if self.hint:
            lines.append(f"  hint: {self.hint}")
        return "\n".join(lines)


class Invalid(MeshswarmError):
    """The input is wrong; nothing was changed."""

    code = "invalid"
    exit_code = 3


class Denied(MeshswarmError):
    """The client or node is not allowed to do that."""

    code = "denied"
    exit_code = 4


class NotFound(MeshswarmError):
    """No object has that name or id."""

    code = "not_found"
    exit_code = 5


class Conflict(MeshswarmError):
    """The object changed since it was read, or the name is taken."""

    code = "conflict"
    exit_code = 6


class SessionExpired(Conflict):
    """The cluster forgot the client's session, so a repeated request could be carried out twice."""

    code = "session_expired"


class Unavailable(MeshswarmError):
    """No manager leads or answers. Nothing was changed; try again later."""

    code = "unavailable"
    exit_code = 7


class OutcomeUnknown(Unavailable):
    """No answer came after the request was sent, so it may or may not have been carried out."""

    code = "outcome_unknown"


class KeyRefused(Unavailable):
    """The node does not know our key, or no longer knows it. Nothing was changed."""

    code = "key_refused"


class NoRoom(Unavailable):
    """The leader's disk is nearly full, and no other manager could lead. Nothing was changed."""

    code = "no_room"


class Locked(Unavailable):
    """The manager cannot read its data before it gets its unlock key. Nothing was changed."""

    code = "locked"


class WaitTimedOut(MeshswarmError):
    """The wait timed out. The cluster continues with the change."""

    code = "timeout"
    exit_code = 8


class RolledBack(MeshswarmError):
    """The change failed, and the service was rolled back."""

    code = "rolled_back"
    exit_code = 9


class Corrupt(MeshswarmError):
    """Stored data is damaged or belongs to another cluster. An operator must look at it."""

    code = "corrupt"


_BY_CODE: dict[str, type[MeshswarmError]] = {
    cls.code: cls
    for cls in (
        MeshswarmError,
        Invalid,
        Denied,
        NotFound,
        Conflict,
        SessionExpired,
        Unavailable,
        OutcomeUnknown,
        KeyRefused,
        Locked,
        NoRoom,
        WaitTimedOut,
        RolledBack,
        Corrupt,
    )
}


def to_wire(error: MeshswarmError) -> list[object]:
    """Return the error as plain values for CBOR: [code, message, where, hint, details]."""
    return [error.code, error.message, error.where, error.hint, list(error.details)]


def from_wire(value: object) -> MeshswarmError:
    """Return the error that `to_wire` described, or a `MeshswarmError` if it cannot be read."""
    match value:
        case [str() as code, str() as message, where, hint, [*details]]:
            return _BY_CODE.get(code, MeshswarmError)(
                message,
                where=where if isinstance(where, str) else None,
                hint=hint if isinstance(hint, str) else None,
                details=[str(detail) for detail in details],
            )
        case _:
            return MeshswarmError(f"the peer answered with an unreadable error: {value!r:.200}")


def first_of(errors: ExceptionGroup) -> BaseException:
    """Return the error that explains a group of errors from parallel requests.

    That is a broken pipe, if nobody reads our output any more, or else the first `MeshswarmError`.
    """
    found: BaseException | None = errors.subgroup(BrokenPipeError)
    found = found or errors.subgroup(MeshswarmError)
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found or errors
