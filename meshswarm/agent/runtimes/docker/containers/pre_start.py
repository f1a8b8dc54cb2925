"""Run containers to their end, one after the other, before a task's own container starts
(`pre_start`).

They are created with the task's container, share its volumes, and stay until it is removed, so that
users can read their output. Their progress is read from the engine, so an agent that was restarted
continues there. *Invariant:* they have none of the labels of a task, so none of them is mistaken
for one.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import ExitStack, aclosing, contextmanager, suppress

from attrs import evolve

from meshswarm.agent.last_line import quotable
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.containers.hooks import hooks_of
from meshswarm.agent.runtimes.docker.containers.options import PRE_START
from meshswarm.agent.runtimes.docker.containers.output import Output
from meshswarm.agent.runtimes.docker.containers.pre_start_spec import in_words
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.interface import Board, DamagedLog, RuntimeFailure
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.ids import ClusterId, NodeId, TaskId
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

NODE_LABEL = f"{container_spec.PREFIX}pre_start_on"
TASK_LABEL = f"{container_spec.PREFIX}pre_start_of"
NUMBER_LABEL = f"{container_spec.PREFIX}pre_start"
"""The label with the container's place in the order: 1, 2, ..."""

LOOK_FIRST_S = 0.05
LOOK_MAX_S = 1.0
"""The longest pause between two looks at a running container. The pauses begin with `LOOK_FIRST_S`
and double."""

TOLD_LINES = 5
"""A task's message quotes at most this many last lines of a failed container."""


