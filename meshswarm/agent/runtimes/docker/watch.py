"""Keep the board up to date with the engine: by events, inspections and regular lists.

There is one stream of events. After each event the container is inspected, so the board only has
complete states. Lists find what was missed, and show whether the engine answers at all.
"""

import asyncio
import contextlib
import logging
import os
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from attrs import Factory, define, evolve

from meshswarm.agent.fence.processes import Finder
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine import descriptions
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.docker.engine.streams import end, next_of
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.runtimes.procfs import Mark
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.node_condition import ConditionKind, NodeCondition
from meshswarm.model.task import Health, Reason

log = logging.getLogger(__name__)

RECONNECT_FIRST_S = 0.5
RECONNECT_MAX_S = 2.0

KILLED = 137
"""The exit code of a container that got SIGKILL."""

OOM_WAIT_S = 0.3
"""How long after a SIGKILL the container is inspected again. Only then does the engine know whether
the kernel killed the container for lack of memory."""

OUR_CHANGES = ("create", "start", "destroy")
"""Events that mostly follow from our own calls. All other events, above all the end of a container,
lead to an inspection."""


class Watch:
    """Watches the containers with these labels in one engine.

    `looks` has the threads for inspections, and `lists` those for lists of containers.
    """

    def __init__(
        self,
        engine: Engine,
        board: Board,
        filters: dict[str, list[str]],
        looks: Calls,
        lists: Calls,
    ) -> None:
        self._engine, self._board, self._filter = engine, board, filters
        self._looks, self._lists = looks, lists
        self._listening = Calls("docker-events", 1)
        self.pulse = Pulse(engine, board)
        self.listed = 0
        """How often the board was compared with the list of all containers."""
        self._looking: dict[str, _Look] = {}
        """Inspections that are under way, by container."""
        self._stopped: set[str] = set()
        """Containers that were sent a signal to end. The event alone says how they ended."""
        self._well: set[str] = set()
        """Containers that are known to be healthy before their engine says so."""
        self._unexplained: set[str] = set()
        """Containers that a list showed as ended with 0, and that could not be inspected."""
        self._under_way: dict[TaskId, set[str]] = {}
        """Tasks that are being changed, each with the containers whose inspection is put off."""

    async def refresh(self) -> None:
        """List our containers, and inspect those that differ from the board.

        If a container cannot be inspected, the list's entry is used.
        """
        before = {held.task_id: held for held in self._board.all()}
        with self._heard():
            listed = await self._lists.run(self._engine.containers, self._filter)
        async with asyncio.TaskGroup() as group:
            for container in listed:
                task_id = task_of(container["Labels"])
                agrees = _agrees(container, self._board.look(task_id))
                if not agrees and task_id in self._under_way:
                    self._under_way[task_id].add(container["Id"])
                elif not agrees:
                    looking = self._look_at_listed(task_id, container)
                    group.create_task(looking, name=f"look at {task_id}")
        self.listed += 1
        present = {container["Id"] for container in listed}
        for held in before.values():
            if held.runtime_id not in present and self._board.look(held.task_id) == held:
                self._board.drop(held.task_id)

    async def _look_at_listed(self, task_id: TaskId, container: Json) -> None:
        if await self.look_at(task_id, container["Id"]):
            return
        held = descriptions.held_of_listed(container)
        if held is not None and held.exit is not None and held.exit.code == 0:
            # An engine that shuts down still lists the containers that it has just stopped.
            if held.runtime_id not in self._unexplained:
                self._unexplained.add(held.runtime_id)
                return
            held = evolve(held, exit=evolve(held.exit, is_stopped=True))
        known = self._board.look(task_id)
        if known is not None and held is not None and known.runtime_id == held.runtime_id:
            held = evolve(known, state=held.state, exit=held.exit)
        if held is not None:
            self._board.put(held)

    async def follow(self, group: asyncio.TaskGroup) -> None:
        """Keep a stream of events open. After each interruption, list all containers."""
        group.create_task(self.pulse.run(), name="docker pulse")
        delay_s, complained = RECONNECT_FIRST_S, False
        while True:
            try:
                with self._heard():
                    stream = await self._listening.run(self._engine.events, self._filter)
                try:
                    await self.refresh()
                    delay_s, complained = RECONNECT_FIRST_S, False
                    while events := await self._listening.run(next_of, stream, 1):
                        self._heed(events[0], group)
                finally:
                    end(stream)
                    self.pulse.note_restart()
            except RuntimeFailure as failure:
                if not complained:
                    log.warning("docker events interrupted: %s", failure.message)
                complained = True
            await asyncio.sleep(delay_s)
            delay_s = min(RECONNECT_MAX_S, delay_s * 2)

    @contextlib.contextmanager
    def _heard(self) -> Iterator[None]:
        """Note on the board whether the engine answers."""
        try:
            yield
        except RuntimeFailure as failure:
            self._board.note_silence(failure.message)
            raise
        self._board.note_silence("")

    def _heed(self, event: Json, group: asyncio.TaskGroup) -> None:
        """Inspect the container of an event, unless we caused the event and know the result."""
        container, action = event["Actor"]["ID"], event["Action"]
        task_id = task_of(event["Actor"]["Attributes"])
        if look := self._looking.get(container):
            look.is_stale = True
        elif action == "die" and container in self._stopped:
            self._note_end(task_id, container, event["Actor"]["Attributes"])
        elif action in OUR_CHANGES and task_id in self._under_way:
            self._under_way[task_id].add(container)
        elif action not in OUR_CHANGES or not self._knows(action, task_id, container):
            group.create_task(self.look_at(task_id, container), name=f"look at {task_id}")

    def _note_end(self, task_id: TaskId, container: str, attributes: Mapping[str, str]) -> None:
        """Note the end of a container that was sent a signal: only its exit code matters."""
        self._stopped.discard(container)
        held = self._board.look(task_id)
        if held is not None and held.runtime_id == container:
            end = Exit(code=int(attributes["exitCode"]))
            self._board.put(evolve(held, state=HeldState.EXITED, exit=end))

    def _knows(self, action: str, task_id: TaskId, container: str) -> bool:
        """Return whether the board has the event's result already."""
        held = self._board.look(task_id)
        if held is None or held.runtime_id != container:
            return action == "destroy"
        return action == "create" or (action == "start" and held.state is HeldState.RUNNING)

    async def look_at(self, task_id: TaskId, container: str) -> bool:
        """Inspect a container, again if something happens to it meanwhile; return whether the
        engine answered."""
        if look := self._looking.get(container):
            look.is_stale = True
            await look.over.wait()
            return look.is_told
        look = self._looking[container] = _Look()
        try:
            was_killed = False
            while look.is_stale:
                look.is_stale = False
                held = await self._looks.run(self._engine.held, container)
                if held is not None and _was_just_killed(held) and not was_killed:
                    was_killed = look.is_stale = True
                    await asyncio.sleep(OOM_WAIT_S)
                    continue
                self._note(task_id, container, held)
            look.is_told = True
        except RuntimeFailure as failure:
            log.warning("cannot look at container=%s: %s", container[:12], failure.message)
        finally:
            del self._looking[container]
            look.over.set()
        return look.is_told

    def note_well(self, task_id: TaskId, container: str) -> None:
        """Note that a container is healthy, though its engine has not checked yet."""
        self._well.add(container)
        self._note(task_id, container, self._board.look(task_id))

    def _note(self, task_id: TaskId, container: str, held: Held | None) -> None:
        if held is not None:
            if held.health is Health.STARTING and held.runtime_id in self._well:
                held = evolve(held, health=Health.HEALTHY)
            else:
                self._well.discard(held.runtime_id)
            self._board.put(held)
            return
        known = self._board.look(task_id)
        if known is not None and known.runtime_id == container:
            self._board.drop(task_id)

    def stops(self, held: Held) -> None:
        """Note that a container is being sent a signal to end."""
        self._stopped.add(held.runtime_id)

    def forget(self, held: Held) -> None:
        """Note that a container was removed."""
        self._stopped.discard(held.runtime_id)
        self._well.discard(held.runtime_id)
        self._unexplained.discard(held.runtime_id)
        self._board.drop(held.task_id)

    @contextlib.asynccontextmanager
    async def doing(self, task_id: TaskId) -> AsyncIterator[None]:
        """Put a task's events off while we change it, since the change brings its own result.

        A call that fails may have had its effect all the same, so then they lead to an inspection.
        """
        put_off = self._under_way.setdefault(task_id, set())
        try:
            yield
        except RuntimeFailure:
            for container in sorted(put_off):
                await self.look_at(task_id, container)
            raise
        finally:
            self._under_way.pop(task_id, None)


