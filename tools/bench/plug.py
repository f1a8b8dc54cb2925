"""Measure what a standby gives and costs, with PostgreSQL on three hosts of the rig. Takes root.

    python3 tools/run.py bench plug [--runs 5] [--only power_cut move pgbench idle peers]

`power_cut`  the time until the next confirmed write, and the pause when the standby's host is cut
`move`       the longest pause between two writes during `volume move`, with little and much data
`pgbench`    transactions a second beside a plain volume, by turns
`idle`       the processor time of each host's processes with 50 idle tasks, each with a volume
`peers`      pgbench and a power cut for `standby: true`, `standby: postgres` and Patroni
"""

import argparse
import itertools
import os
import random
import re
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from meshswarm.model.volume_group import CopyState
from tests.support import forked
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.shop_hosts import view
from tools.bench._plug_peers import peers
from tools.bench.lab import emit, say, spread
from tools.rig import postgres
from tools.rig.database import (
    COMPOSE,
    NAMES,
    VOLUME,
    Database,
    database_hosts,
    more_writes,
    next_server,
)
from tools.rig.engine import engine_obstacle

MUCH_SCALE = 25
"""pgbench's scale for about 330 MB of tables."""

PGBENCH_SCALE, PGBENCH_CLIENTS, PGBENCH_S = 10, 4, 10
PLAIN_PORT = 5433
IDLE_VOLUMES, IDLE_S = 50, 30

PLAIN = """
services:
  db:
    image: {image}
    ports: ["{port}:5432"]
    volumes: ["data:{data}"]
    deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}
volumes:
  data:
"""

IDLE = """
services:
  idle:
    image: {image}
    command: sleep 100000
    stop_signal: SIGKILL
    volumes: ["data:/data"]
    deploy: {{replicas: {count}, update_config: {{parallelism: 0}}}}
    x-meshswarm: {{volumes: {{standby: {standby}}}}}
volumes:
  data: {{name: "idle-{standby}-{{{{.Task.Slot}}}}"}}
"""


def report(case: str, **figures: object) -> None:
    """Print a result with the machine's load in the last minute."""
    emit("plug", case, **figures, load=round(os.getloadavg()[0], 1))


def power_cut(runs: int) -> None:
    """Cut the primary's and the standby's power, while another host leads or while it does."""
    results = defaultdict[tuple[str, bool], list[float]](list)
    with database_hosts() as db:
        db.deploy()
        for _, role, leads in itertools.product(range(runs), ("primary", "standby"), (False, True)):
            results[role, leads].append(_cut(db, role, leads=leads))
            say(f"{role}, leads={leads}: no write for {results[role, leads][-1]} s")
            db.power_on()
    for (role, leads), pauses in results.items():
        report(f"power_cut_{role}", leads=leads, **spread(pauses, "s"))


def _cut(db: Database, role: str, *, leads: bool) -> float:
    """Cut the host in this role, and return the longest time without a confirmed write."""
    primary, standby, third = db.protected()
    host = primary if role == "primary" else standby
    db.elect(host if leads else third)
    with db.writer(third).writing() as writer:
        more_writes(writer)
        time.sleep(random.uniform(2, 3))  # any moment between two heartbeats
        db.cut_power(host)
        more_writes(writer, 100)
    if not {write.number for write in writer.confirmed} <= db.rows():
        raise RuntimeError("a power cut has lost confirmed writes")
    times_s = [write.confirmed_s for write in writer.confirmed]
    return round(max(later - earlier for earlier, later in itertools.pairwise(times_s)), 2)


def move(runs: int) -> None:
    """Move the database to its standby while a client writes."""
    for standby in ("true", "postgres"):
        _moves(standby, runs)


def _moves(standby: str, runs: int) -> None:
    with database_hosts() as db:
        db.deploy(COMPOSE.replace("standby: true", f"standby: {standby}"))
        for scale in (0, MUCH_SCALE):
            address = db.hosts.rig.address(db.protected()[0])
            if scale:
                _pgbench(address, postgres.PORT, "--initialize", "-I", "dtg", f"--scale={scale}")
                postgres.query(address, "checkpoint")
            size = postgres.query(address, "select pg_database_size('postgres') >> 20")
            pauses = [_pause_s(db) for _ in range(runs)]
            report("move_pause", standby=standby, data_mib=int(str(size)), **spread(pauses, "s"))


