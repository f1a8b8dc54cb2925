"""Define pipes to a task: for a command, for an archive of its files, or to one of its ports."""

from enum import Enum

from attrs import field, frozen
from attrs.validators import and_, ge, le, max_len

PIECE_BYTES = 64 * 1024
"""How many bytes one piece of a pipe has at most, in either direction."""

MAX_ARGUMENTS = 1_000
MAX_PATH = 4_096
MAX_PORT = 65_535
MAX_SIDE = 10_000


class PipeKind(Enum):
    """What is at the task's end of a pipe."""

    RUN = "run"
    """A command with its input, its output and its exit code."""
    STAT = "stat"
    """The type of `path`: `directory`, `file`, or nothing if the path does not exist."""
    READ = "read"
    """A tar archive with the file or directory at `path` as its only root."""
    WRITE = "write"
    """A tar archive that is written to the pipe and unpacked in the directory `path`."""
    ONE_OFF = "one_off"
    """A command in a new container like the task's, which is removed when the pipe closes."""
    CONNECT = "connect"
    """A TCP connection to the task's `port`."""


@frozen(kw_only=True)
class WindowSize:
    """The size of a terminal, in characters."""

    rows: int = field(default=24, validator=and_(ge(1), le(MAX_SIDE)))
    columns: int = field(default=80, validator=and_(ge(1), le(MAX_SIDE)))


@frozen(kw_only=True)
class PipeRequest:
    """A request for a pipe."""

    kind: PipeKind
    argv: tuple[str, ...] = field(default=(), validator=max_len(MAX_ARGUMENTS))
    """The command to run."""
    path: str = field(default="", validator=max_len(MAX_PATH))
    has_input: bool = False
    """Whether the client will write input for the command; if not, the command reads an empty
    input."""
    window: WindowSize | None = None
    """The size of the command's terminal; None if the command gets no terminal."""
    user: str = field(default="", validator=max_len(MAX_PATH))
    """The command's `USER[:GROUP]`; empty for that of the task."""
    working_dir: str = field(default="", validator=max_len(MAX_PATH))
    variables: tuple[str, ...] = field(default=(), validator=max_len(MAX_ARGUMENTS))
    """Additions to the task's environment, each as `NAME=VALUE`."""
    entrypoint: tuple[str, ...] | None = None
    """The entrypoint of a one-off container; None for that of the task."""
    port: int = field(default=0, validator=and_(ge(0), le(MAX_PORT)))

    def __attrs_post_init__(self) -> None:
        """Check that a command has arguments, a connection a port, and an archive a path."""
        needs = {PipeKind.RUN: ("command", self.argv), PipeKind.CONNECT: ("port", self.port)}
        what, given = needs.get(self.kind, ("path", self.path))
        if not given and self.kind is not PipeKind.ONE_OFF:
            raise ValueError(f"a pipe to {self.kind.value} needs a {what}")
