"""Sort the lines of many tasks by time in bounded memory, and explain gaps in the logs."""

import asyncio
import heapq
import re
from collections import defaultdict, deque
from collections.abc import Iterator

from attrs import evolve, frozen

from meshswarm.answers import TaskLines
from meshswarm.ids import TaskId
from meshswarm.model.node import NodeState
from meshswarm.model.task import Task
from meshswarm.store.view import View

LINES_MAX = 20_000
CHARACTERS_MAX = 4_000_000
"""How much is held for sorting. Beyond either limit, the oldest lines are passed on."""

HOLD_S = 0.3
"""The time that a followed line waits for older lines of other tasks."""

REMOVED = "its log was removed from its node"


@frozen(kw_only=True)
class Line:
    """One line of one task."""

    task: Task
    node: str | None
    stream: str
    at_ms: int | None
    text: str
    label: str = ""
    """The task's name for people, such as `shop_web.1@n2`."""
    is_kept: bool = False
    """Whether the line comes from the task's last words, and not from its node."""
    is_context: bool = False
    """Whether the line only stands near a match of the search."""
    begins_group: bool = False
    """Whether the line is the first of a match with its context, or of several that adjoin."""


class Search:
    """Chooses the lines that match, and `around` lines of the same task before and after each."""

    def __init__(self, pattern: re.Pattern[str], around: int) -> None:
        self._pattern, self._around = pattern, around
        self._before = defaultdict[TaskId, deque[Line]](lambda: deque(maxlen=around))
        self._since_match: dict[TaskId, int] = {}
        """The number of lines after each task's latest match."""

    def chosen(self, line: Line) -> list[Line]:
        """Return the lines that this line adds to the result. Pass each task's lines in order."""
        key, around = line.task.id, self._around
        between = self._since_match.get(key)
        if self._pattern.search(line.text):
            self._since_match[key] = 0
            found = [*(evolve(x, is_context=True) for x in self._before.pop(key, ())), line]
            if between is None or between > 2 * around:
                found[0] = evolve(found[0], begins_group=True)
            return found
        if between is not None:
            self._since_match[key] = between + 1
            if between < around:
                return [evolve(line, is_context=True)]
        self._before[key].append(line)
        return []


class Settling:
    """Holds lines for a moment, so that older ones can come first."""

    def __init__(self, hold_s: float = HOLD_S) -> None:
        self._hold_s = hold_s
        self._waiting: list[tuple[int, int, float, Line]] = []
        self._taken = 0
        self._characters = 0
        self._latest: dict[TaskId, int] = {}

    def take(self, line: Line, now_s: float) -> None:
        """Add a line. A line without a time gets the time of the task's previous line."""
        at_ms = line.at_ms if line.at_ms is not None else self._latest.get(line.task.id, 0)
        self._latest[line.task.id] = at_ms
        self._taken += 1
        self._characters += len(line.text)
        heapq.heappush(self._waiting, (at_ms, self._taken, now_s, line))

    def ready(self, now_s: float) -> Iterator[Line]:
        """Yield the lines that have waited long enough, and the oldest ones beyond the limits."""
        while self._waiting and (
            self._waiting[0][2] <= now_s - self._hold_s
            or len(self._waiting) > LINES_MAX
            or self._characters > CHARACTERS_MAX
        ):
            yield self._oldest()

    def rest(self) -> Iterator[Line]:
        """Yield all lines that still wait."""
        while self._waiting:
            yield self._oldest()

    def _oldest(self) -> Line:
        line = heapq.heappop(self._waiting)[3]
        self._characters -= len(line.text)
        return line


class Abreast:
    """Lets only the reader that is furthest behind in time go on.

    No reader is then ahead by more than one chunk, so `Settling` can sort logs of any length.
    """

    def __init__(self) -> None:
        self._reached_ms: dict[TaskId, int] = {}
        self._turns: dict[TaskId, asyncio.Event] = {}

    def join(self, task_id: TaskId) -> None:
        """Make all other readers wait for the first lines of this task."""
        self._reached_ms[task_id], self._turns[task_id] = -1, asyncio.Event()

    async def reached(self, task_id: TaskId, at_ms: int) -> None:
        """Note how far the task's log was read, and wait until the others have come as far."""
        self._reached_ms[task_id] = at_ms
        self._turns[task_id].clear()
        self._wake_last()
        await self._turns[task_id].wait()

    def leave(self, task_id: TaskId) -> None:
        """Note that the task's log has ended."""
        del self._reached_ms[task_id], self._turns[task_id]
        self._wake_last()

    def __len__(self) -> int:
        """Return the number of readers."""
        return len(self._turns)

    def _wake_last(self) -> None:
        if self._turns:
            self._turns[min(self._reached_ms, key=self._reached_ms.__getitem__)].set()


def why_unreadable(view: View, task: Task) -> str:
    """Return why the task's node need not be asked for the log; empty if it should be asked."""
    return why_away(view, task) if task.id in view.tasks else REMOVED


def why_away(view: View, task: Task) -> str:
    """Return why the task's node cannot answer; empty if it may."""
    node = view.nodes.get(task.node_id) if task.node_id else None
    if node is None:
        return "its node has left the cluster"
    return "its node is down" if node.state is NodeState.DOWN else ""


def kept_lines(view: View, task: Task, tail: int | None = None) -> list[TaskLines]:
    """Return the task's last words, or the last `tail` of them, as its node would send them."""
    row = view.last_words.get(task.id)
    lines = () if row is None or tail == 0 else row.lines[-(tail or 0) :]
    return [
        TaskLines(
            stream="stderr" if line.is_stderr else "stdout", at_ms=line.at_ms, lines=(line.text,)
        )
        for line in lines
    ]


def gap_text(view: View, task: Task, name: str, why: str) -> str:
    """Return the sentence that tells users which lines of the task are missing."""
    if task.id in view.last_words:
        return f"only the last lines of {name} are kept: {why}"
    return f"no log of {name}: {why}"
