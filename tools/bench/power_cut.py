"""How long a power cut of all managers is felt while clients write and tasks run.

    python3 tools/run.py bench power_cut [--runs 5] [--clients 12]

All three managers are killed with SIGKILL at once and started again at once; the clients go on
trying. `leader` is the time from the start until a manager leads, `write` until the first write is
acknowledged.
"""

import argparse
import asyncio
import itertools
import signal
import tempfile
import time
from pathlib import Path

from meshswarm.answers import LEADER
from meshswarm.cli.contexts.connection import connect
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.model.service import RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.store.commands import PutConfig, PutService
from tests.support.hosts import NAMES, Hosts, hosts_of_one_machine
from tools.bench.lab import PATIENCE_S, all_run, emit, say, seen, spread

LOAD_S = 3.0
"""How long clients write before the power goes."""

VALUE = b"x" * 300
CONFIGS = 1_000
SLEEP = ("sh", "-c", "exec sleep 100000")


class Writers:
    """Clients that write without a pause, whatever becomes of the managers."""

    def __init__(self, context: Path) -> None:
        self.acknowledged = 0
        self._context = context
        self._numbers = itertools.count()
        self._news = asyncio.Event()

    async def write(self) -> None:
        """Write until cancelled."""
        async with connect(self._context) as client:
            while True:
                name = f"c{next(self._numbers) % CONFIGS}"
                try:
                    await client.propose(PutConfig(name=name, data=VALUE))
                except MeshswarmError:
                    continue  # the managers are down, and the client has waited for them
                self.acknowledged += 1
                self._news.set()

    async def next_write(self) -> None:
        """Return once a write is acknowledged after this."""
        self._news.clear()
        await self._news.wait()


async def measure(hosts: Hosts, clients: int) -> tuple[float, float]:
    """Return the seconds from the start until a manager leads, and until a write succeeds."""
    async with asyncio.timeout(2 * PATIENCE_S), asyncio.TaskGroup() as tasks:
        writers = Writers(hosts.dev.context)
        running = [tasks.create_task(writers.write()) for _ in range(clients)]
        await asyncio.sleep(LOAD_S)
        say(f"{writers.acknowledged / LOAD_S:.0f} writes a second")
        for process in hosts.processes.values():
            process.send_signal(signal.SIGKILL)
        for name in NAMES:
            hosts.processes.pop(name).wait()
        began = time.perf_counter()
        written = tasks.create_task(writers.next_write())
        for name in NAMES:
            hosts.start(name)
        async with connect(hosts.dev.context) as client:
            await _leader(client)
            leader_s = time.perf_counter() - began
        await written
        write_s = time.perf_counter() - began
        for task in running:
            task.cancel()
    return leader_s, write_s


async def _leader(client: Client) -> None:
    """Return once a manager says that it leads."""
    while True:
        answers = await client.statuses()
        said = (answer.status for answer in answers if answer.status is not None)
        if any(status.raft_state == LEADER for status in said):
            return
        await asyncio.sleep(0.05)


async def deploy(hosts: Hosts) -> None:
    """Run a few tasks, which outlive the managers."""
    task = TaskSpec(runtime=RuntimeKind.PROCESS, command=SLEEP, stop_grace_period_s=0.5)
    async with connect(hosts.dev.context) as client:
        await client.propose(PutService(spec=ServiceSpec(name="bench", replicas=6, task=task)))
        await seen(client, lambda view: all_run(view, "bench"))


def main() -> None:
    """Cut the power again and again, and print the figures."""
    parser = argparse.ArgumentParser(prog="bench power_cut", description=__doc__)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--clients", type=int, default=12)
    wanted = parser.parse_args()
    leaders, writes = list[float](), list[float]()
    with (
        tempfile.TemporaryDirectory(prefix="meshswarm-bench-") as directory,
        hosts_of_one_machine(Path(directory)) as hosts,
    ):
        asyncio.run(deploy(hosts))
        for number in range(wanted.runs):
            leader_s, write_s = asyncio.run(measure(hosts, wanted.clients))
            say(f"{number + 1}/{wanted.runs}: leader {leader_s:.1f} s, write {write_s:.1f} s")
            leaders.append(leader_s)
            writes.append(write_s)
    emit("power_cut", "leader", clients=wanted.clients, **spread(leaders, "s"))
    emit("power_cut", "write", clients=wanted.clients, **spread(writes, "s"))


if __name__ == "__main__":
    main()