def _pause_s(db: Database) -> float:
    _, standby, third = db.protected()
    with db.writer(third).writing() as writer:
        old = more_writes(writer)
        db.copied(old)
        db.cli.run("volume", "move", VOLUME, "--to", standby, timeout_s=300)
        new = next_server(writer, old)
    if not {write.number for write in writer.confirmed} <= db.rows():
        raise RuntimeError("a planned move has lost writes")
    return new.confirmed_s - writer.confirmed[writer.confirmed.index(new) - 1].confirmed_s


def pgbench(runs: int) -> None:
    """Compare a mirrored volume with a plain one on the same host."""
    with database_hosts() as db:
        _compare(db, runs)


def _compare(db: Database, runs: int) -> None:
    db.deploy()
    host, writer = db.protected()[0], db.writer(*NAMES)
    address = db.hosts.rig.address(host)
    names = {"image": postgres.IMAGE, "port": PLAIN_PORT, "data": postgres.DATA}
    db.cli.deploy(PLAIN.format(host=host, **names), name="plain")
    eventually(lambda: postgres.query(address, "select", PLAIN_PORT) is not None)
    rates: dict[int, list[float]] = {PLAIN_PORT: [], postgres.PORT: []}
    for port in rates:
        _pgbench(address, port, "--initialize", f"--scale={PGBENCH_SCALE}")
    for _, port in itertools.product(range(runs), rates):
        with writer.writing():
            db.copied(more_writes(writer, 1))  # the turn before leaves no work behind
        said = _pgbench(address, port, f"--client={PGBENCH_CLIENTS}", f"--time={PGBENCH_S}")
        rates[port].append(float(re.findall(r"tps = ([0-9.]+)", said)[0]))
    plain, standby = rates.values()
    ratios = [round(rate / other, 2) for rate, other in zip(standby, plain, strict=True)]
    report(
        "pgbench",
        plain_tps=round(statistics.median(plain)),
        standby_tps=round(statistics.median(standby)),
        ratio=statistics.median(ratios),
        ratios=ratios,
    )


def _pgbench(address: str, port: int, *arguments: str) -> str:
    return _run(*postgres.client("pgbench", address, *arguments, port=port))


def _run(*command: str) -> str:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def idle(runs: int) -> None:
    """Measure idle tasks with plain volumes, and then with a standby for each volume."""
    with database_hosts() as db:
        plain, standby = (
            _idle_percent(db, runs, standby=has_standby) for has_standby in (False, True)
        )
    more = {host: round(standby[host] - plain[host], 1) for host in NAMES}
    report("idle", volumes=IDLE_VOLUMES, plain=plain, standby=standby, more_cpu_percent=more)


def _idle_percent(db: Database, runs: int, *, standby: bool) -> dict[str, float]:
    """Return the share of a core that each host uses. The kernel's own threads are left out."""

    def is_settled() -> bool:
        copies = [
            standby for row in view(db.hosts).volume_sets.values() for standby in row.standbys
        ]
        whole = sum(copy.state is CopyState.WHOLE for copy in copies)
        return whole == IDLE_VOLUMES * standby and len(db.cli.tasks("t_idle")) == IDLE_VOLUMES

    text = IDLE.format(image=IMAGE, count=IDLE_VOLUMES, standby=str(standby).lower())
    db.cli.deploy(text, "--detach")
    eventually(is_settled)
    time.sleep(IDLE_S / 2)
    used: dict[str, list[float]] = {host: [] for host in NAMES}
    for _ in range(runs):
        before = {host: _cpu_s(db, host) for host in NAMES}
        time.sleep(IDLE_S)
        for host in NAMES:
            used[host].append(100 * (_cpu_s(db, host) - before[host]) / IDLE_S)
    db.cli.run("stack", "rm", "t")
    eventually(lambda: not db.hosts.running("t_idle"))
    return {host: round(statistics.median(values), 1) for host, values in used.items()}


def _cpu_s(db: Database, host: str) -> float:
    """Return the processor time of the node, its watchdog, the engine, and their ended children."""
    ticks = 0
    for pid in db.hosts.rig.pids(host):
        with suppress(OSError):  # it has ended, and counts for its parent
            fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def main() -> None:
    """Run the cases, and print their figures."""
    cases = {part.__name__: part for part in (power_cut, move, pgbench, idle, peers)}
    parser = argparse.ArgumentParser(
        prog="bench plug", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=cases, default=list(cases))
    wanted = parser.parse_args()
    if obstacle := engine_obstacle() or postgres.install():
        sys.exit(f"error: {obstacle}")
    forked.start_server()
    for name in wanted.only:
        cases[name](wanted.runs)


if __name__ == "__main__":
    main()
