"""Define the findings of checks."""

from enum import Enum

from attrs import frozen


class Level(Enum):
    """How bad a finding is. ERROR means that something does not work now."""

    OK = "ok"
    WARNING = "warning"
    ERROR = "error"


@frozen(kw_only=True)
class Finding:
    """The result of one check at one place."""

    check: str
    """One word for programs, such as `clock`. It is never renamed."""
    level: Level
    what: str
    """A sentence without a full stop."""
    where: str = ""
    """The node on which to look, or a file. Empty means this host."""
    hint: str = ""
    """The command that helps, to be run on that node."""
    is_first: bool = False
    """Whether people read it before all others, as with lost writes."""


def ok(check: str, what: str, where: str = "") -> Finding:
    """Return the finding that all is well."""
    return Finding(check=check, level=Level.OK, what=what, where=where)


def warning(check: str, what: str, where: str = "", hint: str = "") -> Finding:
    """Return a finding about something that will cause trouble."""
    return Finding(check=check, level=Level.WARNING, what=what, where=where, hint=hint)


def error(check: str, what: str, where: str = "", hint: str = "") -> Finding:
    """Return a finding about something that does not work."""
    return Finding(check=check, level=Level.ERROR, what=what, where=where, hint=hint)
