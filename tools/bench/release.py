"""Time a release by turns with `docker stack deploy`, on the same three hosts and engines.

    python3 tools/run.py bench release [--runs 5] [--only CASE ...]     takes root and dockerd
    python3 tools/run.py bench release --short                          one run of two cases

Both deploy the same file with their own command line: three services of three replicas, each a web
server with a health check. A release changes the version with which the servers answer.

changed      a release with the default `update_config`
start_first  a release with `order: start-first`
unchanged    the same file again
detached     the same file again, without a wait: the default of `docker stack deploy`

Each figure is a line with the medians and their ratio. It counts from the start of the command:

only_new     until the last container of the old version has ended, as its engine reports it
returns      until the command returns; Docker's gets `--detach=false`, except in `detached`

No request passes a load balancer, since Swarm's needs IPVS, which not every kernel has. Instead
each container is asked for its version after the release. The image is on all hosts, and neither
side asks a registry.
"""

import argparse
import asyncio
import compileall
import json
import os
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from docker.errors import NotFound

import meshswarm
from meshswarm.cli.contexts.connection import connect
from tests.support.docker_engine import IMAGE
from tools.bench.lab import command, emit, say
from tools.bench.swarm import NAMES, PATIENCE_S, Ours, Swarm
from tools.rig.engine import Engine, engine_obstacle
from tools.rig.fleet import Fleet, fleet

SERVICES = ("api", "web", "worker")
REPLICAS = 3
CASES = ("changed", "start_first", "unchanged", "detached")
SHORT_CASES = ("changed", "unchanged")
SIDES = ("swarm", "meshswarm")
LABEL = "bench.side"

ASK = ["wget", "-qO-", "http://127.0.0.1:8080/"]
SERVE = "echo $$VERSION > /tmp/index.html; trap exit TERM; httpd -f -p 8080 -h /tmp & wait"
"""The shell ends at SIGTERM. As the first process, the server would ignore that signal."""

Times = dict[str, dict[str, list[float]]]
"""The seconds of each run, by figure and side."""


def compose_file(side: str, version: int, order: str | None) -> str:
    """Return the app's file. The sides differ only in the label that finds their containers."""
    service = {
        "image": IMAGE,
        "command": ["sh", "-c", SERVE],
        "environment": {"VERSION": str(version)},
        "labels": {LABEL: side},
        "healthcheck": {"test": ["CMD", *ASK], "interval": "2s", "timeout": "10s", "retries": 5},
        "deploy": {
            "replicas": REPLICAS,
            "endpoint_mode": "dnsrr",
            **({"update_config": {"order": order}} if order else {}),
        },
    }
    return json.dumps({"services": dict.fromkeys(SERVICES, service)})


