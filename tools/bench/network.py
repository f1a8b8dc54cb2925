"""Published ports beside Docker's own, on two hosts of the rig. Takes root, nginx and wrk.

    python3 tools/run.py bench network [--runs 21] [--seconds 1]

port      requests a second to one nginx, by turns: through Docker's published port, through ours on
          the task's node, and through ours on the other node. With kept and with new connections
change    from sending a command until the other node's kernel has the service's new endpoints
rollout   requests that fail in a rolling update, at 50 new connections a second
"""

import argparse
import asyncio
import re
import shutil
import statistics
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from meshswarm.agent.network.programs import Nftables
from meshswarm.cli.contexts.connection import connect
from meshswarm.network.rules import TABLE
from meshswarm.store.commands import ScaleService
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.shop_hosts import Shop
from tools.bench.lab import PATIENCE_S, all_run, emit, seen, spread
from tools.rig.fleet import CLIENTS, fleet
from tools.rig.traffic import host_programs, load, service

DOCKERS, OURS, WEB = 8000, 8001, 8002

NGINX = """
daemon off; master_process off; user root root; pid /tmp/pid; events {}
http { access_log off; keepalive_requests 1000000; server { listen 80; return 200 hello; } }
"""


def nginx(folder: Path) -> dict[str, Any]:
    """Return a service on host `a` that is published in both ways."""
    (folder / "nginx.conf").write_text(NGINX)
    return {
        "image": IMAGE,
        "command": ["nginx", "-e", "stderr", "-c", "/nginx.conf"],
        "volumes": [
            *host_programs(),
            f"{folder}/nginx.conf:/nginx.conf",
            "/etc/group:/etc/group:ro",
        ],
        "sysctls": {"net.ipv4.tcp_max_tw_buckets": 0},
        "tmpfs": ["/var/lib/nginx"],
        "ports": [{"published": DOCKERS, "target": 80, "mode": "host"}, f"{OURS}:80"],
        "deploy": {"placement": {"constraints": ["node.hostname == a"]}},
    }


def rate(url: str, seconds: int, *options: str) -> float:
    """Return the requests a second over 16 connections."""
    command = ["wrk", "-t1", "-c16", f"-d{seconds}s", *options, url]
    said = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    found = re.search(r"Requests/sec:\s+([\d.]+)", said)
    if found is None or "Non-2xx" in said:
        raise RuntimeError(said)
    return float(found[1])


def ports(shop: Shop, runs: int, seconds: int) -> None:
    """Measure the three ways by turns, each run beginning with another one."""
    ways = [("docker", "a", DOCKERS), ("same_node", "a", OURS), ("other_node", "b", OURS)]
    # Neither side keeps closed connections: those of one run would slow down the next.
    shop.rig.run(CLIENTS, "sh", "-c", "echo 0 > /proc/sys/net/ipv4/tcp_max_tw_buckets")
    for case, options in (("kept", ()), ("new", ("-H", "Connection: close"))):
        rates: dict[str, list[float]] = {name: [] for name, _, _ in ways}
        for run in range(runs):
            for name, host, port in ways[run % 3 :] + ways[: run % 3]:
                for each in shop.hosts.names:  # or the tables fill with closed connections
                    shop.rig.run(each, "conntrack", "-F")
                rates[name].append(
                    rate(f"http://{shop.rig.address(host)}:{port}", seconds, *options)
                )
        for name, own in rates.items():
            ratio = statistics.median(x / y for x, y in zip(own, rates["docker"], strict=True))
            emit("network", f"port_{case}_{name}", **spread(own, "per_s"), ratio=round(ratio, 2))


async def changes(shop: Shop, runs: int) -> None:
    """Scale `web` from three tasks to two, and look at the rules of host `b` until they say so."""
    with shop.rig.entered("b"):
        nftables = Nftables()

    async def has_targets(count: int) -> None:
        async with asyncio.timeout(PATIENCE_S):
            while True:
                with suppress(OSError):  # the table was replaced while it was listed
                    if f"mod {count} " in nftables.run(f"list table {TABLE}"):
                        return
                await asyncio.sleep(0.002)

    lasted_ms = []
    with closing(nftables):
        async with connect(shop.hosts.context) as client:
            web = (await client.read()).find_service("shop_web").id
            for _ in range(runs):
                await has_targets(3)
                began = time.perf_counter()
                await client.propose(ScaleService(service_id=web, replicas=2))
                await has_targets(2)
                lasted_ms.append(1_000 * (time.perf_counter() - began))
                await client.propose(ScaleService(service_id=web, replicas=3))
                await seen(client, lambda view: all_run(view, "shop_web"))
    emit("network", "change", **spread(lasted_ms, "ms"))


def rollout(shop: Shop) -> None:
    """Update `web` three times under load. Its tasks die at once on SIGTERM."""
    quick = [shop.request(host, WEB) for host in "ab"]
    slow = [shop.request(host, WEB, "who 3") for host in "ab"]
    with load(quick) as new, load(slow, per_s=4) as held:
        for version in "234":
            shop.run("service", "update", "shop_web", "--env-add", f"VERSION={version}")
    for case, traffic in (("rollout_new", new), ("rollout_held", held)):
        emit("network", case, answered=len(traffic.answers), lost=len(traffic.failures))


def main() -> None:
    """Raise the hosts and measure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=21)
    parser.add_argument("--seconds", type=int, default=1)
    options = parser.parse_args()
    if not all(map(shutil.which, ("nginx", "wrk", "conntrack"))):
        sys.exit("error: programs are missing\nhint: apt-get install nginx wrk conntrack")
    with fleet("a", "b") as hosts:
        shop = Shop(hosts)
        eventually(lambda: shop.dev.try_("node", "ls").stdout.count("ready") == 2)
        web = service(on="== a", replicas=3, ports=[f"{WEB}:80"])
        shop.deploy({"nginx": nginx(hosts.folder), "web": web})
        ports(shop, options.runs, options.seconds)
        asyncio.run(changes(shop, options.runs))
        rollout(shop)


if __name__ == "__main__":
    main()
