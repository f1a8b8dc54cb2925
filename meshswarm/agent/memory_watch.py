"""Keep the order of `model.oom_scores` on this host, and report when memory has run out.

New tasks start with their score. This part covers the processes that cannot: engines take no score
for a build, and the tasks of earlier releases run without one.
"""

import asyncio
import os
import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.task_record import HeldState, Records
from meshswarm.formats import oom_killer
from meshswarm.ids import TaskId
from meshswarm.model.node import NodeDescription
from meshswarm.model.oom_scores import EXPENDABLE, REPORTED_S, score_of
from meshswarm.model.service import RuntimeKind
from meshswarm.pacing.wall_clock import now_ms

LOOK_S = 0.5

KILL_PAUSE_S = 10.0
"""The least time between two reports of kills at memory limits. Each is an entry in the log."""

MAX_STEPS = 64
"""How many containers of the classic builder are remembered."""

_BUILDKIT = re.compile(r"(?m)(/buildkit/|:docker:)[0-9a-z]{25}$")
"""The cgroup of a build step, with the drivers cgroupfs and systemd."""

_CONTAINER = re.compile(r"\b([0-9a-f]{12})[0-9a-f]{52}\b")
_CLASSIC_STEP = re.compile(r"---> Running in ([0-9a-f]{12})$")


class MemoryWatch:
    """Looks at the host's new processes and at the kernel's counters, twice a second."""

    def __init__(self, records: Callable[[], Records], describe_again: Callable[[], None]) -> None:
        self._records, self._describe_again = records, describe_again
        self._calls = Calls("memory", 1)
        self._steps: deque[str] = deque(maxlen=MAX_STEPS)
        self._known: set[str | int] = set()
        self._listed: set[str] = set()
        self._settled: set[str] = set()
        """The processes that were seen twice, since a new one may not be in its cgroup yet."""
        self._counters: deque[tuple[int, int]] = deque(maxlen=3)
        self._reported_until_s = 0.0
        self._ran_out = False
        self.now_ms: Callable[[], int] = now_ms
        self.on_kill: Callable[[TaskId, int], None] = lambda *_: None
        """Gets a task that has lost a process at its own memory limit, and the time of that."""
        self._limited: dict[str, TaskId] = {}
        """The running tasks with a memory limit, by a part of the name of their cgroup."""
        self._of_tasks: dict[str, tuple[int, int]] = {}
        self._unreported: dict[TaskId, int] = {}
        self._quiet_until_s = 0.0

    def note_build(self, lines: Iterable[str]) -> None:
        """Learn the containers of the classic builder from a build's output.

        A step can print such lines too, so the containers of tasks never count.
        """
        if named := [found[1] for found in map(_CLASSIC_STEP.search, lines) if found]:
            held = (record.held.runtime_id for record in self._records().values() if record.held)
            tasks = {key[:12] for key in held if key}
            self._steps.extend(name for name in named if name not in tasks)

    def is_step(self, group: str) -> bool:
        """Return whether the cgroup with this path is that of a build step."""
        ids = _CONTAINER.findall(group)
        return bool(_BUILDKIT.search(group)) or any(step_id in self._steps for step_id in ids)

    async def described(self, facts: NodeDescription) -> NodeDescription:
        """Return the description with the host's recent lack of memory."""
        return evolve(facts, ran_out_of_memory=self._ran_out)

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self.look(asyncio.get_running_loop().time())
            await asyncio.sleep(LOOK_S)

    async def look(self, now_s: float) -> None:
        """Give processes their scores, and note whose lack of memory has cost a process."""
        await self._calls.run(self._rank, *self._scores())
        past = self._counters
        past.append(await self._calls.run(oom_killer.counters))
        (kills, shortages), before = past[-1], past[max(0, len(past) - 2)]
        is_short = shortages > past[0][1]  # the shortage may be one look older
        at_limits = await self._kills_at_limits(has_killed=kills > before[0], is_short=is_short)
        if kills > before[0] + at_limits and is_short:
            self._reported_until_s = now_s + REPORTED_S
        if self._unreported and now_s >= self._quiet_until_s:
            self._quiet_until_s = now_s + KILL_PAUSE_S
            while self._unreported:
                self.on_kill(*self._unreported.popitem())
        if self._ran_out != (now_s < self._reported_until_s):
            self._ran_out = not self._ran_out
            self._describe_again()

    async def _kills_at_limits(self, *, has_killed: bool, is_short: bool) -> int:
        """Note the tasks that have lost processes at their own limits, and count those processes.

        A cgroup also counts the kills for the host's memory, so it must have had none itself, or
        the host must have had enough.
        """
        known, self._limited = self._limited, {}
        for task_id, record in self._records().items():
            held, wanted = record.held, record.assignment
            if held and wanted and record.runs and wanted.spec.limits.memory_bytes:
                is_plain = held.runtime is RuntimeKind.PROCESS
                self._limited[f"meshswarm-{task_id}" if is_plain else held.runtime_id] = task_id
        if not self._limited or not (has_killed or self._limited.keys() - known.keys()):
            return 0
        before, total = self._of_tasks, 0
        self._of_tasks = await self._calls.run(oom_killer.counters_of, self._limited)
        for name, (kills, shortages) in self._of_tasks.items():
            old_kills, old_shortages = before.get(name, (kills, shortages))
            if kills > old_kills and (shortages > old_shortages or not is_short):
                self._unreported[self._limited[name]] = self.now_ms()
                total += kills - old_kills
        return total

    def _scores(self) -> tuple[dict[str, int], dict[int, int]]:
        """Return the wanted scores of containers by short id, and of plain tasks by process id."""
        containers, processes = dict.fromkeys(self._steps, EXPENDABLE), {}
        for record in self._records().values():
            held, wanted = record.held, record.assignment
            if held and wanted and held.state is HeldState.RUNNING and held.runtime_id:
                score = score_of(wanted.task.service_name)
                if held.runtime is RuntimeKind.PROCESS:
                    processes[int(held.runtime_id)] = score
                elif score and "oom_score_adj" not in wanted.spec.options:
                    containers[held.runtime_id[:12]] = score
        return containers, processes

    def _rank(self, containers: Mapping[str, int], processes: Mapping[int, int]) -> None:
        if containers.keys() - self._known:
            self._settled = set()
        listed = set(filter(str.isdigit, os.listdir(oom_killer.PROC)))
        for pid in processes.keys() - self._known:
            oom_killer.expose(pid, processes[pid])
        for name in listed - self._settled:
            with suppress(OSError):  # the process has ended
                groups = (oom_killer.PROC / name / "cgroup").read_text(errors="replace")
                scores = [
                    containers[container_id]
                    for container_id in _CONTAINER.findall(groups)
                    if container_id in containers
                ]
                if scores or _BUILDKIT.search(groups):
                    oom_killer.expose(int(name), max(scores, default=EXPENDABLE))
        self._settled, self._listed = listed & self._listed, listed
        self._known = {*containers, *processes}
