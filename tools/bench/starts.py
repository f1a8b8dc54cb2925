"""Measure how long starting plain processes holds the event loop of a manager's node.

    python3 tools/run.py bench starts [--tasks 500 2000] [--command sleep 600]

start    all tasks at once, until all of them run: tasks per second
rest     while they run
adopt    another agent takes over what runs, as after a restart of the node: tasks per second
stop     all of them stop and are cleared away: tasks per second

Each line has the longest time for which one turn of the loop held it: `held_ms` by the clock, in
which the host may have run something else, and `held_cpu_ms` in processor time of its thread.
"""

import argparse
import asyncio
import gc
import selectors
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from meshswarm.agent.files.file_store import FileStore
from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.probes.runner import ProbeRunner
from meshswarm.agent.runtimes.process.runtime import ProcessRuntime, kill_all, root_of
from meshswarm.agent.saved.state_file import MemoryFile
from meshswarm.agent.supervisor import Supervisor
from meshswarm.agent.task_record import TaskRecord
from meshswarm.ids import ClusterId, Index, NodeId, ServiceId, TaskId, Term
from meshswarm.model.file import FileUse
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import DesiredState, Fencing, Task, TaskState, TaskStatus
from meshswarm.node.lifecycle import GC_THRESHOLD, SWITCH_S
from meshswarm.store.assignments import Assignment, AssignmentChange
from tools.bench.lab import emit, say

NODE = NodeId("bench")
CLUSTER = ClusterId("bench")
REST_S = 5.0


class Turns(selectors.DefaultSelector):
    """The loop's selector: between two calls of `select` the loop is held by one turn."""

    def __init__(self) -> None:
        super().__init__()
        self._began = (time.perf_counter(), time.thread_time())
        self._longest_s = (0.0, 0.0)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait for events as ever, and measure the turn that ends here."""
        now = (time.perf_counter(), time.thread_time())
        wall_s, cpu_s = (after - before for after, before in zip(now, self._began, strict=True))
        self._longest_s = (max(self._longest_s[0], wall_s), max(self._longest_s[1], cpu_s))
        events = super().select(timeout)
        self._began = (time.perf_counter(), time.thread_time())
        return events

    def taken(self) -> dict[str, float]:
        """Return the longest turn since the last call."""
        wall_s, cpu_s = self._longest_s
        self._longest_s = (0.0, 0.0)
        return {"held_ms": round(1_000 * wall_s, 1), "held_cpu_ms": round(1_000 * cpu_s, 1)}


class Node:
    """An agent without a session, over plain processes."""

    def __init__(self, path: Path) -> None:
        files = FilesRoot(path / "files", NODE)
        runtime = ProcessRuntime(
            root_of(path),
            cluster_id=CLUSTER,
            node_id=NODE,
            node_name="bench",
            log_bytes=1 << 20,
            files=files,
        )
        runtimes = {RuntimeKind.PROCESS: runtime}
        self.prober = ProbeRunner(
            runtimes, lambda task_id, said: self.supervisor.probed(task_id, said)
        )
        self.supervisor = Supervisor(
            runtimes,
            MemoryFile(path / "state.cbor", CLUSTER, NODE),
            lambda task_id, status: None,
            FileStore(files, _no_files),
            on_record=self.prober.look,
        )

    async def until(self, is_so: Callable[[TaskRecord], bool], tasks: int) -> None:
        """Wait until this is so of so many tasks."""
        while sum(map(is_so, list(self.supervisor.records.values()))) < tasks:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    async def until_empty(self) -> None:
        """Wait until no task is left."""
        while self.supervisor.records:  # noqa: ASYNC110 -- polled, as above
            await asyncio.sleep(0.05)


@asynccontextmanager
async def running(path: Path, turns: Turns) -> AsyncIterator[Node]:
    """Run an agent over the processes of this directory; they outlive it.

    It reads its saved state first, as a node does before it serves anybody. That is not measured.
    """
    node = Node(path)
    await asyncio.sleep(0)
    turns.taken()
    async with asyncio.TaskGroup() as group:
        parts = [group.create_task(part.run()) for part in (node.supervisor, node.prober)]
        yield node
        for part in parts:
            part.cancel()


async def _no_files(use: FileUse) -> bytes:
    raise AssertionError(f"no task has files, and {use} is wanted")


def assignment(number: int, command: tuple[str, ...], index: int = 1) -> Assignment:
    """One task of a service that has as many slots as there are tasks."""
    task = Task(
        id=TaskId(f"task-{number:05}"),
        service_id=ServiceId("bench"),
        service_name="bench",
        slot=number,
        revision=1,
        node_id=NODE,
        desired=DesiredState.RUNNING,
        status=TaskStatus(state=TaskState.ASSIGNED),
        fencing=Fencing(term=Term(1), index=Index(index)),
    )
    return Assignment(task=task, spec=TaskSpec(runtime=RuntimeKind.PROCESS, command=command))


async def measure(path: Path, turns: Turns, tasks: int, command: tuple[str, ...]) -> None:
    """Start, rest, adopt and stop, and print a line for each."""
    assignments = tuple(assignment(number, command) for number in range(tasks))
    async with running(path, turns) as node:
        await asyncio.sleep(0.5)
        turns.taken()
        began_s = time.perf_counter()
        node.supervisor.assign(AssignmentChange(full=True, index=Index(1), upserts=assignments))
        await node.until(lambda record: record.status.state >= TaskState.RUNNING, tasks)
        rate = round(tasks / (time.perf_counter() - began_s), 1)
        emit("starts", "start", tasks=tasks, tasks_per_s=rate, **turns.taken())
        failed = [
            record.status for record in node.supervisor.records.values() if record.status.exit_code
        ]
        if failed:
            say(f"{len(failed)} tasks failed: {failed[0].message}")
        await asyncio.sleep(REST_S)
        emit("starts", "rest", tasks=tasks, **turns.taken())
    await asyncio.sleep(0.5)
    began_s = time.perf_counter()
    async with running(path, turns) as node:
        node.supervisor.assign(AssignmentChange(full=True, index=Index(1), upserts=assignments))
        await node.until(lambda record: record.held is not None and record.confirmed, tasks)
        rate = round(tasks / (time.perf_counter() - began_s), 1)
        emit("starts", "adopt", tasks=tasks, tasks_per_s=rate, **turns.taken())
        began_s = time.perf_counter()
        node.supervisor.assign(AssignmentChange(full=True, index=Index(2)))
        await node.until_empty()
        rate = round(tasks / (time.perf_counter() - began_s), 1)
        emit("starts", "stop", tasks=tasks, tasks_per_s=rate, **turns.taken())


def main() -> None:
    """Measure with each number of tasks."""
    parser = argparse.ArgumentParser(prog="bench starts", description=__doc__)
    parser.add_argument("--tasks", type=int, nargs="+", default=[500, 2_000])
    parser.add_argument("--command", nargs="+", default=["sleep", "600"])
    given = parser.parse_args()
    sys.setswitchinterval(SWITCH_S)  # as a node does
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLD)
    for tasks in given.tasks:
        with tempfile.TemporaryDirectory(prefix="meshswarm-bench-") as directory:
            try:
                turns = Turns()
                with asyncio.Runner(loop_factory=partial(asyncio.SelectorEventLoop, turns)) as run:
                    run.run(measure(Path(directory), turns, tasks, tuple(given.command)))
            finally:
                kill_all(Path(directory))


if __name__ == "__main__":
    main()
