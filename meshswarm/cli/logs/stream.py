"""Print the logs of many tasks as one stream, in the order of time.

Each line begins with the name of its task. Followed lines wait for a moment before they are
printed, so that older lines of other nodes can come first.
"""

import asyncio
import heapq
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import aclosing

from attrs import frozen

from meshswarm.answers import TaskLines
from meshswarm.cli.tasks.node_answer import answer_of_node
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options
from meshswarm.cli.terminal.output import is_terminal, show_json_line
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.cli.terminal.rows import instant, node_name
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.reports.tasks import may_have_written
from meshswarm.store.view import Table, View

TASKS_MAX = 48
"""The number of tasks that are read at the same time; the newest are chosen.

It is below the number of streams that a node sends to one peer.
"""

LINES_MAX = 200_000
"""The number of lines that are held for sorting. The rest of a finished log is printed unsorted."""

HOLD_S = 0.3
"""The time that a followed line waits for older lines of other tasks."""

FLUSH_S = 0.1
"""The interval at which lines that have waited long enough are printed."""

ID_LENGTH = 5
"""The number of characters of a task's id before its lines."""

TABLES = (Table.SERVICES, Table.TASKS, Table.NODES)

COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
"""The terminal's codes of the colours that tasks get in turn."""


@frozen(kw_only=True)
class LogRequest:
    """The lines to print, and their format."""

    targets: Sequence[str]
    """The names of services, slots or tasks."""
    follow: bool = False
    tail: int | None = None
    since_ms: int | None = None
    until_ms: int | None = None
    timestamps: bool = False


@frozen(kw_only=True)
class Line:
    """One line of one task."""

    task: Task
    node: str | None
    stream: str
    at_ms: int | None
    text: str


async def print_logs(client: Client, options: Options, request: LogRequest) -> None:
    """Print the lines. With `follow`, go on until interrupted, and include new tasks."""
    view = await client.read(*TABLES)
    if not request.follow:
        _check_slots(view, request.targets)
    reader = _Reader(client, options, request)
    async with asyncio.TaskGroup() as group:
        reader.start(group, view)
        if request.follow:
            group.create_task(reader.flush(), name="print logs")
            async with aclosing(client.watch(*TABLES)) as newer:
                async for view in newer:
                    reader.start(group, view)
    reader.print_merged()


def chosen_tasks(view: View, targets: Sequence[str]) -> list[Task]:
    """Return the tasks that these names mean, oldest first.

    A service or slot means all its tasks that ever ran.
    """
    found: dict[TaskId, Task] = {}
    for target in targets:
        found |= {task.id: task for task in _meant(view, target)}
    return sorted(found.values(), key=lambda task: task.created_at_ms)


def _meant(view: View, target: str) -> list[Task]:
    name, _, slot = target.rpartition(".")
    service = view.service_named(target) or view.service_named(name)
    if service is None:
        try:
            service = view.find_service(target)
        except NotFound as no_service:
            try:
                return [view.find_task(target.rpartition(".")[2])]
            except NotFound:
                message = f"there is no service or task {target!r}"
                raise NotFound(message, hint=no_service.hint) from None
    is_slot = service.spec.name == name
    tasks = _tasks_of_slot(view, service, slot) if is_slot else view.tasks_of(service.id)
    return [task for task in tasks if may_have_written(task)]


def _tasks_of_slot(view: View, service: Service, slot: str) -> list[Task]:
    return [
        task
        for task in view.tasks_of(service.id)
        if slot in (str(task.slot), node_name(view, task.node_id), task.id)
    ]


def _check_slots(view: View, targets: Sequence[str]) -> None:
    """Raise `NotFound` for a slot that does not exist. With `--follow` slots may come and go."""
    for target in targets:
        name, _, slot = target.rpartition(".")
        service = view.service_named(name)
        if view.service_named(target) is not None or service is None:
            continue
        if not _tasks_of_slot(view, service, slot):
            hint = f"meshswarm service ps {name}"
            raise NotFound(f"service {name} has no task {slot}", hint=hint)


class Settling:
    """Holds lines for a moment, so that older ones can come first."""

    def __init__(self, hold_s: float = HOLD_S) -> None:
        self._hold_s = hold_s
        self._waiting: list[tuple[int, int, float, Line]] = []
        self._taken = 0
        self._latest: dict[TaskId, int] = {}

    def take(self, line: Line, now_s: float) -> None:
        """Add a line. A line without a time gets the time of the task's previous line."""
        at_ms = line.at_ms if line.at_ms is not None else self._latest.get(line.task.id, 0)
        self._latest[line.task.id] = at_ms
        self._taken += 1
        heapq.heappush(self._waiting, (at_ms, self._taken, now_s, line))

    def ready(self, now_s: float) -> Iterator[Line]:
        """Yield the lines that have waited long enough, and the oldest ones if more than
        `LINES_MAX` wait."""
        while self._waiting and (
            self._waiting[0][2] <= now_s - self._hold_s or len(self._waiting) > LINES_MAX
        ):
            yield heapq.heappop(self._waiting)[3]

    def rest(self) -> Iterator[Line]:
        """Yield all lines that still wait."""
        while self._waiting:
            yield heapq.heappop(self._waiting)[3]


