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


class HostCode(Enum):
    """The codes of what only `doctor` can see. Each member has the name of its check."""

    SETTINGS = "settings_wrong"
    """The host has no node, or its settings cannot be read or used."""
    KEY = "key_unusable"
    """A key cannot be read, is open to other users, or is unknown to the cluster."""
    CONTEXT = "context_unusable"
    """The client context is missing or wrong."""
    NODE = "node_stopped"
    """The node of this host does not run."""
    PORT = "node_port_wrong"
    """The node does not listen on its port, or another program does."""
    PORTS = "peer_unreached"
    """This host cannot connect to a manager."""
    ADDRESSES = "peer_address_local"
    """The settings give a manager an address such as 127.0.0.1."""
    NAMES = "name_unresolved"
    """A manager's name resolves slowly, wrongly, or not at all."""
    DISK = "data_disk_unfit"
    """The data directory has less than 1 GiB free, cannot be written, or is in memory."""
    CLOCK = "clock_unkept"
    """Nothing keeps the clock of this host in step."""
    ENGINE = "engine_unfit"
    """The container engine is missing, silent, too old, a snap, or open to the network."""
    CGROUPS = "cgroups_lacking"
    """The kernel cannot limit tasks, or the node may not ask it to."""
    MIRROR = "mirror_unfit"
    """The host lacks a program, a part of the kernel, or the disk space to mirror volumes."""
    VERSIONS = "client_release_differs"
    """This machine has another release than the nodes."""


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

    @property
    def code(self) -> str | None:
        """Return the code of what is wrong; None if the check has passed."""
        if self.problem is not None:
            return self.problem.code.label
        return None if self.level is Level.OK else HostCode[self.check.upper()].value


def findings_of(problems: Iterable[Problem]) -> Iterator[Finding]:
    """Yield a finding for each problem that is more than a note."""
    return (_finding(problem) for problem in problems if problem.severity is not Severity.NOTE)


def _finding(problem: Problem) -> Finding:
    advised, steps = problem.advised, [remedy.text for remedy in problem.remedies if remedy.step]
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
