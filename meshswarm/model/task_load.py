"""Define what the leader asks agents about the load of tasks, and their answers."""

from collections.abc import Mapping

from attrs import Factory, frozen

USAGE_METHOD, COMMAND_METHOD = "load.usage", "load.command"

USAGE_S = 2.0
"""How long an agent measures. Tasks that were not measured by then are left out."""

MAX_ASKED_TASKS = 1_000
"""How many tasks one request for usage names at most."""

NUMBER_S = 3.0
"""How long a target's command or query may take."""

MAX_QUESTION = 4_096
"""How many characters a target's command, URL or query may have."""

MAX_ANSWER_BYTES = 64 << 10
"""How large the answer to a target's query may be."""


@frozen(kw_only=True)
class UsageRequest:
    """The tasks to measure."""

    tasks: tuple[str, ...]


@frozen(kw_only=True)
class Usage:
    """The resources that one task uses at an instant."""

    at_ns: int
    """The node's monotonic clock."""
    cpu_ns: int
    """The processor time since the task started."""
    memory_bytes: int


@frozen(kw_only=True)
class UsageAnswer:
    """The usage by task id, without tasks that do not run or could not be measured."""

    tasks: Mapping[str, Usage] = Factory(dict)


@frozen(kw_only=True)
class CommandRequest:
    """A command to run inside a task."""

    task: str
    argv: tuple[str, ...]


@frozen(kw_only=True)
class CommandAnswer:
    """How the command ended."""

    code: int
    last_line: str
    """The last line of its output that is not blank, shortened and printable."""
