"""Decide whose last words are fetched next, and which lines are kept."""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.ids import ServiceId
from meshswarm.model.kept_logs import MAX_BYTES, MAX_LINES, KeptLine, failure_order
from meshswarm.model.node import NodeState
from meshswarm.model.task import Task, TaskState
from meshswarm.store.lookups.vitals import next_to_go, words_of
from meshswarm.store.view import View

AT_ONCE = 4
"""The number of tasks that one round fetches, each of another service."""

PAUSE_MS = 60_000
"""A service whose words would replace others gets one log entry in this time."""

MAX_LINE_BYTES = 1_000
"""Longer lines are cut, so that one line does not displace all others."""


def lacks_words(view: View, task: Task) -> bool:
    """Return whether the task has failed, and its last words are not kept."""
    return (
        task.status.state is TaskState.FAILED
        and task.id not in view.last_words
        and task.service_id in view.services
    )


def due_tasks(view: View, tasks: Iterable[Task], now_ms: int) -> list[Task]:
    """Return those of `tasks` whose words are fetched now, the newest failure first."""
    newest: dict[ServiceId, Task] = {}
    for task in sorted(tasks, key=failure_order, reverse=True):
        node = view.nodes.get(task.node_id) if task.node_id else None
        if lacks_words(view, task) and node is not None and node.state is NodeState.READY:
            newest.setdefault(task.service_id, task)
    return [task for task in newest.values() if _is_within_limit(view, task, now_ms)][:AT_ONCE]


def _is_within_limit(view: View, task: Task, now_ms: int) -> bool:
    oldest = next_to_go(view, task.service_id)
    if oldest is None:
        return True
    # Without the comparison, dropped words would be fetched again and again.
    return failure_order(task) > failure_order(oldest) and all(
        now_ms >= row.kept_at_ms + PAUSE_MS for row in words_of(view, task.service_id)
    )


def last_of(lines: Iterable[KeptLine]) -> tuple[KeptLine, ...]:
    """Return the newest lines that fit the limits, oldest first."""
    kept: list[KeptLine] = []
    bytes_left = MAX_BYTES
    for line in reversed(sorted(lines, key=lambda kept_line: kept_line.at_ms or 0)[-MAX_LINES:]):
        data = line.text.encode(errors="replace")
        if len(data) > MAX_LINE_BYTES:
            data = data[: MAX_LINE_BYTES - 3] + b"..."
        bytes_left -= len(data)
        if bytes_left < 0:
            break
        kept.append(evolve(line, text=data.decode(errors="ignore")))
    return tuple(reversed(kept))