class PreStart:
    """Runs the `pre_start` containers of this node's tasks in one engine."""

    def __init__(
        self,
        engine: Engine,
        changes: Calls,
        looks: Calls,
        streams: Calls,
        board: Board,
        cluster_id: ClusterId,
        node_id: NodeId,
    ) -> None:
        self._engine, self._changes, self._looks, self._streams = engine, changes, looks, streams
        self._board = board
        self._ours = {f"{container_spec.PREFIX}cluster": cluster_id, NODE_LABEL: node_id}
        self._group: asyncio.TaskGroup | None = None
        self._is_open = asyncio.Event()
        """Set while there is a task group."""
        self._runs: dict[TaskId, asyncio.Task[None]] = {}
        self._done: set[TaskId] = set()
        """Tasks whose own containers may start."""
        self._promised: Counter[TaskId] = Counter()
        """Tasks whose containers are just being created, so that the board may not know them
        yet."""

    async def run(self) -> None:
        """Run `pre_start` containers until cancelled. Those that run then keep running."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                self._is_open.set()
                await asyncio.Event().wait()
        finally:
            self._is_open.clear()
            for held in map(self._board.look, self._runs):
                if held is not None:
                    self._say(held, "")  # so that the start is tried again
            self._runs.clear()

    @contextmanager
    def promised(self, task_id: TaskId) -> Iterator[None]:
        """Keep the task's `pre_start` containers while they are created."""
        self._promised[task_id] += 1
        try:
            yield
        finally:
            self._promised -= Counter([task_id])

    def labels_of(self, task_id: TaskId, number: int) -> dict[str, str]:
        """Return the labels of the task's `number`-th `pre_start` container."""
        return self._ours | {TASK_LABEL: task_id, NUMBER_LABEL: str(number)}

    # --- a start ----------------------------------------------------------------------------------

    def is_due(self, held: Held) -> bool:
        """Return whether a `pre_start` container must run to its end before this container
        starts."""
        is_new = held.state is HeldState.CREATED and held.task_id not in self._done
        return is_new and bool(hooks_of(held, PRE_START))

    async def begin(self, held: Held) -> Held:
        """Run the task's `pre_start` containers, unless they run already, without waiting for their
        end."""
        await self._is_open.wait()
        assert self._group is not None
        run = self._runs.get(held.task_id)
        if run is None or run.done():
            name = f"{PRE_START} {held.task_id}"
            self._runs[held.task_id] = self._group.create_task(self._run(held), name=name)
        return self._say(held, held.before_start or "its `pre_start` begins")

    async def _run(self, held: Held) -> None:
        """Run one container after the other. If one fails, the task has failed too."""
        steps = hooks_of(held, PRE_START)
        try:
            for number, step in enumerate(steps, 1):
                what = f"its {PRE_START} {in_words(step)}"
                self._say(held, f"{what} runs ({number} of {len(steps)})")
                await self._finish(held, number, what)
        except RuntimeFailure as failure:
            log.warning("task=%s %s", held.task_id, failure.message)
            end = Exit(code=None, failure=failure.reason, message=failure.message)
            self._board.put(evolve(held, state=HeldState.EXITED, exit=end))
            return
        self._done.add(held.task_id)
        self._say(held, "")

    def _say(self, held: Held, message: str) -> Held:
        now = self._board.look(held.task_id)
        if now is None or now.state is not HeldState.CREATED:
            return held
        return self._board.put(evolve(now, before_start=message, step_id=""))

    async def _finish(self, held: Held, number: int, what: str) -> None:
        """Start the container if it is new, and wait for its end.

        :raises RuntimeFailure: if it cannot start, or does not end with 0.
        """
        pause_s, step = LOOK_FIRST_S, None
        with ExitStack() as stack:
            while True:
                try:
                    if not step and (step := (await self._listed(held.task_id)).get(number)):
                        stack.enter_context(self._board.expecting(held, step["Id"], ()))
                    if await self._is_over(held, step, what):
                        return
                except RuntimeFailure as failure:
                    if failure.reason is not Reason.RUNTIME_UNAVAILABLE:
                        raise
                await asyncio.sleep(pause_s)
                pause_s = min(LOOK_MAX_S, 2 * pause_s)

    async def _is_over(self, held: Held, container: Json | None, what: str) -> bool:
        found = container and await self._looks.run(self._engine.inspect, container["Id"])
        if not found:
            raise RuntimeFailure(Reason.START_FAILED, f"the container of {what} is gone")
        state = found["State"]
        if (now := self._board.look(held.task_id)) is not None and now.state is HeldState.CREATED:
            self._board.put(evolve(now, step_id=found["Id"]))
        if state["Status"] == "created":
            if self._board.before_step is not None:
                await self._board.before_step(held.task_id)
            await self._changes.run(self._engine.start, found["Id"])
            return False
        if state["Status"] not in ("exited", "dead"):
            return False
        if code := int(state["ExitCode"]):
            said = await self._last_words(held, found["Id"])
            message = f"{what} failed with exit code {code}{said}"
            raise RuntimeFailure(Reason.START_FAILED, message)
        return True

    # --- output -----------------------------------------------------------------------------------

    async def _last_words(self, held: Held, container: str) -> str:
        output = Output(self._engine, self._streams, container, held.has_terminal)
        lines: list[str] = []
        with suppress(DamagedLog):  # the readable lines have come
            async with aclosing(output.lines(follow=False, tail=TOLD_LINES, since_ms=0)) as groups:
                async for group in groups:
                    lines += [quotable(line.text) for line in group if line.text.strip()]
        return f", last lines: {' / '.join(lines[-TOLD_LINES:])}" if lines else ""

    async def lines(
        self, held: Held, *, follow: bool, tail: int | None, since_ms: int
    ) -> AsyncGenerator[tuple[LogLine, ...]]:
        """Yield the output of the `pre_start` containers.

        With `tail`, yield only the last lines, and nothing if the task's own container has started.
        With `follow`, continue until that container has started or the task has ended.
        """
        if not hooks_of(held, PRE_START) or (tail is not None and held.started_at_ms is not None):
            return
        read: set[int] = set()
        while True:
            now = self._board.look(held.task_id)
            is_waiting = now is not None and now.state is HeldState.CREATED
            listed = await self._listed(held.task_id)
            begun = [n for n in sorted(listed) if listed[n]["State"] != "created" and n not in read]
            for number in begun if tail is None or read else begun[-1:]:
                output = Output(
                    self._engine, self._streams, listed[number]["Id"], held.has_terminal
                )
                found = output.lines(follow=follow, tail=tail, since_ms=since_ms)
                with suppress(DamagedLog):  # it must not hide the output of the task itself
                    async with aclosing(found) as groups:
                        async for group in groups:
                            yield group
            read.update(begun)
            if not (follow and is_waiting):
                return
            await asyncio.sleep(LOOK_MAX_S if not begun else 0)

    # --- removal
    # -------------------------------------------------------------------------------------

    async def remove(self, held: Held) -> None:
        """Stop the containers that still run, with the task's stop signal and grace period, and
        remove the containers."""
        run = self._runs.pop(held.task_id, None)
        if run is not None:
            run.cancel()
        if hooks_of(held, PRE_START):
            for container in (await self._listed(held.task_id)).values():
                await self._end(held, container["Id"])
                await self._changes.run(self._engine.remove, container["Id"], True)
        self._done.discard(held.task_id)

    async def _end(self, held: Held, container: str) -> None:
        is_asked, until_s = False, asyncio.get_running_loop().time() + held.grace_s
        while asyncio.get_running_loop().time() < until_s:
            found = await self._looks.run(self._engine.inspect, container)
            if found is None or not found["State"]["Running"]:
                return
            if not is_asked:
                await self._changes.run(self._engine.signal, container, held.stop_signal)
                is_asked = True
            await asyncio.sleep(LOOK_FIRST_S)

    async def sweep(self) -> None:
        """Remove `pre_start` containers whose task has no container any more."""
        listed = await self._looks.run(self._engine.containers, _filter_of(self._ours))
        for container in listed:
            task_id = TaskId(container["Labels"][TASK_LABEL])
            if self._board.look(task_id) is None and not self._promised[task_id]:
                await self._changes.run(self._engine.remove, container["Id"], True)

    async def _listed(self, task_id: TaskId) -> dict[int, Json]:
        """Return the task's `pre_start` containers by their numbers."""
        wanted = _filter_of(self._ours | {TASK_LABEL: task_id})
        found = await self._looks.run(self._engine.containers, wanted)
        return {int(container["Labels"][NUMBER_LABEL]): container for container in found}


def _filter_of(labels: Mapping[str, str]) -> dict[str, list[str]]:
    return {"label": [f"{name}={text}" for name, text in labels.items()]}
