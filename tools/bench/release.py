"""Time a release by turns with `docker stack deploy`, on the same three hosts and engines.

    python3 tools/run.py bench release [--runs 5] [--only CASE ...]     takes root and dockerd
    python3 tools/run.py bench release --short                          one run of two cases

Both deploy the same file with their own command line: three services of three replicas, each a web
server with a health check. A release changes the version with which the servers answer.

changed      a release with the default `update_config`
start_first  a release with `order: start-first`
eager        the same with `start_interval: 250ms`; only meshswarm, since Docker 20.10 ignores it
served       `start_first` with published ports and a client; only meshswarm, which needs no IPVS
unchanged    the same file again
detached     the same file again, without a wait: the default of `docker stack deploy`

Each figure is a line with the medians and their ratio. It counts from the start of the command:

only_new     until the last container of the old version has ended, as its engine reports it
returns      until the command returns; Docker's gets `--detach=false`, except in `detached`
most_on_host the most replicas of one service on one host afterwards; 1 is an even spread
failed       the requests that failed, of 50 a second

Only in `served` do requests pass a load balancer, since Swarm's needs IPVS, which not every kernel
has. Each container is asked for its version after the release. The image is on all hosts, and
neither side asks a registry. `--timeline` prints what the engines did for the service `web`.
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
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from operator import itemgetter
from typing import Any

from docker.errors import NotFound

import meshswarm
from meshswarm.cli.contexts.connection import connect
from tests.support.docker_engine import IMAGE
from tools.bench.lab import command, emit, say
from tools.bench.swarm import NAMES, PATIENCE_S, Ours, Swarm
from tools.rig.engine import Engine, engine_obstacle
from tools.rig.fleet import Fleet, fleet
from tools.rig.traffic import load

SERVICES = ("api", "web", "worker")
REPLICAS = 3
CASES = ("changed", "start_first", "unchanged", "detached", "eager", "served")
ONLY_OURS = ("eager", "served")
SHORT_CASES = ("changed", "unchanged")
SIDES = ("swarm", "meshswarm")
LABEL, SERVICE_LABEL = "bench.side", "bench.service"
FIRST_PORT = 18_080
STEPS = ["create", "start", "health_status", "kill", "die"]
"""The engine's events in a timeline."""

ASK = ["wget", "-qO-", "http://127.0.0.1:8080/"]
SERVE = "echo $$VERSION > /tmp/index.html; trap exit TERM; httpd -f -p 8080 -h /tmp & wait"
"""The shell ends at SIGTERM. As the first process, the server would ignore that signal."""

Times = dict[str, dict[str, list[float]]]
"""The values of each run, by figure and side."""


def compose_file(side: str, version: int, order: str | None, variant: str) -> str:
    """Return the app's file. The sides differ only in the label that finds their containers."""
    is_served = variant == "served"
    check = {"test": ["CMD", *ASK], "interval": "2s", "timeout": "10s", "retries": 5}
    eager = {"start_period": "1m", "start_interval": "250ms"} if variant == "eager" else {}
    service = {
        "image": IMAGE,
        "command": ["sh", "-c", SERVE],
        "environment": {"VERSION": str(version)},
        "healthcheck": check | eager,
        "deploy": {
            "replicas": REPLICAS,
            "endpoint_mode": "vip" if is_served else "dnsrr",
            **({"update_config": {"order": order}} if order else {}),
        },
    }
    services = {
        name: service
        | {"labels": {LABEL: side, SERVICE_LABEL: name}}
        | ({"ports": [f"{port}:8080"]} if is_served else {})
        for port, name in enumerate(SERVICES, FIRST_PORT)
    }
    return json.dumps({"services": services})


