"""Find the containers that need an outpost while their engine is still starting them.

The engine sets up a container's network after it has created its first process, and before that
runs the program. In between, the container gets `rules.early_rules`, so that an early query is
repeated instead of failing.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress

from attrs import Factory, define

from meshswarm.agent.network.containers import Namespace, all_pids, processes_of
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.task_record import Held
from meshswarm.ids import TaskId
from meshswarm.network.endpoints import TaskEndpoint
from meshswarm.network.served import ENGINES_RESOLVER

LOOK_S, LOOKS = 0.005, 200
"""The pause between two looks at new processes, and after how many looks all count as new again."""

SOUGHT_S = 60.0
"""How long a container is looked for."""


@define
class _Newcomer:
    task_id: TaskId
    addresses: Collection[str]
    """Empty if it has those of its task."""
    since_s: float = Factory(time.monotonic)
    is_found: bool = False

    @property
    def is_sought(self) -> bool:
        return not self.is_found and time.monotonic() < self.since_s + SOUGHT_S


class Newcomers:
    """The starting tasks, steps of `pre_start` and copies of `run` that need an outpost."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._by_id: Mapping[str, _Newcomer] = {}
        """It is replaced as a whole, as a thread reads it."""
        self._has_grown = asyncio.Event()

    @contextmanager
    def expecting(self, held: Held, container: str, addresses: Collection[str]) -> Iterator[None]:
        """Look for a container if it needs an outpost, and list it until the block is left."""
        if not held.is_walled:
            yield
            return
        self._by_id = {**self._by_id, container: _Newcomer(held.task_id, addresses)}
        self._has_grown.set()
        try:
            yield
        finally:
            self._by_id = {
                key: newcomer for key, newcomer in self._by_id.items() if key != container
            }
            self._on_change()

    def found(self, tasks: Mapping[TaskId, TaskEndpoint]) -> dict[str, str]:
        """Return the ids of the containers that have a namespace, by each of their addresses."""
        ids: dict[str, str] = {}
        for container, newcomer in self._by_id.items():
            of_task = (
                tasks[newcomer.task_id].addresses.values() if newcomer.task_id in tasks else ()
            )
            if newcomer.is_found:
                ids |= dict.fromkeys(newcomer.addresses or of_task, container)
        return ids

    async def run(self) -> None:
        """Look for the expected containers until cancelled."""
        thread = Calls("network-newcomers", 1)
        while True:
            await self._has_grown.wait()
            self._has_grown.clear()
            await thread.run(self._seek, asyncio.get_running_loop())

    def _seek(self, loop: asyncio.AbstractEventLoop) -> None:
        for pids in _new_pids():
            if not (
                sought := {
                    key: newcomer for key, newcomer in self._by_id.items() if newcomer.is_sought
                }
            ):
                return
            for pid, container in processes_of(sought, pids):
                # A process that fails here has ended, or is still in the host's namespace.
                with suppress(OSError), closing(Namespace(pid, ENGINES_RESOLVER)) as namespace:
                    namespace.delay_queries()
                    sought.pop(container).is_found = True
                    loop.call_soon_threadsafe(self._on_change)


def _new_pids() -> Iterator[set[int]]:
    while True:
        yield (old := all_pids())
        for _ in range(LOOKS):
            time.sleep(LOOK_S)
            yield all_pids() - old
