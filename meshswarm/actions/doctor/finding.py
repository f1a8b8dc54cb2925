"""Define the findings of checks."""

from collections.abc import Iterable, Iterator
from enum import Enum

from attrs import frozen

from meshswarm.reports.problems.codes import Severity
from meshswarm.reports.problems.problem import Problem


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
    problem: Problem | None = None
    """The problem that it draws; None for what only a host can see."""


def findings_of(problems: Iterable[Problem]) -> Iterator[Finding]:
    """Yield a finding for each problem that is more than a note."""
    return (_finding(one) for one in problems if one.severity is not Severity.NOTE)


def _finding(problem: Problem) -> Finding:
    advised, steps = problem.advised, [one.text for one in problem.remedies if one.step]
    look = f"meshswarm why {problem.services[0]}" if problem.services else ""
    return Finding(
        check=problem.code.check,
        level=Level.ERROR if problem.severity is Severity.ERROR else Level.WARNING,
        what=problem.text + (f". You can {'; or '.join(steps)}" if len(steps) > 1 else ""),
        where=advised.node if advised else "",
        hint=advised.command if advised else look,
        is_first=problem.is_loss,
        problem=problem,
    )


def ok(check: str, what: str, where: str = "") -> Finding:
    """Return the finding that all is well."""
    return Finding(check=check, level=Level.OK, what=what, where=where)


def warning(check: str, what: str, where: str = "", hint: str = "") -> Finding:
    """Return a finding about something that will cause trouble."""
    return Finding(check=check, level=Level.WARNING, what=what, where=where, hint=hint)


def error(check: str, what: str, where: str = "", hint: str = "") -> Finding:
    """Return a finding about something that does not work."""
    return Finding(check=check, level=Level.ERROR, what=what, where=where, hint=hint)
