"""One service of many tasks on three managers: what each step costs, and whether they go on.

    python3 tools/run.py bench many_tasks [--size 500 --size 3000] [--only waiting] [--agents 20]
                                          [--brief]

waiting  no node takes the tasks: create them, scale by a tenth, update all, remove the service
placed   agents run them (`_agents`); also tasks that end at once, of a service (finish) and a job
one_host  the same as plain processes on the leader's own host, 2,000 of them unless told otherwise

Further steps: all tasks get a revision in one entry, as when their files change in place (reload);
a client reads all tasks (list); a join token is made (other_act), which wakes parts of a manager
that have slept since before the update. `--brief` only creates, updates and removes the service.

Each line has the seconds until all is done, the microseconds for each task, the number of
elections, and the nodes that were called down. The bench fails if there was an election, or if a
node was called down. A line also has the longest time for which any manager's event loop was held,
by one of its turns or by another thread (see `_held`):

held_ms     by the processor's time of all its threads; `collecting_ms` of it was the garbage
            collector's, and `held_by` the longest call
sampled_ms  by the kernel's ticks, which leave out the pauses of a virtual machine
wall_ms     by the clock, in which a busy host may have run something else
"""

import argparse
import asyncio
import json
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any

from attrs import evolve, frozen

from meshswarm.agent.runtimes.process.runtime import kill_all
from meshswarm.client import Client
from meshswarm.ids import ServiceId
from meshswarm.model.file import Reload
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import (
    Comparison,
    Constraint,
    Mode,
    RestartCondition,
    RestartPolicy,
    ServiceSpec,
)
from meshswarm.model.task import TaskState
from meshswarm.store.commands import Command, PutService, RemoveService, ScaleService
from meshswarm.store.topics.members import PutJoinToken
from meshswarm.store.view import Table, View
from tools.bench.lab import Lab, emit, say
from tools.bench.scale import Watcher, crowd, managers, spec, watching

SIZES = (500, 3_000)

KINDS = ("waiting", "placed", "one_host")

HOST_SIZES = (500, 2_000)
"""Of plain processes, each of which the host really runs."""

LOOK_S = 0.2
"""Between two looks at all tasks."""

AFTERMATH_S = 1.0
"""Turns within this time after a step count too, since other managers may lag."""

NO_TURN = {"ms": 0.0, "wall_ms": 0.0, "queued_ms": 0.0, "collecting_ms": 0.0, "what": ""}

STOP_S = 20.0

ATTEMPTS = 6
"""To reach the managers that have just started."""

NOWHERE = Constraint(key="node.labels.no", comparison=Comparison.EQUAL, value="way")
ON_WORKERS = Constraint(key="node.role", comparison=Comparison.EQUAL, value="worker")


@contextmanager
def measured(lab: Lab) -> Iterator[None]:
    """Run the lab's nodes, and note which turns of their event loops are long."""
    with ExitStack() as ends:
        for folder in sorted(file.parent for file in lab.directory.glob("n*/node.toml")):
            log = ends.enter_context((folder / "node.log").open("ab"))
            module = [sys.executable, "-m", "tools.bench._held", str(folder / "held.jsonl")]
            command = [*module, "node", "start", "--config", str(folder / "node.toml")]
            process = subprocess.Popen(
                [*command, "--die-with", str(os.getpid())], stdout=log, stderr=log
            )
            ends.callback(_stop, process)
        _await_leader(lab)
        yield


def long_turns(lab: Lab, since: float) -> list[dict[str, Any]]:
    """Return the long turns of the measured managers since this time of the monotonic clock."""
    lines = [
        json.loads(line)
        for file in lab.directory.glob("n*/held.jsonl")
        for line in file.read_text(encoding="utf-8").splitlines()
    ]
    return [row for row in lines if row["at"] >= since]


