"""Read the last line that an ended task wrote, so that its status can say why it failed."""

import asyncio
import logging
import re

from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.runtimes.log_line import LogLine, Stream
from meshswarm.agent.task_record import TaskRecord
from meshswarm.ids import TaskId
from meshswarm.model.task import Reason, TaskState, TaskStatus

log = logging.getLogger(__name__)


MAX_CHARACTERS = 200
"""A status quotes at most this many characters of the line."""

TAIL = 5
"""How many lines of each stream are searched for one that is not blank."""

DEADLINE_S = 2.0
"""After this time the status is reported without the line."""

STDERR_AHEAD_MS = 50
"""A line of stdout counts as the last one only if it is newer than stderr's by this time."""

_QUOTED_WITH = (Reason.EXITED, Reason.SIGNALLED, Reason.OUT_OF_MEMORY)
_ESCAPES = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[@-Z\\^_])")
"""Sequences that colour text or move a terminal's cursor (ECMA-48)."""


def is_missing(record: TaskRecord, status: TaskStatus) -> bool:
    """Return whether the log must be read before this status is reported."""
    return (
        status.state is TaskState.FAILED
        and status.reason in _QUOTED_WITH
        and record.last_line is None
    )


async def last_line(runtime: Runtime, task_id: TaskId) -> str:
    """Return the task's last line of output, or "" if there is none or the log cannot be read."""
    newest: dict[Stream, LogLine] = {}
    try:
        async with asyncio.timeout(DEADLINE_S):
            async for group in runtime.logs(task_id, follow=False, tail=TAIL, since_ms=0):
                newest |= {line.stream: line for line in group if line.text.strip()}
    except RuntimeFailure as failure:
        log.info("task=%s its last line cannot be read: %s", task_id, failure.message)
    except TimeoutError:
        log.info("task=%s its last line cannot be read within %g s", task_id, DEADLINE_S)
    last = max(newest.values(), key=_written_at, default=None)
    return "" if last is None else quotable(last.text)


def _written_at(line: LogLine) -> int:
    """Return when the line was written. Lines on stderr count as a little newer.

    Errors are usually on stderr, and the times of the two streams are not exact.
    """
    return (line.at_ms or 0) + (STDERR_AHEAD_MS if line.stream == "stderr" else 0)


def quotable(text: str) -> str:
    """Return the text as one short printable line, without terminal control sequences."""
    plain = "".join(c if c.isprintable() else " " for c in _ESCAPES.sub("", text)).strip()
    return plain if len(plain) <= MAX_CHARACTERS else f"{plain[: MAX_CHARACTERS - 3]}..."