class _Reader:
    """Reads a stream for each task, and prints the lines in the order of time."""

    def __init__(self, client: Client, options: Options, request: LogRequest) -> None:
        self._client = client
        self._options = options
        self._request = request
        self._begun: set[TaskId] = set()
        self._running = 0
        self._lines = Settling(HOLD_S if request.follow else float("inf"))
        self._now_s = asyncio.get_running_loop().time
        self._colors: dict[TaskId, int] = {}
        self._labels: dict[TaskId, str] = {}
        self._width = 0
        self._is_colored = is_terminal(options)

    def start(self, group: asyncio.TaskGroup, view: View) -> None:
        """Start to read the chosen tasks that are not read yet."""
        fresh = [t for t in chosen_tasks(view, self._request.targets) if t.id not in self._begun]
        room = TASKS_MAX - self._running
        if len(fresh) > room:
            say(
                f"warning: printing only the newest {room} of {len(fresh)} tasks; name a task to "
                "see its output"
            )
        self._begun.update(task.id for task in fresh)
        self._labels |= labels(view, fresh, self._labels.values())
        for task in fresh[-room:] if room else []:
            name, node = node_name(view, task.node_id), view.nodes.get(task.node_id or NodeId(""))
            if node is not None and node.state is NodeState.DOWN:
                say(f"warning: no log of {self._labels[task.id]}: its node is down")
                continue
            self._running += 1
            doubt = node.message if node is not None and node.state is NodeState.SUSPECT else ""
            group.create_task(self._read(task, name, doubt), name=f"logs of {task.id}")

    async def _read(self, task: Task, node: str | None, doubt: str) -> None:
        """Read the lines of a task. `doubt` says why its node may not answer."""
        request, name = self._request, self._labels[task.id]
        lines = self._client.task_logs(
            task.id, follow=request.follow, tail=request.tail, since_ms=request.since_ms
        )
        try:
            async with aclosing(lines) as chunks:
                async with answer_of_node(self._client, task, name, is_quiet=request.follow):
                    first = await anext(chunks, None)
                if first is not None:
                    self._take_all(task, node, first)
                async for chunk in chunks:
                    self._take_all(task, node, chunk)
        except MeshswarmError as error:  # one dead node must not hide the output of the others
            if isinstance(error, NotFound) and not task.is_live and len(self._begun) > 1:
                return  # the containers of tasks that ended long ago are removed
            why = f"its node does not answer: {doubt}" if doubt else error.message
            say(f"warning: no log of {name}: {why}")
        finally:
            self._running -= 1

    def _take_all(self, task: Task, node: str | None, chunk: TaskLines) -> None:
        """Add the lines of a chunk."""
        times = chunk.times or (chunk.at_ms,) * len(chunk.lines)
        for at_ms, text in zip(times, chunk.lines, strict=True):
            self._take(Line(task=task, node=node, stream=chunk.stream, at_ms=at_ms, text=text))

    def _take(self, line: Line) -> None:
        request, at_ms = self._request, line.at_ms
        if at_ms is not None and request.until_ms is not None and at_ms > request.until_ms:
            return
        if at_ms is not None and request.since_ms is not None and at_ms < request.since_ms:
            return
        now_s = self._now_s()
        self._lines.take(line, now_s)
        self._print_all(self._lines.ready(now_s))

    async def flush(self) -> None:
        """Print the lines that have waited long enough, for ever."""
        try:
            while True:
                await asyncio.sleep(FLUSH_S)
                self._print_all(self._lines.ready(self._now_s()))
        finally:
            self.print_merged()

    def print_merged(self) -> None:
        """Print all held lines."""
        self._print_all(self._lines.rest())

    def _print_all(self, lines: Iterator[Line]) -> None:
        for line in lines:
            self._print(line)

    def _print(self, line: Line) -> None:
        if self._options.format is Format.JSON:
            show_json_line(
                {
                    "task": line.task.id,
                    "service": line.task.service_name,
                    "slot": line.task.slot,
                    "node": line.node,
                    "stream": line.stream,
                    "at": instant(line.at_ms or 0),
                    "line": line.text,
                }
            )
            return
        at = f"{instant(line.at_ms or 0) or '-':24} " if self._request.timestamps else ""
        label = self._labels[line.task.id]
        if self._is_colored:
            self._width = max(self._width, len(label))
            color = COLORS[self._colors.setdefault(line.task.id, len(self._colors)) % len(COLORS)]
            label = f"\x1b[{color}m{label.ljust(self._width)}\x1b[0m"
            at = f"\x1b[2m{at}\x1b[0m" if at else ""
        print(f"{at}{label} | {line.text}", file=unfiltered(sys.stdout), flush=self._request.follow)


def labels(view: View, fresh: Sequence[Task], taken: Collection[str]) -> dict[TaskId, str]:
    """Return the label that begins each line of these tasks. `fresh` has the newest task last.

    A label names the task's slot and node. If a newer task in `fresh` has the same label, or if the
    label is `taken`, it also has the beginning of the task's id.
    """
    found: dict[TaskId, str] = {}
    used = set(taken)
    for task in reversed(fresh):
        label = _label(task, node_name(view, task.node_id))
        found[task.id] = _with_id(label, task.id) if label in used else label
        used.add(label)
    return found


def _with_id(label: str, task_id: TaskId) -> str:
    name, at, node = label.rpartition("@")
    return f"{name}.{task_id[:ID_LENGTH]}{at}{node}"


def _label(task: Task, node: str | None) -> str:
    slot = task.slot or node or task.id[:5]
    return f"{task.service_name}.{slot}@{node or '-'}"
