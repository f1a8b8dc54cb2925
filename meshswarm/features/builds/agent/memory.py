"""Limit the memory of a node's builds, so that a build fails before the host's tasks suffer.

The engine's BuildKit takes no limit. So the node looks for the cgroups of the steps, and writes the
limit there. The kernel enforces it.
"""

import asyncio
import errno
import os
import signal
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.errors import MeshswarmError
from meshswarm.formats import oom_killer
from meshswarm.formats.wording import size

LOOK_S = 0.1

LEAST_BYTES = 64 << 20
"""The lowest limit that a node chooses by itself."""


def default_limit(available_bytes: int) -> int:
    """Return three quarters of the available memory. The rest keeps programs in the page cache."""
    return max(LEAST_BYTES, available_bytes * 3 // 4)


def shares(limit: int, used: Mapping[Path, int]) -> dict[Path, int]:
    """Return each step's limit: the memory that the others leave, and at least an equal share."""
    left = limit - sum(used.values())
    return {step: max(limit // len(used), left + own) for step, own in used.items()}


class BuildMemory:
    """One limit for all builds of a node. If `setting` is 0, the first of them chooses it."""

    def __init__(self, setting: int) -> None:
        self.is_step: Callable[[str], bool] = lambda group: False
        self.limit = self._setting = setting
        self.refusal = ""
        """Why the limit of a step could not be set."""
        self._calls = Calls("build memory", 1)
        self._builds = self._kills = self._host_kills = 0
        self._kills_of: dict[Path, int] = {}

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Keep the limit during a build, and name it in the error if a step was killed."""
        if not self._builds:
            self.limit = self._setting or default_limit(oom_killer.available_bytes())
            self.refusal, self._kills_of = "", {}
        self._builds += 1
        kills = self._kills
        # The caller is a generator, and a task group must not stay open across its yields.
        keeping = asyncio.create_task(self._keep(), name="build memory")  # noqa: TID251
        try:
            yield
        except MeshswarmError as error:
            await self._calls.run(self._look)
            if self._kills == kills:
                raise
            raise MeshswarmError(
                f"a step ran out of memory; builds on that node are limited to {size(self.limit)}",
                details=(*error.details, error.message),
                hint="build on a node with more free memory, with --build-on NODE; "
                "`[agent] build_memory_bytes` in a node's settings sets another limit",
            ) from error
        finally:
            self._builds -= 1
            if not keeping.cancel():
                keeping.result()

    async def _keep(self) -> None:
        while True:
            await self._calls.run(self._look)
            await asyncio.sleep(LOOK_S)

    def _look(self) -> None:
        # The count must be older than the list, since a listed step may be killed at any moment.
        host_kills, self._host_kills = self._host_kills, oom_killer.counters()[0]
        steps = [group for group in oom_killer.memory_groups() if self.is_step(str(group))]
        before, self._kills_of = self._kills_of, {step: oom_killer.kills_in(step) for step in steps}
        self._kills += sum(kills > before.get(group, 0) for group, kills in self._kills_of.items())
        # A step's counter vanishes with the step, so the host's counter stands in for it.
        self._kills += bool(before.keys() - steps) and oom_killer.counters()[0] > host_kills
        for step, most in shares(self.limit, {x: oom_killer.held_bytes(x) for x in steps}).items():
            try:
                oom_killer.limit_file(step).write_text(str(most))
            except OSError as error:
                if error.errno == errno.EBUSY:  # cgroup v1 leaves a step that is too large to us
                    self._kill(step)
                elif step.exists() and error.errno != errno.ENODEV:
                    self.refusal = str(error)

    def _kill(self, step: Path) -> None:
        self._kills += 1
        with suppress(OSError):  # the step has ended
            for pid in filter(None, map(int, (step / "cgroup.procs").read_text().split())):
                os.kill(pid, signal.SIGKILL)
