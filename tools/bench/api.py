"""What open dashboards cost the leader of a large cluster, and how fast it lists all tasks.

    python3 tools/run.py bench api [--services 1000] [--tasks 30000] [--dashboards 200] [--turns]

list   Docker's `GET /tasks`, until the last byte: the first time, and then again
scrape `/metrics`, until the last byte
open   all dashboards are opened at once: until each has its page
rest   the leader's processor time without dashboards and with them, in percent of one core
busy   the same with dashboards while a service is restarted each second, and how long a new service
       takes to appear on an open page

`slowest_ms` is the longest wait for `/healthz` meanwhile, which grows on a busy host too. `--turns`
adds the longest turn of any manager's event loop, as in `bench many_tasks`. Measuring the turns
costs processor time, so take the other figures from a run without it.

Half of the dashboards show the overview, a tenth the map, a tenth different hosts, and the
others different services with their logs. The cluster is that of `bench scale`.
"""

import argparse
import asyncio
import json
import struct
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from operator import itemgetter
from pathlib import Path
from socket import AF_UNIX, SO_PEERCRED, SOL_SOCKET
from socket import socket as new_socket

import httpx2

from meshswarm.client import Client
from meshswarm.model.node import NodeState
from meshswarm.model.task import TaskState
from meshswarm.settings import HOST_SOCKET
from meshswarm.store.commands import PutService, RestartService
from meshswarm.store.view import View
from tools.bench.idle import cpu_s
from tools.bench.lab import Lab, emit, say, spread
from tools.bench.many_tasks import long_turns, measured
from tools.bench.scale import (
    LOOK_S,
    PATIENCE_S,
    Watcher,
    as_dev,
    crowd,
    managers,
    memory_mb,
    spec,
    watching,
)

SETTLE_S = 20.0
PING_S = 0.02
LISTS = 5

AT_ONCE = 25
"""The services that are proposed together, so that one pass of the controllers places them all."""


def name_of(number: int) -> str:
    """Return the name of a service."""
    return f"web{number:04}"


def http_on(socket: Path) -> httpx2.AsyncClient:
    """Return an HTTP client for a manager's socket."""
    limits = httpx2.Limits(max_connections=None)
    transport = httpx2.AsyncHTTPTransport(uds=str(socket), limits=limits)
    return httpx2.AsyncClient(transport=transport, base_url="http://manager", timeout=PATIENCE_S)


async def leader_of(lab: Lab) -> str:
    """Return the name of the leader."""
    async with lab.client() as client:
        answers = await client.statuses()
    return next(
        answer.status.leader for answer in answers if answer.status and answer.status.leader
    )


def pid_behind(socket: Path) -> int:
    """Return the process that listens on a Unix socket."""
    with new_socket(AF_UNIX) as connection:
        connection.connect(str(socket))
        pid: int = struct.unpack("i", connection.getsockopt(SOL_SOCKET, SO_PEERCRED, 4))[0]
    return pid


async def fill(client: Client, watcher: Watcher, wanted: argparse.Namespace) -> None:
    """Start the services, and wait until all their tasks run."""
    services, nodes = int(wanted.services), int(wanted.agents) + 3
    replicas = int(wanted.tasks) // services

    def are_ready(view: View) -> bool:
        return sum(node.state is NodeState.READY for node in view.nodes.values()) >= nodes

    def all_run(view: View) -> bool:
        running = sum(task.status.state is TaskState.RUNNING for task in view.tasks.values())
        return running >= replicas * services

    await watcher.seen(are_ready, LOOK_S)
    began = time.perf_counter()
    specs = [spec(name_of(number), replicas) for number in range(services)]
    for first in range(0, services, AT_ONCE):
        async with asyncio.TaskGroup() as group:
            for service in specs[first : first + AT_ONCE]:
                group.create_task(client.propose(PutService(spec=service)), name=service.name)
    say(f"{services} services exist after {time.perf_counter() - began:.0f} s")
    ran = await watcher.seen(all_run, 1.0)
    say(f"{len(watcher.view.tasks)} tasks run after {ran - began:.0f} s")


@asynccontextmanager
async def pinging(lab: Lab, socket: Path) -> AsyncIterator[dict[str, object]]:
    """Ask for `/healthz` while the block runs. Yield a dict that then gets the longest delays."""
    waits: list[float] = []
    delays: dict[str, object] = {}
    is_over = False

    def ping() -> None:  # in a thread, so that reading the pages does not count
        with httpx2.Client(transport=httpx2.HTTPTransport(uds=str(socket)), timeout=60) as http:
            while not is_over or not waits:
                began = time.perf_counter()
                http.get("http://manager/healthz").raise_for_status()
                waits.append(1_000 * (time.perf_counter() - began))
                time.sleep(PING_S)

    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(ping), name="ping")
        try:
            await asyncio.sleep(1)  # so that this connection is not behind those of the block
            since = time.monotonic()
            yield delays
        finally:
            is_over = True
    delays["slowest_ms"] = round(max(waits))
    if turns := long_turns(lab, since):
        longest = max(turns, key=itemgetter("ms"))
        delays.update(held_ms=longest["ms"], collecting_ms=longest["collecting_ms"])
        delays.update(wall_ms=max(turn["wall_ms"] for turn in turns), held_by=longest["what"])


async def list_tasks(lab: Lab, socket: Path) -> None:
    """Time Docker's list of all tasks."""
    times, body = [], b""
    async with http_on(socket) as http, pinging(lab, socket) as delays:
        for _ in range(1 + LISTS):
            began = time.perf_counter()
            body = (await http.get("/tasks")).raise_for_status().content
            times.append(1_000 * (time.perf_counter() - began))
    figures = {"tasks": len(json.loads(body)), "mb": round(len(body) / 1e6, 1)}
    emit("api", "list", **figures, first_ms=round(times[0]), **spread(times[1:], "ms"), **delays)


