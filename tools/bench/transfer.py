"""Images and volumes over the mesh, on three hosts of the rig and a client. Takes root.

    python3 tools/run.py bench transfer [--megabytes 500] [--volume-megabytes 1000] [--runs 3]

whole    an image of ten layers, by turns: `docker save | docker load` to one host, and the command
         `image push` to three nodes. `tee` feeds one save to three loads: the engines' own work.
         `single` pushes to one node, which then shares the machine's cores with no other one
change   1 MB on top of these layers, in each way. `receiving` leaves out the client's start and
         its `docker save`: it lasts from the image's row until all three nodes have the image
volume   `volume move` beside a plain copy
calm     new terms, nodes that were suspected, and the longest delay of a manager's event loop,
         behind which its heartbeats wait
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict

from meshswarm.cli.contexts.connection import connect
from meshswarm.store.view import Table
from tests.support.dev import eventually
from tests.support.images import put, tar_of
from tests.support.shop_hosts import Shop, view
from tools.bench import _volume_move
from tools.bench.lab import emit
from tools.rig.engine import Engine
from tools.rig.fleet import CLIENTS, Fleet, fleet

LAYERS = 10
WAYS = ("pipe", "tee", "push", "single")


def piped(source: Engine, targets: list[Engine], name: str) -> float:
    """Return the seconds that one `docker save` into a `docker load` on each target takes."""
    began = time.perf_counter()
    first, *others = (f"docker -H {target.url} load" for target in targets)
    tees = "".join(f"tee >({load} >&2) | " for load in others)
    line = f"docker -H {source.url} save {name} | {tees}{first}"
    subprocess.run(["bash", "-o", "pipefail", "-c", line], check=True, capture_output=True)
    return time.perf_counter() - began


async def pushed(hosts: Fleet, source: Engine, name: str, *options: str) -> tuple[float, float]:
    """Return the seconds that `image push` takes: in all, and on the receiving side."""
    variables = {"DOCKER_HOST": source.url, "MESHSWARM_CONTEXT": str(hosts.context)}
    command = [sys.executable, "-m", "meshswarm", "image", "push", name, *options]
    async with connect(hosts.context) as client, asyncio.timeout(1_800):
        known, began = set((await client.read(Table.IMAGES)).images), time.perf_counter()
        process = await asyncio.create_subprocess_exec(
            *command, env=os.environ | variables, stdout=subprocess.DEVNULL
        )
        times = []
        async for state in client.watch(Table.IMAGES):
            if new := set(state.images) - known:
                times.append(time.perf_counter())
                if state.images[new.pop()].names:
                    break
        if await process.wait():
            raise RuntimeError(f"cannot push {name}")
        return time.perf_counter() - began, times[-1] - times[0]


def images(shop: Shop, source: Engine, megabytes: int, runs: int) -> None:
    """Measure the ways by turns, each with layers that no receiver has seen."""
    hosts, lasted = shop.hosts, defaultdict[tuple[str, str], list[float]](list)
    for run in range(runs):
        for way in WAYS[run % len(WAYS) :] + WAYS[: run % len(WAYS)]:
            targets = [hosts.engines[host] for host in {"pipe": "a", "tee": "abc"}.get(way, "")]
            sizes = [megabytes * 10**6 // LAYERS] * LAYERS + [10**6]
            layers = [tar_of({f"file{at}": os.urandom(size)}) for at, size in enumerate(sizes)]
            for case, some in (("whole", layers[:-1]), ("change", layers)):
                put(source.url, f"{case}:latest", some)
                os.sync()
                if targets:
                    lasted[case, way].append(piped(source, targets, case))
                elif way == "single":
                    total_s, _ = asyncio.run(pushed(hosts, source, case, "--node", "a"))
                    lasted[case, way].append(total_s)
                else:
                    total_s, receiving_s = asyncio.run(pushed(hosts, source, case))
                    lasted[case, way].append(total_s)
                    lasted[case, "receiving"].append(receiving_s)
            for engine in (source, *targets):
                engine.docker("rmi", "whole", "change")
    for case, compared in (("whole", "push"), ("change", "receiving")):
        medians = {way: statistics.median(lasted[case, way]) for way in (*WAYS, "receiving")}
        figures = {f"{way}_s": round(seconds, 2) for way, seconds in medians.items()}
        ratio = round(medians[compared] / medians["pipe"], 2)
        emit("transfer", case, megabytes=megabytes, **figures, ratio=ratio, runs=runs)


async def loop_lag_ms(hosts: Fleet) -> float:
    """Return the longest delay of a manager's event loop."""
    async with connect(hosts.context) as client:
        answers = await client.statuses()
    return max(answer.status.metrics.loop_lag_max_ms for answer in answers if answer.status)


def main() -> None:
    """Raise the hosts and measure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--volume-megabytes", type=int, default=1_000, help="0 moves no volume")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    with fleet("a", "b", "c") as hosts:
        shop, source = Shop(hosts), Engine(hosts.rig, CLIENTS, live_restore=False)
        source.boot()
        eventually(lambda: shop.dev.try_("node", "ls").stdout.count("ready") == 3)
        before, lag_before_ms = view(hosts), asyncio.run(loop_lag_ms(hosts))
        images(shop, source, options.megabytes, options.runs)
        if size := options.volume_megabytes:
            emit("transfer", "volume", **_volume_move.measure(hosts, size, options.runs))
        after = view(hosts)
        emit(
            "transfer",
            "calm",
            elections=after.term - before.term,
            suspected=sum(
                after.nodes[key].since_ms != node.since_ms for key, node in before.nodes.items()
            ),
            loop_lag_max_before_ms=round(lag_before_ms),
            loop_lag_max_ms=round(asyncio.run(loop_lag_ms(hosts))),
        )


if __name__ == "__main__":
    main()