@define
class _Look:
    """An inspection under way."""

    is_stale: bool = True
    """Whether something happened to the container since the engine was asked."""
    is_told: bool = False
    """Whether the engine has answered."""
    over: asyncio.Event = Factory(asyncio.Event)


def _was_just_killed(held: Held) -> bool:
    """Return whether the container got SIGKILL, and its engine does not say that memory ran out."""
    return held.exit is not None and held.exit.code == KILLED and not held.exit.out_of_memory


def task_of(labels: Mapping[str, str]) -> TaskId:
    """Return the task in a container's labels."""
    return TaskId(labels.get(f"{container_spec.PREFIX}task", ""))


def _agrees(container: dict[str, Any], held: Held | None) -> bool:
    """Return whether a listed container matches the board, as far as a list can show that."""
    if held is None or held.runtime_id != container["Id"]:
        return False
    running = container["State"] in ("running", "paused", "restarting")
    if (held.state is HeldState.RUNNING) != running:
        return False
    word = container["Status"].rpartition("(")[2].rstrip(")").removeprefix("health: ")
    return not running or word not in ("healthy", "unhealthy") or word == held.health.value


# --- doing without an engine that is stopped, hangs or keeps crashing -----------------------------
# Containers are processes of this host. So the node can see whether they live, and can stop them,
# even if their engine does not answer. This lets a database leave such a host without a loss.

