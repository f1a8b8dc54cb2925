"""Read the logs of many tasks as one stream, in the order of time.

Followed lines wait for a moment, so that older lines of other nodes can come first.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress

from attrs import Factory, frozen

from meshswarm.actions.events import Tell, note, warning
from meshswarm.actions.logs.choice import check_slots, chosen_tasks, guesses, labels, later_tasks
from meshswarm.actions.logs.copies import ANSWER_S, AWAY, doubt_about, find_copies, read_copy
from meshswarm.actions.logs.order import (
    HOLD_S,
    REMOVED,
    Abreast,
    Line,
    Search,
    Settling,
    gap_text,
    kept_lines,
    why_away,
    why_unreadable,
)
from meshswarm.actions.node_answer import watching_node
from meshswarm.answers import TaskLines
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound, first_of
from meshswarm.formats import codec
from meshswarm.formats.text_codes import COPYING, ROTATED, in_words
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.kept_logs import KEPT_DAYS, LIST_KEPT, READ_KEPT, KeptLog, KeptRequest, LogCopy
from meshswarm.model.node import Node, NodeState
from meshswarm.model.task import Task, TaskState
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import node_name
from meshswarm.store.view import Table, View

TASKS_MAX = 48
"""The number of tasks that are read at the same time; the newest are chosen.

It is below the number of streams that a node sends to one peer.
"""

AROUND_MAX = 100
"""The number of lines before and after a match that a front end may ask for."""

FLUSH_S = 0.1
"""The interval at which lines that have waited long enough are delivered."""

TABLES = (Table.SERVICES, Table.TASKS, Table.NODES, Table.LAST_WORDS)

Deliver = Callable[[Sequence[Line]], Awaitable[None]]
"""Takes the next lines. Reading pauses until it returns."""


@frozen(kw_only=True)
class LogRequest:
    """The lines to print, and their format."""

    targets: Sequence[str]
    """The names of services, slots or tasks."""
    follow: bool = False
    stacks: Sequence[str] = ()
    """With `follow`, the services that these stacks get later are read too."""
    has_prefix: bool = True
    """Whether a printed line begins with its task."""
    tail: int | None = None
    since_ms: int | None = None
    until_ms: int | None = None
    timestamps: bool = False
    grep: re.Pattern[str] | None = None
    """Only lines with a match are wanted. The search runs here, so a slow one harms no node."""
    around: int = 0
    """The number of lines of the same task that are also wanted before and after each match."""

    def wants(self, at_ms: int | None, text: str) -> bool:
        """Return whether a line may be wanted, as a match or as the context of one."""
        if at_ms is not None and self.until_ms is not None and at_ms > self.until_ms:
            return False
        if at_ms is not None and self.since_ms is not None and at_ms < self.since_ms:
            return False
        return self.grep is None or self.around > 0 or self.grep.search(text) is not None


async def read_logs(
    client: Client, request: LogRequest, deliver: Deliver, tell: Tell, view: View | None = None
) -> None:
    """Deliver the lines, and warn of each task whose lines are missing.

    With `follow`, go on until cancelled, and include new tasks. A caller that has just read
    `TABLES` passes its `view`, which saves a request.

    :raises NotFound: if a target does not exist.
    """
    view = view or await client.read(*TABLES)
    kept = await _kept_for(client, view, request)
    unknown = [target for target in request.targets if not kept.knows(target)]
    try:
        chosen_tasks(view, unknown)
        if not request.follow:
            check_slots(view, unknown)
    except NotFound as error:
        raise kept.explained(error) from None
    for guess in guesses(view, request.targets):
        tell(note(guess))
    tell_limits(kept, request.since_ms, tell)
    reader = _Reader(client, request, deliver, tell, kept)
    try:
        async with asyncio.TaskGroup() as group:
            reader.start(group, view)
            if request.follow:
                group.create_task(reader.flush(), name="deliver logs")
                async with aclosing(client.watch(*TABLES)) as newer:
                    async for view in newer:
                        reader.start(group, view)
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
    await reader.pass_on(is_last=True)


async def _kept_for(client: Client, view: View, request: LogRequest) -> Kept:
    """Return the kept logs to read. A look at the latest lines needs them only without tasks."""
    targets = [target for target in request.targets if target not in view.tasks]
    if (request.follow or request.tail is not None) and not (request.since_ms or request.grep):
        targets = [
            x for x in targets if not any(t.id in view.tasks for t in later_tasks(view, [x], ()))
        ]
    if request.since_ms is not None:  # also the services that these stacks no longer have
        targets += request.stacks
    others = later_tasks(view, [x for x in request.targets if x not in targets], ())
    doubted = [task.id for task in others if _may_need_copy(view, task)]
    if not targets:
        return Kept(copies=await find_copies(client, view, doubted))
    return await find_kept_logs(client, view, targets, request.since_ms, doubted)


def _may_need_copy(view: View, task: Task) -> bool:
    """Return whether the task's node is away, or has been since the task was created."""
    node = view.nodes.get(task.node_id or NodeId(""))
    if node is None or why_unreadable(view, task):
        return True
    return not task.is_live and max(node.incarnation, *node.downs_ms, 0) > task.created_at_ms


