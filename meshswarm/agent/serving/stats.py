"""Measure what this node and its tasks use, when a manager asks. Nothing is stored."""

import asyncio
import os
import time
from collections.abc import Iterable
from pathlib import Path

from attrs import evolve

from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.task_record import HeldState
from meshswarm.answers import NodeStats, TaskStats
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.pacing import wall_clock

METHOD = "task.stats"

MAX_TOGETHER = 64
"""How many tasks are measured at once; older engines take a second for any number."""

MEASURE_S = 2.0
"""How long all measurements may take. Tasks that were not measured by then are left out."""

PROC = Path("/proc")


def serve_stats(endpoint: Endpoint, runtimes: Iterable[Runtime], data_dir: Path) -> None:
    """Answer `task.stats` on this endpoint with a `NodeStats`."""

    async def answer(request: Request) -> Reply:
        match request.body:
            case {"tasks": False}:
                chosen: tuple[Runtime, ...] = ()
            case _:
                chosen = tuple(runtimes)
        stats = await measured(chosen, data_dir)
        kinds = tuple(runtime.kind.value for runtime in runtimes)
        return Reply(codec.unstructure(evolve(stats, runtimes=kinds)))

    endpoint.on_call(METHOD, answer, roles={PeerRole.MANAGER})


async def measured(runtimes: Iterable[Runtime], data_dir: Path) -> NodeStats:
    """Return what this host uses now, and what each running task in these runtimes uses."""
    found: dict[str, TaskStats] = {}
    places = asyncio.Semaphore(MAX_TOGETHER)

    async def measure(runtime: Runtime, task_id: TaskId) -> None:
        async with places:
            try:
                used = await runtime.stats(task_id)
            except (
                RuntimeFailure
            ):  # the task has ended, or its engine does not answer: leave it out
                return
        found[task_id] = TaskStats(
            cpu_ns=used.cpu_ns, memory_bytes=used.memory_bytes, pids=used.pids
        )

    at_ns, busy_ns = time.monotonic_ns(), host_busy_ns((PROC / "stat").read_text())
    clock_ms = wall_clock.now_ms()
    try:
        async with asyncio.timeout(MEASURE_S), asyncio.TaskGroup() as group:
            for runtime in runtimes:
                for held in runtime.board.all():
                    if held.state is HeldState.RUNNING:
                        group.create_task(measure(runtime, held.task_id), name="measure")
                        await asyncio.sleep(
                            0
                        )  # do not start thousands of tasks in one turn of the loop
    except TimeoutError:
        pass  # report what was measured
    total, available = host_memory((PROC / "meminfo").read_text())
    return NodeStats(
        at_ns=at_ns,
        cpus=os.cpu_count() or 1,
        busy_ns=busy_ns,
        memory_bytes=total,
        memory_used_bytes=total - available,
        clock_ms=clock_ms,
        free_bytes=_free_bytes(data_dir),
        tasks=found,
    )


def _free_bytes(data_dir: Path) -> int | None:
    """Return the free space on the disk of the data directory, or None if it cannot be read."""
    try:
        disk = os.statvfs(data_dir)
    except OSError:
        return None
    return disk.f_bavail * disk.f_frsize


def host_busy_ns(text: str) -> int:
    """Return the CPU time that was not idle, summed over all CPUs, from /proc/stat."""
    ticks = [int(field) for field in text.splitlines()[0].split()[1:9]]
    idle = ticks[3] + ticks[4]
    return (sum(ticks) - idle) * (1_000_000_000 // os.sysconf("SC_CLK_TCK"))


def host_memory(text: str) -> tuple[int, int]:
    """Return the total and the available memory in bytes, from /proc/meminfo."""
    fields = dict(line.split(":", 1) for line in text.splitlines())
    sizes = [int(fields[name].split()[0]) << 10 for name in ("MemTotal", "MemAvailable")]
    return sizes[0], sizes[1]
