"""Keep the board up to date with the engine: by events, inspections and regular lists.

There is one stream of events. After each event the container is inspected, so the board only has
complete states. Lists find what was missed, and show whether the engine answers at all.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any

from attrs import Factory, define, evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine import descriptions
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.docker.engine.streams import end, next_of
from meshswarm.agent.runtimes.docker.pulse import Pulse
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.task import Health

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