class _Reader:
    """Reads a stream for each task, and delivers the lines in the order of time."""

    def __init__(
        self,
        client: Client,
        request: LogRequest,
        deliver: Deliver,
        tell: Tell,
        kept: Kept,
    ) -> None:
        self._kept, self._copies = kept.logs, kept.copies
        self._nodes = {key: copy.node_name for key, copy in kept.copies.items()}
        self._why_copied: dict[TaskId, str] = {}
        """The tasks whose copies are read without asking their nodes, each with the reason."""
        self._client, self._request, self._deliver, self._tell = client, request, deliver, tell
        self._view = View()
        self._labels: dict[TaskId, str] = {}
        self._readers = Abreast()
        self._lines = Settling(HOLD_S if request.follow else float("inf"))
        grep, around = request.grep, request.around
        self._search = Search(grep, around) if grep and around else None
        self._delivering = asyncio.Lock()
        self._now_s = asyncio.get_running_loop().time

    def start(self, group: asyncio.TaskGroup, view: View) -> None:
        """Start to read the chosen tasks that are not read yet."""
        is_first, self._view, request = not self._view.index, view, self._request
        chosen = {key: log.task for key, log in self._kept.items()}
        chosen |= {task.id: task for task in later_tasks(view, request.targets, request.stacks)}
        fresh = [task for task in chosen.values() if task.id not in self._labels]
        fresh.sort(key=lambda task: task.created_at_ms)
        self._labels |= labels(view, fresh, self._labels.values(), self._nodes)
        readable = self._readable(fresh)
        # Kept logs are opened only when the output has reached their time, so they need no buffer.
        waiting = [task for task in readable if self._waits(task)]
        readable = [task for task in readable if not self._waits(task)]
        readers_left = TASKS_MAX - len(self._readers)
        if len(readable) > readers_left:
            some = f"the newest {readers_left} of {len(readable)} tasks"
            self._tell(warning(f"printing only {some}; name a task to see its output"))
        for task in (*waiting, *(readable[-readers_left:] if readers_left else [])):
            self._readers.join(task.id)
            group.create_task(
                self._read(task, request.tail if is_first else None), name=f"logs of {task.id}"
            )

    def _waits(self, task: Task) -> bool:
        return not self._request.follow and (task.id in self._kept or task.id in self._why_copied)

    def _readable(self, tasks: Sequence[Task]) -> list[Task]:
        """Return the tasks whose nodes have lines, and warn of the lines that are missing."""
        readable, gaps = [], defaultdict(list)
        for task in tasks:
            kept, copy = self._kept.get(task.id), self._copies.get(task.id)
            why = why_unreadable(self._view, task)
            if copy and (copy.is_ahead or kept is copy or (why and not kept)):
                self._why_copied[task.id] = why_away(self._view, task) or REMOVED
                readable.append(task)
            elif kept and kept.gap and not kept.size_bytes and task.id in self._view.last_words:
                self._fill_gap(task, kept.gap)
            elif kept:
                gaps[kept.gap].append(self._labels[task.id])
                readable += [task] if kept.size_bytes else []
            elif why:
                self._fill_gap(task, why)
            else:
                readable.append(task)
        for gap in filter(None, gaps):
            each = "each of " if len(gaps[gap]) > 1 else ""
            self._tell_gap(each + listed(gaps[gap], most=3), gap)
        return readable

    def _tell_gap(self, names: str, gap: str) -> None:
        lacks = "may lack" if gap == ROTATED else "lacks"
        self._tell(warning(f"the log of {names} {lacks} lines: {in_words(gap)}"))

    async def _read(self, task: Task, tail: int | None) -> None:
        try:
            if self._waits(task):
                await self._readers.reached(task.id, task.created_at_ms)
            if why := self._why_copied.get(task.id) or await self._read_own(task, tail):
                await self._read_copy(task, tail, why)
        finally:
            self._readers.leave(task.id)

    async def _read_own(self, task: Task, tail: int | None) -> str:
        """Read the log from the task's node. Return why, if none of it could be read."""
        client, request, name, chunk = self._client, self._request, self._labels[task.id], None
        try:
            async with aclosing(self._lines_of(task, tail)) as chunks:
                async with watching_node(client, task, name, self._tell, is_quiet=request.follow):
                    chunk = await anext(chunks, None)
                while chunk is not None:
                    await self._pass_chunk(task, chunk)
                    chunk = await anext(chunks, None)
        except MeshswarmError as error:  # one dead node must not hide the output of the others
            if chunk is None:
                return self._why(task, error)
            self._tell(warning(f"the log of {name} breaks off: {self._why(task, error)}"))
        return ""

    async def _read_copy(self, task: Task, tail: int | None, why: str) -> None:
        """Read the log from a manager's copy, or else the last words, and say what is missing."""
        name, chunk, copy = self._labels[task.id], None, self._copies.get(task.id)
        if copy is None or task.id not in self._why_copied:  # it may have grown meanwhile
            copy = (await find_copies(self._client, self._view, [task.id])).get(task.id, copy)
        if copy is None or not (copy.size_bytes or (copy.is_finished and not copy.gap)):
            self._fill_gap(task, why)
            return
        if (doubt := doubt_about(copy, why)) and not self._wants_nothing_of(task):
            self._tell(warning(f"the log of {name} may lack lines: {in_words(doubt)}"))
        try:
            async with aclosing(read_copy(self._client, copy, tail)) as chunks:
                async for chunk in chunks:
                    await self._pass_chunk(task, chunk)
        except MeshswarmError as error:
            if chunk is None:
                self._fill_gap(task, f"{why}, and its copy cannot be read: {error.message}")
            else:
                self._tell(warning(f"the log of {name} breaks off: {error.message}"))
            return
        for words in () if copy.is_finished else kept_lines(self._view, task, tail):
            if (words.at_ms or 0) > copy.until_ms:
                self._take(task, words, is_kept=True)

    async def _pass_chunk(self, task: Task, chunk: TaskLines) -> None:
        if chunk.gap:
            self._tell_gap(self._labels[task.id], chunk.gap)
        at_ms = self._take(task, chunk)
        await self.pass_on()
        if not self._request.follow:
            await self._readers.reached(task.id, at_ms)

    async def _lines_of(self, task: Task, tail: int | None) -> AsyncGenerator[TaskLines]:
        """Yield the task's log; the kept one if the task was removed, even just now."""
        client, request, chunk = self._client, self._request, None
        if task.id not in self._kept:
            live = client.task_logs(
                task.id, follow=request.follow, tail=tail, since_ms=request.since_ms
            )
            try:
                async with aclosing(live) as chunks:
                    async for chunk in chunks:
                        yield chunk
            except NotFound:
                if chunk is not None or task.is_live:
                    raise
            else:
                return
        async with aclosing(read_kept(client, task, tail)) as chunks:
            async for chunk in chunks:
                yield chunk

    def _why(self, task: Task, error: MeshswarmError) -> str:
        if isinstance(error, NotFound) and not task.is_live:
            return REMOVED
        node = self._view.nodes.get(task.node_id or NodeId(""))
        if node is not None and node.state is NodeState.SUSPECT and node.message:
            return f"its node does not answer: {node.message}"
        return error.message

    def _wants_nothing_of(self, task: Task) -> bool:
        request, status = self._request, task.status
        has_ended = TaskState.COMPLETE <= status.state < TaskState.LOST
        return has_ended and (request.tail == 0 or status.since_ms < (request.since_ms or 0))

    def _fill_gap(self, task: Task, why: str) -> None:
        """Warn that the task's log is missing, and add its last words."""
        if self._wants_nothing_of(task):
            return
        self._tell(warning(gap_text(self._view, task, self._labels[task.id], why)))
        for chunk in kept_lines(self._view, task, self._request.tail):
            self._take(task, chunk, is_kept=True)

    def _take(self, task: Task, chunk: TaskLines, *, is_kept: bool = False) -> int:
        """Add the wanted lines of a chunk, and return the time of its end."""
        node = self._nodes.get(task.id) or node_name(self._view, task.node_id)
        label, now_s, at_ms = self._labels[task.id], self._now_s(), None
        for at_ms, text in chunk.timed():
            if self._request.wants(at_ms, text):
                line = Line(
                    task=task,
                    node=node,
                    stream=chunk.stream,
                    at_ms=at_ms,
                    text=text,
                    label=label,
                    is_kept=is_kept,
                )
                for chosen in self._search.chosen(line) if self._search else (line,):
                    self._lines.take(chosen, now_s)
        return at_ms or 0

    async def flush(self) -> None:
        """Deliver the lines that have waited long enough, until cancelled."""
        try:
            while True:
                await asyncio.sleep(FLUSH_S)
                await self.pass_on()
        finally:
            await self.pass_on(is_last=True)

    async def pass_on(self, *, is_last: bool = False) -> None:
        """Deliver the lines that are ready; with `is_last`, all lines."""
        async with self._delivering:
            if lines := list(self._lines.rest() if is_last else self._lines.ready(self._now_s())):
                await self._deliver(lines)