class Side:
    """One orchestrator with its copy of the app."""

    def __init__(self, hosts: Fleet, name: str) -> None:
        self.hosts = hosts
        self.name = name
        self._file = hosts.folder / f"{name}.yml"
        self._version = 0

    def install(self) -> None:
        """Deploy the first version."""
        self._write_next(None)
        self._deploy()
        self._check()

    def run(self, case: str) -> dict[str, float]:
        """Return the seconds of one run of the case, by figure."""
        if case in ("changed", "start_first"):
            return self._release("start-first" if case == "start_first" else None)
        before = self._containers()
        began = time.perf_counter()
        self._deploy(waits=case != "detached")
        took_s = time.perf_counter() - began
        if set(self._containers()) != set(before):
            raise RuntimeError(f"{self.name} replaced containers, although the file is unchanged")
        return {"returns": took_s}

    def _release(self, order: str | None) -> dict[str, float]:
        old = self._containers()
        self._write_next(order)
        with ThreadPoolExecutor(len(old)) as pool:
            ends = [pool.submit(end_of, engine, container) for container, engine in old.items()]
            began = time.perf_counter()
            self._deploy()
            returned = time.perf_counter()
            ended = max(end.result() for end in ends)
        self._check()
        return {"only_new": ended - began, "returns": returned - began}

    def _write_next(self, order: str | None) -> None:
        self._version += 1
        self._file.write_text(compose_file(self.name, self._version, order))

    def _deploy(self, *, waits: bool = True) -> None:
        file, common = str(self._file), ("--resolve-image", "never")
        if self.name == "swarm":
            docker = ("docker", "-H", self.hosts.engines[NAMES[0]].url, "stack", "deploy")
            line = [*docker, "-c", file, *common, f"--detach={str(not waits).lower()}", self.name]
        else:
            line = command("--context", str(self.hosts.context), "deploy", file, *common)
            line += ["-p", self.name, *([] if waits else ["--detach"])]
        environment = {**os.environ, "XDG_STATE_HOME": str(self.hosts.folder / "state")}
        done = subprocess.run(
            line, env=environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        if done.returncode != 0:
            raise RuntimeError(f"the deploy of {self.name} failed: {done.stderr.strip()}")

    def _containers(self) -> dict[str, Engine]:
        """Return the ids of the app's running containers, with their engines."""
        found: dict[str, Engine] = {}
        for engine in self.hosts.engines.values():
            with engine.api() as api:
                listed = api.containers(quiet=True, filters={"label": f"{LABEL}={self.name}"})
            found |= {one["Id"]: engine for one in listed}
        return found

    def _check(self) -> None:
        """Raise unless all replicas run, and each answers with the present version."""
        answers = [version_of(engine, one) for one, engine in self._containers().items()]
        if answers != [str(self._version)] * len(SERVICES) * REPLICAS:
            raise RuntimeError(f"{self.name} should serve version {self._version}, not {answers}")


def end_of(engine: Engine, container: str) -> float:
    """Wait until the container has ended, and return the time."""
    with engine.api() as api, suppress(NotFound):
        api.wait(container, timeout=int(PATIENCE_S))
    return time.perf_counter()


def version_of(engine: Engine, container: str) -> str:
    """Return the answer of the container's web server."""
    with engine.api() as api:
        answer = api.exec_start(api.exec_create(container, ASK)["Id"])
    return answer.decode().strip()


async def form(hosts: Fleet) -> None:
    """Make the engines a swarm, and wait until both clusters have all their nodes."""
    await Swarm(hosts).form()
    async with connect(hosts.context) as client:
        await Ours(hosts, client).is_whole()


def compare(hosts: Fleet, cases: Sequence[str], runs: int, times: Times) -> None:
    """Run each case `runs` times on both sides, which take turns to go first, and fill `times`."""
    asyncio.run(form(hosts))
    sides = [Side(hosts, name) for name in SIDES]
    say("deploying the first version")
    with ThreadPoolExecutor() as pool:
        list(pool.map(Side.install, sides))
    for turn in range(runs):
        for case in cases:
            for side in sides[:: -1 if turn % 2 else 1]:
                for figure, took_s in side.run(case).items():
                    times[f"{case}_{figure}"][side.name].append(took_s)
                    say(f"run {turn + 1}/{runs}: {case}, {side.name}, {figure}: {took_s:.2f} s")


def show(figure: str, swarm: list[float], ours: list[float]) -> None:
    """Print the medians of a figure, their ratio, and all runs."""
    emit(
        "release",
        figure,
        swarm_s=round(statistics.median(swarm), 2),
        meshswarm_s=round(statistics.median(ours), 2),
        ratio=round(statistics.median(ours) / statistics.median(swarm), 2),
        swarm_all=[round(each, 2) for each in swarm],
        meshswarm_all=[round(each, 2) for each in ours],
    )


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="bench release", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--runs", type=int, help="default: 5, or 1 with --short")
    parser.add_argument("--only", choices=CASES, nargs="+")
    parser.add_argument("--short", action="store_true", help=f"only {' and '.join(SHORT_CASES)}")
    wanted = parser.parse_args()
    if reason := engine_obstacle():
        parser.error(reason)
    compileall.compile_dir(meshswarm.__path__[0], quiet=2)  # as an installation does
    cases = wanted.only or (SHORT_CASES if wanted.short else CASES)
    times: Times = defaultdict(lambda: defaultdict(list))
    try:
        with fleet(*NAMES) as hosts:
            compare(hosts, cases, wanted.runs or (1 if wanted.short else 5), times)
    finally:
        for figure, sides in times.items():
            if len(sides) == len(SIDES):
                show(figure, *(sides[name] for name in SIDES))


if __name__ == "__main__":
    main()
