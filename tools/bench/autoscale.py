"""How well replicas follow a load that jumps to ten times its size, beside fixed replicas.

    python3 tools/run.py bench autoscale [--seconds 35] [--only CASE]

A replica serves one request at a time: it computes for 4 ms and waits for 46 ms, as for a database.
So each replica adds 20 requests a second, even on a machine with few cores. Requests are sent on
time whether or not earlier ones were answered: 10 a second at first, then 100.

autoscaled   2 to 10 replicas, with a target of 50 % of the reserved processor time
fixed_few    always 2 replicas
fixed_many   always 10 replicas
"""

import argparse
import asyncio
import os
import statistics
import time
from string import Template

from attrs import frozen

from tests.support.ports import free_port
from tools.bench.lab import Lab, cluster, emit, say

LOW_PER_S, HIGH_PER_S = 10, 100
LOW_S = 10.0
SLOW_S = 0.25
"""A request is slow if it takes longer than this, or fails."""
GIVE_UP_S = 3.0

CASES = {
    "autoscaled": (2, "autoscale: {min: 2, max: 10, target: {cpu: 50%}}"),
    "fixed_few": (2, ""),
    "fixed_many": (10, ""),
}
"""The replicas at the start, and the service's line about autoscaling."""

COMPOSE = Template("""
services:
  web:
    command:
      - python3
      - -c
      - |
        import os, socketserver, threading, time

        turn = threading.Lock()

        class Work(socketserver.StreamRequestHandler):
            def handle(self):
                if self.rfile.readline() and turn.acquire(timeout=1):
                    until = time.thread_time() + 0.004
                    while time.thread_time() < until:
                        pass
                    time.sleep(0.046)
                    turn.release()
                    self.wfile.write(os.environ["MESHSWARM_SLOT"].encode())

        socketserver.ThreadingTCPServer.request_queue_size = 128
        socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Work).serve_forever()
    ports: ["$port:8080"]
    stop_grace_period: 1s
    x-meshswarm:
      runtime: process
      port_variables: {PORT: 8080}
      probes:
        startup: {tcp: {port: 8080}, interval: 200ms, failure_threshold: 300}
      $autoscale
    deploy:
      replicas: $replicas
      resources:
        reservations: {cpus: "0.1"}
""")


@frozen
class Result:
    """One request. `sent_s` counts from the jump of the load; `slot` is empty if it failed."""

    sent_s: float
    took_s: float
    slot: str

    @property
    def is_slow(self) -> bool:
        """Return whether the request failed or took too long."""
        return not self.slot or self.took_s > SLOW_S


async def request(port: int, jump_s: float, sent_s: float) -> Result:
    """Send one request. Its duration counts from the time at which it was due."""
    try:
        async with asyncio.timeout(GIVE_UP_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                writer.write(b"work\n")
                slot = (await reader.read(16)).decode()
            finally:
                writer.close()
    except OSError:  # a timeout too
        slot = ""
    return Result(sent_s, time.monotonic() - jump_s - sent_s, slot)


async def load(port: int, high_s: float) -> list[Result]:
    """Send the low load, then the high load, and return the results in the order of sending."""
    low = [number / LOW_PER_S - LOW_S for number in range(int(LOW_S * LOW_PER_S))]
    high = [number / HIGH_PER_S for number in range(int(high_s * HIGH_PER_S))]
    jump_s, sent = time.monotonic() + LOW_S, []
    async with asyncio.TaskGroup() as group:
        for due_s in low + high:
            await asyncio.sleep(jump_s + due_s - time.monotonic())
            sent.append(group.create_task(request(port, jump_s, due_s)))
    return [task.result() for task in sent]


def slow_percent(results: list[Result]) -> float:
    """Return the share of slow requests."""
    return round(100 * statistics.fmean(result.is_slow for result in results), 1)


def figures(results: list[Result], high_s: float) -> dict[str, object]:
    """Return the figures of one case. All instants count from the jump."""
    before = [result for result in results if result.sent_s < 0]
    after = [result for result in results if result.sent_s >= 0]
    old = {result.slot for result in before} | {""}
    first_answers: dict[str, float] = {}
    for result in after:
        if result.slot not in old:
            first_answers.setdefault(result.slot, round(result.sent_s + result.took_s, 1))
    end = [result for result in after if result.sent_s >= high_s * 0.75]
    return {
        "replicas_before": len(old) - 1,
        "replicas_after": len({result.slot for result in end} - {""}),
        "new_replicas_serve_s": sorted(first_answers.values()),
        "last_slow_s": max(
            (round(result.sent_s, 1) for result in after if result.is_slow), default=None
        ),
        "slow_before_percent": slow_percent(before),
        "slow_after_percent": slow_percent(after),
        "slow_last_quarter_percent": slow_percent(end),
        "failed": sum(not result.slot for result in results),
        "requests": len(results),
    }


def measure(lab: Lab, case: str, high_s: float) -> dict[str, object]:
    """Deploy the case's service, load it, and remove it."""
    replicas, autoscale = CASES[case]
    port, file = free_port(), lab.directory / "compose.yml"
    file.write_text(COMPOSE.substitute(port=port, replicas=replicas, autoscale=autoscale))
    lab.run("deploy", str(file), "--name", case)
    say(f"{case}: {LOW_S:g} s of low load, then {high_s:g} s of high load")
    found = figures(asyncio.run(load(port, high_s)), high_s)
    lab.run("stack", "rm", case)
    return found | {"load_average": round(os.getloadavg()[0], 2)}


def main() -> None:
    """Measure each case on one cluster and print its figures."""
    parser = argparse.ArgumentParser(prog="bench autoscale", description=__doc__)
    parser.add_argument("--seconds", type=float, default=35.0, help="how long the high load lasts")
    parser.add_argument("--only", choices=sorted(CASES))
    wanted = parser.parse_args()
    with cluster() as lab:
        for case in [wanted.only] if wanted.only else list(CASES):
            emit("autoscale", case, **measure(lab, case, wanted.seconds))


if __name__ == "__main__":
    main()
