"""Explain why tasks keep failing, with the last lines of their output, read from their nodes."""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing

from meshswarm.actions.events import Tell, warning
from meshswarm.actions.waiting.slots import SlotProgress
from meshswarm.agent.last_line import quotable
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats.wording import count
from meshswarm.ids import TaskId
from meshswarm.model.task import TaskState

LINES = 3
"""The number of last lines that are shown of a task."""

TAIL = 10
"""The number of lines that are read from each stream to find the last `LINES`, since some may be
blank."""

STDERR_LATER_MS = 10
"""The precision of the times of a container's two streams.

Lines on stderr are sorted this much later, because errors mostly come last.
"""

ANSWER_S = 3.0
"""The time that a node has to answer."""

MAX_SLOTS = 10
"""The number of slots that an error lists."""


async def last_lines(
    client: Client, task_id: TaskId, name: str, message: str, tell: Tell, most: int = LINES
) -> list[str]:
    """Return the last lines of the task's output, oldest first.

    The list is empty if `message` contains all of the output already. It is also empty if the node
    cannot be asked; then a warning is reported.
    """
    found: list[tuple[int, str]] = []
    try:
        async with asyncio.timeout(ANSWER_S):
            logs = client.task_logs(task_id, follow=False, tail=TAIL + most - LINES, since_ms=None)
            async with aclosing(logs) as chunks:
                async for chunk in chunks:
                    later_ms = STDERR_LATER_MS if chunk.stream == "stderr" else 0
                    for at_ms, text in chunk.timed():
                        found.append(((at_ms or 0) + later_ms, quotable(text)))
    except NotFound:
        pass  # somebody removed the container, and its log with it
    except MeshswarmError as error:
        tell(warning(f"no log of {name}: {error.message}"))
    except TimeoutError:
        tell(warning(f"no log of {name}: its node does not answer"))
    found.sort(key=lambda line: line[0])
    lines = [text for _, text in found if text][-most:]
    return [] if len(lines) == 1 and lines[0] in message else lines


async def crash_error(
    client: Client, failing: Sequence[SlotProgress], tell: Tell
) -> MeshswarmError:
    """Return the error for slots that keep failing or have failed for good.

    The error has the last lines of the first slot.
    """
    first = failing[0]
    assert first.failed is not None, "each of these slots has failed"
    details = [str(slot) for slot in failing[:MAX_SLOTS]]
    if len(failing) > MAX_SLOTS:
        details.append(f"and {count(len(failing) - MAX_SLOTS, 'slot')} more")
    task, hint, lines = first.failed, f"meshswarm why {first.service}", list[str]()
    if (
        task.status.state is not TaskState.REJECTED
    ):  # a rejected task never ran, so it has no output
        hint = f"meshswarm logs {first.name}"
        lines = await last_lines(client, task.id, first.name, task.status.message, tell)
    headline, outlook = _headline(failing)
    return MeshswarmError(
        headline,
        outlook=outlook,
        details=[*details, *(f"{first.name} | {line}" for line in lines)],
        hint=hint,
    )


def _headline(failing: Sequence[SlotProgress]) -> tuple[str, str]:
    services = sorted({slot.service for slot in failing})
    names, is_one = ", ".join(services), len(services) == 1
    if all(slot.needs_user for slot in failing):
        verb = "has failed, and is" if is_one else "have failed, and are"
        return f"{names} {verb} not started again", ""
    verb, them = ("keeps", "it") if is_one else ("keep", "them")
    return f"{names} {verb} failing", f"the cluster goes on starting {them}"