# --- the logs that nodes keep of removed tasks ----------------------------------------------------

ASKED_TOGETHER = 32


@frozen
class Kept:
    """The kept logs that were found, and the names of the nodes that did not answer."""

    logs: Mapping[TaskId, KeptLog] = Factory(dict)
    silent: Sequence[str] = ()
    older: Sequence[KeptLog] = ()
    """The logs that ended before the time that was asked for."""
    copies: Mapping[TaskId, LogCopy] = Factory(dict)
    """The managers' copies. Those that stand in for a removed task's log are in `logs` too."""

    def knows(self, target: str) -> bool:
        """Return whether the name means a removed task, even if none of its lines are wanted."""
        return any(log.is_meant_by(target) for log in (*self.logs.values(), *self.older))

    def explained(self, error: NotFound) -> NotFound:
        """Return the error for an unknown name. A silent node may have logs of that name."""
        if not self.silent:
            return error
        names = listed(self.silent, most=5)
        doubt = f"if it was removed, its logs may lie on {names}, from which no answer came"
        return NotFound(f"{error.message}; {doubt}", hint=error.hint)


async def find_kept_logs(
    client: Client,
    view: View,
    targets: Sequence[str],
    since_ms: int | None = None,
    more_copies: Sequence[TaskId] = (),
) -> Kept:
    """Return the kept logs and the copies of these names, and the copies of further tasks.

    A service that was removed and deployed again has its earlier logs only with `since_ms`.
    """
    body = codec.unstructure(KeptRequest(targets=tuple(targets)))
    found: list[KeptLog] = []
    silent, turns = {node.name for node in view.servers()}, asyncio.Semaphore(ASKED_TOGETHER)

    async def ask(node: Node) -> None:
        with suppress(MeshswarmError, TimeoutError):  # the node stays among the silent
            async with turns, asyncio.timeout(ANSWER_S):
                link = await client.reach(node.id)
                reply = await link.call(LIST_KEPT, body, timeout_s=ANSWER_S)
                rows = codec.decode(b"".join(reply.payloads), list[KeptLog], lenient=True)
            found.extend(row for row in rows if row.task.node_id in (node.id, None))
            silent.discard(node.name)

    async with asyncio.TaskGroup() as group:
        for node in (server for server in view.servers() if server.state not in AWAY):
            group.create_task(ask(node), name="kept logs")
        copies = await find_copies(client, view, [*targets, *more_copies])
    found = [x for x in found if x.gap != COPYING or x.task.id not in view.tasks]  # read it live
    found = _with_copies(view, found, copies)
    if since_ms is None:
        present = view.service_ids
        found = [x for x in found if present.get(x.task.service_name) in (None, x.task.service_id)]
    logs = {log.task.id: log for log in found if log.kept_at_ms >= (since_ms or 0)}
    return Kept(logs, sorted(silent), [log for log in found if log.task.id not in logs], copies)