class Side:
    """One orchestrator with its copy of the app."""

    def __init__(self, hosts: Fleet, name: str, *, tells_timeline: bool = False) -> None:
        self.hosts = hosts
        self.name = name
        self._tells_timeline = tells_timeline
        self._variant = ""
        self._file = hosts.folder / f"{name}.yml"
        self._version = 0

    def install(self) -> None:
        """Deploy the first version."""
        self._write_next(None)
        self._deploy()
        self._check()

    def run(self, case: str) -> dict[str, float]:
        """Return the figures of one run of the case."""
        if (variant := case if case in ONLY_OURS else "") != self._variant:
            self._variant = variant
            self.install()
        if case == "served":
            return self._served_release()
        if case in ("changed", "start_first", "eager"):
            return self._release(None if case == "changed" else "start-first")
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
            began, began_at = time.perf_counter(), time.time_ns() / 1e9
            self._deploy()
            returned = time.perf_counter()
            ended = max(end.result() for end in ends)
        self._check()
        if self._tells_timeline:
            self._tell_timeline(began_at)
        most = max(len(self._of(name, host)) for name in SERVICES for host in NAMES)
        return {"only_new": ended - began, "returns": returned - began, "most_on_host": most}

    def _served_release(self) -> dict[str, float]:
        ports = range(FIRST_PORT, FIRST_PORT + len(SERVICES))
        addresses = [self.hosts.rig.address(host) for host in NAMES]
        with load([partial(get, address, port) for address in addresses for port in ports]) as seen:
            figures = self._release("start-first")
        return figures | {"failed": len(seen.failures), "answered": len(seen.answers)}

    def _labels(self, service: str) -> list[str]:
        return [f"{LABEL}={self.name}", f"{SERVICE_LABEL}={service}"]

    def _of(self, service: str, host: str) -> list[dict[str, str]]:
        """Return the service's running containers on one host."""
        with self.hosts.engines[host].api() as api:
            return list(api.containers(quiet=True, filters={"label": self._labels(service)}))

    def _tell_timeline(self, began_at: float) -> None:
        """Print the engines' events since the command began. An engine keeps the last 256."""
        filters: dict[str, Any] = {"label": self._labels("web"), "event": STEPS}
        since, until = int(began_at), time.time_ns() // 10**9 + 1
        events: list[dict[str, Any]] = []
        for engine in self.hosts.engines.values():
            with engine.api() as api:
                events += api.events(since, until, filters, decode=True)
        for event in sorted(events, key=itemgetter("timeNano")):
            name = event["Actor"]["Attributes"]["name"]
            say(f"{event['timeNano'] / 1e9 - began_at:6.2f} s  {name}  {event['Action']}")

    def _write_next(self, order: str | None) -> None:
        self._version += 1
        text = compose_file(self.name, self._version, order, self._variant)
        self._file.write_text(text)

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
            found |= {container["Id"]: engine for container in listed}
        return found

    def _check(self) -> None:
        """Raise unless all replicas run, and each answers with the present version."""
        answers = [
            version_of(engine, container) for container, engine in self._containers().items()
        ]
        if answers != [str(self._version)] * len(SERVICES) * REPLICAS:
            raise RuntimeError(f"{self.name} should serve version {self._version}, not {answers}")


def end_of(engine: Engine, container: str) -> float:
    """Wait until the container has ended, and return the time."""
    with engine.api() as api, suppress(NotFound):
        api.wait(container, timeout=int(PATIENCE_S))
    return time.perf_counter()


def get(address: str, port: int) -> dict[str, str]:
    """Return the answer of a published port. Raises `OSError` if there is none."""
    with closing(HTTPConnection(address, port, timeout=10)) as connection:
        try:
            connection.request("GET", "/")
            answer = connection.getresponse()
        except HTTPException as error:
            return {"error": repr(error)}
        return {"version" if answer.status == HTTPStatus.OK else "error": answer.read().decode()}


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


def compare(hosts: Fleet, cases: Sequence[str], runs: int, times: Times, timeline: bool) -> None:
    """Run each case `runs` times on both sides, which take turns to go first, and fill `times`."""
    asyncio.run(form(hosts))
    sides = [Side(hosts, name, tells_timeline=timeline) for name in SIDES]
    say("deploying the first version")
    with ThreadPoolExecutor() as pool:
        list(pool.map(Side.install, sides))
    for case in cases:
        for turn in range(runs):
            for side in sides[-1:] if case in ONLY_OURS else sides[:: -1 if turn % 2 else 1]:
                for figure, value in side.run(case).items():
                    times[f"{case}_{figure}"][side.name].append(value)
                    say(f"run {turn + 1}/{runs}: {case}, {side.name}, {figure}: {value:.2f}")


def show(figure: str, swarm: list[float], ours: list[float]) -> None:
    """Print the medians of a figure, their ratio, and all runs."""
    emit(
        "release",
        figure,
        swarm_s=round(statistics.median(swarm), 2),
        meshswarm_s=round(statistics.median(ours), 2),
        ratio=round(statistics.median(ours) / statistics.median(swarm), 2),
        swarm_all=rounded(swarm),
        meshswarm_all=rounded(ours),
    )


def rounded(values: Sequence[float]) -> list[float]:
    """Return the values with two decimals."""
    return [round(each, 2) for each in values]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="bench release", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--runs", type=int, help="default: 5, or 1 with --short")
    parser.add_argument("--only", choices=CASES, nargs="+")
    parser.add_argument("--short", action="store_true", help=f"only {' and '.join(SHORT_CASES)}")
    parser.add_argument("--timeline", action="store_true", help="print the engines' events")
    wanted = parser.parse_args()
    if reason := engine_obstacle():
        parser.error(reason)
    compileall.compile_dir(meshswarm.__path__[0], quiet=2)  # as an installation does
    cases = wanted.only or (SHORT_CASES if wanted.short else CASES)
    times: Times = defaultdict(lambda: defaultdict(list))
    try:
        with fleet(*NAMES) as hosts:
            compare(hosts, cases, wanted.runs or (1 if wanted.short else 5), times, wanted.timeline)
    finally:
        for figure, sides in times.items():
            if figure.startswith(ONLY_OURS) or figure.endswith("most_on_host"):
                emit("release", figure, **{f"{x}_all": rounded(sides[x]) for x in sides})
            elif len(sides) == len(SIDES):
                show(figure, *(sides[name] for name in SIDES))


if __name__ == "__main__":
    main()