async def scrape(lab: Lab, socket: Path) -> None:
    """Time the request of Prometheus."""
    async with http_on(socket) as http, pinging(lab, socket) as delays:
        began = time.perf_counter()
        mb = round(len((await http.get("/metrics")).raise_for_status().content) / 1e6, 1)
        elapsed_ms = round(1_000 * (time.perf_counter() - began))
    emit("api", "scrape", mb=mb, elapsed_ms=elapsed_ms, **delays)


def addresses(view: View, dashboards: int) -> Iterator[str]:
    """Yield the streams that this number of dashboards opens."""
    hosts, services = sorted(view.node_ids), sorted(view.service_ids)
    for number in range(dashboards):
        if number % 10 < 5:
            yield "overview"
        elif number % 10 == 5:
            yield "hosts"
        elif number % 10 == 6:
            yield f"host?name={hosts[number % len(hosts)]}"
        else:
            yield f"service?name={services[number % len(services)]}"
            yield f"logs?name={services[number % len(services)]}"


async def show(socket: Path, address: str, text: bytes, seen: asyncio.Event) -> None:
    """Read a stream until cancelled, as cheaply as possible. Set `seen` when it brings the text."""
    reader, writer = await asyncio.open_unix_connection(socket)
    try:
        writer.write(f"GET /ui/live/{address} HTTP/1.1\r\nHost: manager\r\n\r\n".encode())
        end = b""
        while data := await reader.read(1 << 20):
            if text in end + data:
                seen.set()
            end = data[-len(text) :]
        raise RuntimeError(f"the stream of {address} has ended")
    finally:
        writer.close()


async def share_of_core(pid: int, seconds: float) -> float:
    """Return the percent of one core that a process uses in the next seconds."""
    before, began = cpu_s(pid), time.perf_counter()
    await asyncio.sleep(seconds)
    return round(100 * (cpu_s(pid) - before) / (time.perf_counter() - began), 1)


async def restart_services(client: Client, view: View) -> None:
    """Restart another service each second, until cancelled."""
    for service in view.sorted_services():
        await client.propose(RestartService(service_id=service.id))
        await asyncio.sleep(1)


async def busy(lab: Lab, socket: Path, pid: int, view: View, seconds: float) -> None:
    """Measure while the cluster changes."""
    async with lab.client() as client, pinging(lab, socket) as delays, asyncio.TaskGroup() as group:
        appeared = asyncio.Event()
        page = group.create_task(show(socket, "overview?q=late", b"svc-late", appeared), name="q")
        restarts = group.create_task(restart_services(client, view), name="restarts")
        share = await share_of_core(pid, seconds)
        began = time.perf_counter()
        await client.propose(PutService(spec=spec("late", 1)))
        await appeared.wait()
        appears_s = round(time.perf_counter() - began, 1)
        page.cancel()
        restarts.cancel()
    emit("api", "busy", cpu_percent=share, appears_s=appears_s, **delays)


async def measure(lab: Lab, wanted: argparse.Namespace) -> None:
    """Run all cases on one cluster."""
    async with watching(lab) as (client, watcher):
        await fill(client, watcher, wanted)
        view = watcher.view
    await asyncio.sleep(SETTLE_S)
    leader = await leader_of(lab)
    socket = next((lab.directory / leader).rglob(HOST_SOCKET.name))
    pid = pid_behind(socket)
    async with http_on(socket) as http:
        await http.get("/healthz")  # loads the server
    await list_tasks(lab, socket)
    await scrape(lab, socket)
    without, before_mb = await share_of_core(pid, wanted.seconds), memory_mb(pid, "VmRSS")
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        async with pinging(lab, socket) as delays:
            began, streams = time.perf_counter(), {}
            for address in addresses(view, wanted.dashboards):
                seen, text = asyncio.Event(), b"lines" if "logs" in address else b"</h1>"
                streams[seen] = group.create_task(show(socket, address, text, seen), name=address)
            for seen in streams:
                await seen.wait()
            opened_s = round(time.perf_counter() - began, 1)
        emit("api", "open", streams=len(streams), elapsed_s=opened_s, **delays)
        await asyncio.sleep(SETTLE_S)
        with_ = await share_of_core(pid, wanted.seconds)
        figures = {"without_percent": without, "with_percent": with_}
        more_mb = memory_mb(pid, "VmRSS") - before_mb
        emit("api", "rest", **figures, cost_percent=round(with_ - without, 1), more_mb=more_mb)
        await busy(lab, socket, pid, view, wanted.seconds / 3)
        for stream in streams.values():
            stream.cancel()
    if await leader_of(lab) != leader:
        raise RuntimeError("the leader has changed, so the figures are not those of a leader")


def main() -> None:
    """Measure each case and print its figures."""
    parser = argparse.ArgumentParser(prog="bench api", description=__doc__)
    parser.add_argument("--services", type=int, default=1_000)
    parser.add_argument("--tasks", type=int, default=30_000)
    parser.add_argument("--dashboards", type=int, default=200)
    parser.add_argument("--agents", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=120, help="the length of a measurement")
    parser.add_argument("--turns", action="store_true", help="measure the turns of the loops")
    wanted = parser.parse_args()
    with managers(wanted.agents, measured if wanted.turns else as_dev) as (lab, plan), crowd(plan):
        asyncio.run(measure(lab, wanted))


if __name__ == "__main__":
    main()