def _await_leader(lab: Lab) -> None:
    """Return once the managers answer; each attempt has the client's patience."""
    for _ in range(ATTEMPTS - 1):
        try:
            lab.run("node", "ls")
        except RuntimeError as error:
            say(str(error))
        else:
            return
    lab.run("node", "ls")


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(STOP_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


@frozen
class Step:
    """Something that a user does, and what the tasks are like afterwards."""

    name: str
    command: Command | None
    """None lists all tasks, and changes nothing."""
    tasks: int
    is_done: Callable[[View], bool]


class Bench:
    """Takes steps, and prints what each cost."""

    def __init__(self, lab: Lab, client: Client, watcher: Watcher) -> None:
        self._lab, self._client, self._watcher = lab, client, watcher
        self._term = 0
        self._downs: set[tuple[str, int]] = set()
        self.elections = 0
        self.called_down: list[str] = []

    async def begin(self) -> None:
        """Count elections and nodes that are called down from now on."""
        self._term, self._downs = await self._newest_term(), await self._all_downs()

    async def take(self, kind: str, size: int, step: Step) -> None:
        """Take one step, and wait until it is done."""
        at, began = time.monotonic(), time.perf_counter()
        if step.command is None:
            await self._client.read(Table.TASKS)
        else:
            await self._client.propose(step.command)
        elapsed_s = await self._watcher.seen(step.is_done, LOOK_S) - began
        await asyncio.sleep(AFTERMATH_S)
        term, downs = self._term, self._downs
        await self.begin()
        elections, called_down = self._term - term, sorted(name for name, _ in self._downs - downs)
        self.elections += elections
        self.called_down += called_down
        turns = long_turns(self._lab, at)
        longest = max(turns, key=itemgetter("ms"), default=NO_TURN)
        emit(
            "many_tasks",
            f"{kind}_{step.name}",
            size=size,
            elapsed_s=round(elapsed_s, 2),
            us_per_task=round(1e6 * elapsed_s / step.tasks),
            held_ms=longest["ms"],
            sampled_ms=max((turn["sampled_ms"] for turn in turns), default=0.0),
            wall_ms=max((turn["wall_ms"] for turn in turns), default=0.0),
            queued_ms=longest["queued_ms"],
            collecting_ms=longest["collecting_ms"],
            elections=elections,
            called_down=called_down,
            held_by=longest["what"],
        )

    def service_id(self) -> ServiceId:
        """The service that the steps are about."""
        service = self._watcher.view.service_named("many")
        assert service is not None, "the service is gone"
        return service.id

    async def _all_downs(self) -> set[tuple[str, int]]:
        """Return the name and the log time for each time that a node was called down."""
        nodes = (await self._client.read(Table.NODES)).nodes.values()
        down = NodeState.DOWN.value
        return {
            (node.name, event.at_ms)
            for node in nodes
            for event in node.events
            if event.event == down
        }

    async def _newest_term(self) -> int:
        answers = await self._client.statuses()
        found = [answer.status.term for answer in answers if answer.status is not None]
        if len(found) < len(answers):
            raise RuntimeError(f"only {len(found)} of {len(answers)} managers answer")
        return max(found)


def wanted(size: int, where: Constraint, *command: str) -> ServiceSpec:
    """A service of that many tasks, all of which an update renews at once."""
    row = spec("many", size)
    task = evolve(row.task, constraints=(where,), command=command)
    return evolve(row, task=task, update=UpdatePolicy(parallelism=0, monitor_s=0.0))


def live(view: View, *, number: int, revision: int, is_placed: bool) -> bool:
    """Whether the service has that many live tasks of the revision, and they run if they can."""
    if len(view.tasks) < number:
        return False
    state = TaskState.RUNNING if is_placed else TaskState.PENDING
    found = 0
    for row in filter(attrgetter("is_live"), view.tasks.values()):
        if row.revision != revision or row.status.state is not state:
            return False  # early, since the managers need the processors
        found += 1
    return found == number


def are_complete(view: View, *, number: int) -> bool:
    """Whether that many tasks have come to their end."""
    states = (row.status.state for row in view.tasks.values())
    return len(view.tasks) == number and all(state is TaskState.COMPLETE for state in states)


def is_empty(view: View) -> bool:
    """Whether no task is left."""
    return not view.tasks


def other_act() -> Step:
    """Return a step that concerns no task."""
    name = secrets.token_hex(6)
    command = PutJoinToken(token_id=name, role=NodeRole.WORKER, digest=secrets.token_bytes(32))
    return Step("other_act", command, 1, lambda _: True)


async def measure_briefly(bench: Bench, kind: str, size: int, where: Constraint) -> None:
    """Create, update and remove a service of `size` tasks, on the nodes that `where` names."""
    for revision, name in enumerate(("create", "update"), start=1):
        command: Command = PutService(spec=wanted(size, where, "sleep", f"600{revision}"))
        is_done = partial(live, number=size, revision=revision, is_placed=where is not NOWHERE)
        await bench.take(kind, size, Step(name, command, size, is_done))
    command = RemoveService(service_id=bench.service_id())
    await bench.take(kind, size, Step("remove", command, size, is_empty))


async def measure(bench: Bench, kind: str, size: int, where: Constraint) -> None:
    """All steps with a service of that many tasks, on the nodes that `where` names."""
    is_placed, more = where is not NOWHERE, size + size // 10
    there = partial(live, is_placed=is_placed)
    created = partial(there, number=size, revision=1)
    command: Command = PutService(spec=wanted(size, where, "sleep", "6000"))
    await bench.take(kind, size, Step("create", command, size, created))
    scaled = partial(there, number=more, revision=1)
    command = ScaleService(service_id=bench.service_id(), replicas=more)
    await bench.take(kind, size, Step("scale", command, size // 10, scaled))
    await bench.take(kind, size, other_act())
    same = wanted(more, where, "sleep", "6000")
    command = PutService(spec=evolve(same, task=evolve(same.task, reload=Reload())))
    reloaded = partial(there, number=more, revision=2)
    await bench.take(kind, size, Step("reload", command, more, reloaded))
    updated = partial(there, number=more, revision=3)
    newer = wanted(more, where, "sleep", "7000")
    await bench.take(kind, size, Step("update", PutService(spec=newer), more, updated))
    await bench.take(kind, size, Step("list", None, more, updated))
    command = RemoveService(service_id=bench.service_id())
    await bench.take(kind, size, Step("remove", command, more, is_empty))
    await bench.take(kind, size, other_act())
    if is_placed:
        await measure_ends(bench, kind, size, where)


async def measure_ends(bench: Bench, kind: str, size: int, where: Constraint) -> None:
    """Run tasks that end at once, as a service and as a job, and remove them."""
    brief = wanted(size, where, "true")
    once = evolve(brief.task, restart=RestartPolicy(condition=RestartCondition.NONE))
    complete = partial(are_complete, number=size)
    for name, mode in (("finish", Mode.REPLICATED), ("job", Mode.REPLICATED_JOB)):
        command: Command = PutService(spec=evolve(brief, task=once, mode=mode))
        await bench.take(kind, size, Step(name, command, size, complete))
        command = RemoveService(service_id=bench.service_id())
        await bench.take(kind, size, Step("forget", command, size, is_empty))


async def measure_all(
    lab: Lab, kinds: Sequence[str], sizes: Sequence[int] | None, *, is_brief: bool
) -> None:
    """Measure each kind with each number of tasks, on one cluster. Exit if it was not stable."""
    steps = measure_briefly if is_brief else measure
    async with watching(lab) as (client, watcher):
        leader = next(
            answer.status.leader or "" for answer in await client.statuses() if answer.status
        )
        on_leader = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value=leader)
        places = {"waiting": NOWHERE, "placed": ON_WORKERS, "one_host": on_leader}
        bench = Bench(lab, client, watcher)
        await bench.begin()
        for kind in kinds:
            for size in sizes or (HOST_SIZES if kind == "one_host" else SIZES):
                await steps(bench, kind, size, places[kind])
    emit("many_tasks", "all", elections=bench.elections, called_down=bench.called_down)
    if bench.elections or bench.called_down:
        sys.exit("the cluster was not stable: it had an election, or called a node down")


def main() -> None:
    """Measure each step and print its figures."""
    parser = argparse.ArgumentParser(prog="bench many_tasks", description=__doc__)
    parser.add_argument("--size", type=int, action="append")
    parser.add_argument("--only", action="append", choices=KINDS)
    parser.add_argument("--agents", type=int, default=20)
    parser.add_argument("--brief", action="store_true", help="only create, update and remove")
    asked = parser.parse_args()
    kinds = asked.only or KINDS
    with managers(asked.agents, measured) as (lab, plan), ExitStack() as ends:
        if "placed" in kinds:
            ends.enter_context(crowd(plan))
        for folder in lab.directory.glob("n*"):
            ends.callback(kill_all, folder / "state" / "agent")
        asyncio.run(measure_all(lab, kinds, asked.size, is_brief=asked.brief))


if __name__ == "__main__":
    main()