def _with_copies(
    view: View, found: Sequence[KeptLog], copies: Mapping[TaskId, LogCopy]
) -> list[KeptLog]:
    """Return the logs, with a copy in place of each removed log that its node does not offer."""
    logs = {log.task.id: log for log in found}
    for key, copy in copies.items():
        if (own := logs.get(key)) is None:
            is_needed = key not in view.tasks and (copy.size_bytes or why_away(view, copy.task))
        else:
            is_needed = copy.size_bytes and not own.size_bytes and own.gap != COPYING
        if is_needed:
            logs[key] = copy
    return list(logs.values())


def tell_limits(kept: Kept, since_ms: int | None, tell: Tell) -> None:
    """Say where kept logs may be missing."""
    if kept.silent:
        names = listed(kept.silent, most=5)
        tell(warning(f"the lines of removed tasks may be missing: no answer from {names}"))
    if since_ms is not None and now_ms() - since_ms > KEPT_DAYS * 86_400_000 + 60_000:
        tell(note(f"the lines of tasks that were removed more than {KEPT_DAYS} days ago are gone"))


async def read_kept(client: Client, task: Task, tail: int | None) -> AsyncGenerator[TaskLines]:
    """Yield the lines of a kept log. Raises as `Client.task_logs` does."""
    link, wanted = (
        await client.reach(task.node_id or NodeId("")),
        KeptRequest(targets=(task.id,), tail=tail),
    )
    async with link.stream(READ_KEPT, codec.unstructure(wanted)) as chunks:
        async for chunk in chunks:
            yield codec.structure(chunk.body, TaskLines, lenient=True)