TICK_S = 1.0
"""Times are counted in ticks, so that a pause of this process is not blamed on the engine."""

ASK_TICKS, TRAITS_TICKS = 2, 30
UNHEALTHY_TICKS = 10
"""An engine is unhealthy after this many ticks without an answer. A restart takes fewer."""

CRASHES, CRASH_TICKS = 3, 60
"""It is also unhealthy while it has ended this often within this many ticks."""

SILENT = NodeCondition(ConditionKind.ENGINE, "its engine does not answer")
CRASHING = NodeCondition(ConditionKind.ENGINE, "its engine keeps restarting")

_GONE = Exit(code=None, message="it ended while its engine did not answer")


class Pulse:
    """Keeps the `condition` of the board, and the state of its tasks while the engine is silent."""

    def __init__(self, engine: Engine, board: Board) -> None:
        self._is_doubted = False
        """Whether a call has hung. The next question is then one that needs containerd too."""
        self._engine, self._board = engine, board
        self._questions, self._looks = Calls("docker-pulse", 1), Calls("docker-processes", 1)
        self._version = ""
        """The answer to the last call of `version`; "" if that got none."""
        self._tick = 0
        self._asked_at: int | None = None
        """The tick of the first question since the engine's last answer."""
        self._crashes: deque[int] = deque(maxlen=CRASHES)
        self._signalled: set[str] = set()
        self._sought = ""
        """The last container whose processes were sought, to learn whether any can be seen."""

    async def run(self) -> None:
        """Watch the engine until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_asking(), name="docker pulse")
            while True:
                await asyncio.sleep(TICK_S)
                self._tick += 1
                await self._judge()

    def note_restart(self) -> None:
        """Note that the engine has ended its stream of events, as it does when it ends."""
        self._crashes.append(self._tick)

    async def version(self, calls: Calls, timeout_s: float) -> str:
        """Ask for the engine's version. Raises `RuntimeFailure`, which withdraws the runtime.

        A busy or restarting engine may miss one question, as long as it is not unhealthy.
        """
        known, self._version = self._version, ""
        try:
            self._version = await self._ask_version(calls, timeout_s)
        except RuntimeFailure:
            if not known or self._symptom():
                raise
        return self._version or known

    async def _ask_version(self, calls: Calls, timeout_s: float) -> str:
        try:
            async with asyncio.timeout(timeout_s):
                return await calls.run(self._engine.version)
        except TimeoutError:
            self._is_doubted = True
            message = f"the Docker engine did not answer within {timeout_s:g} s"
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message) from None

    async def _keep_asking(self) -> None:
        read_at = 0
        while True:
            self._asked_at = self._tick if self._asked_at is None else self._asked_at
            is_thorough = self._is_doubted
            with suppress(RuntimeFailure):  # the silence goes on
                await self._questions.run(
                    self._engine.version if is_thorough else self._engine.ping
                )
                self._asked_at = None
                self._is_doubted &= not is_thorough
                if self._tick - read_at >= TRAITS_TICKS:
                    read_at = self._asked_at = self._tick
                    await self._questions.run(self._engine.read_traits)
                    self._asked_at = None
            await asyncio.sleep(TICK_S * (ASK_TICKS if self._asked_at is None else 1))

    async def _judge(self) -> None:
        board, symptom = self._board, self._symptom()
        if board.sees_tasks and not (symptom or board.silence or board.condition):
            return
        running = [held for held in board.all() if held.state is HeldState.RUNNING]
        if not board.sees_tasks and running and running[0].runtime_id != self._sought:
            self._sought = running[0].runtime_id
            board.sees_tasks = os.geteuid() == 0 and any((await self._find(running)).values())
        if symptom is SILENT:
            board.note_silence("the Docker engine does not answer")
        gone = await self._gone(running) if symptom or board.silence else []
        if symptom is None or board.condition or gone or not self._is_harmless(running):
            board.condition = symptom
        for held in gone if board.silence else ():
            # An engine that only restarts will tell the exit code.
            if board.condition or held.runtime_id in self._signalled:
                board.put(evolve(held, state=HeldState.EXITED, exit=_GONE))
        self._signalled &= {held.runtime_id for held in running}

    def _symptom(self) -> NodeCondition | None:
        if self._asked_at is not None and self._tick - self._asked_at >= UNHEALTHY_TICKS:
            return SILENT
        is_often = len(self._crashes) == CRASHES and self._tick - self._crashes[0] < CRASH_TICKS
        return CRASHING if is_often else None

    def _is_harmless(self, running: Sequence[Held]) -> bool:
        """Return whether the engine has left its containers running, and none waits to start."""
        wanted = {task_id for tasks in (self._board.places() or {}).values() for task_id in tasks}
        is_whole = bool(running) and not any(
            held.state is not HeldState.RUNNING for held in map(self._board.look, wanted) if held
        )
        return self._engine.restores_live and self._board.sees_tasks and is_whole

    async def _gone(self, running: Sequence[Held]) -> list[Held]:
        found = await self._find(running) if self._board.sees_tasks else None
        return [held for held in running if found is not None and not found[held.runtime_id]]

    async def _find(self, tasks: Sequence[Held]) -> dict[str, list[Mark]]:
        return await self._looks.run(Finder().find, {held.runtime_id for held in tasks}, 0)

    async def signal(self, held: Held, name: str) -> None:
        """Send a signal to the container's first process, without the engine."""
        self._signalled.add(held.runtime_id)
        try:
            for mark in (await self._find([held]))[held.runtime_id][:1]:
                procfs.send(mark, procfs.signal_number(name))
        except OSError as error:
            raise RuntimeFailure(Reason.STOP_FAILED, f"it cannot be signalled: {error}") from error
