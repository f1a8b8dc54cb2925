"""The case `peers` of `bench plug`: four ways to run one PostgreSQL, on the same three hosts."""

import itertools
import os
import random
import re
import statistics
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack
from functools import partial

from meshswarm.model.volume_group import CopyState
from tests.support.dev import eventually
from tests.support.shop_hosts import view
from tools.bench.lab import emit, say, spread
from tools.rig import patroni, postgres
from tools.rig.database import COMPOSE, NAMES, Database, database_hosts, more_writes
from tools.rig.delay import delayed
from tools.rig.postgres import Writer

PORTS = {"plain": 5433, "mirror": 5434, "postgres": 5435, "patroni": patroni.PORT}
STANDBYS = {"plain": "false", "mirror": "true", "postgres": "postgres"}

SCALE, CLIENTS, SECONDS = 10, 4, 8


def peers(runs: int) -> None:
    """Run pgbench on each by turns. Then cut the power of the host that has all primaries."""
    patroni.installed()
    with database_hosts() as db:
        peer = patroni.Patroni(db.hosts.rig, NAMES)
        peer.start(NAMES)
        for name, standby in STANDBYS.items():
            text = COMPOSE.replace("standby: true", f"standby: {standby}")
            db.cli.deploy(text.replace(f'"{postgres.PORT}:', f'"{PORTS[name]}:'), name=name)
        host = _gathered(db, peer)
        db.cli.try_("volume", "move", "plain_data", "--to", host)  # unless it is there
        address = db.hosts.rig.address(host)
        postgres.query(address, postgres.WRITES, patroni.PORT)
        for port in PORTS.values():
            eventually(partial(_answers, address, port))
            _pgbench(address, port, "--initialize", f"--scale={SCALE}")
        for delay_ms in (0, 1):
            _rates(db, peer, delay_ms, runs)
        _cuts(db, peer, runs)


def _answers(address: str, port: int) -> bool:
    return postgres.query(address, "select", port) is not None


def _gathered(db: Database, peer: patroni.Patroni) -> str:
    """Move the groups to Patroni's primary, wait until all are protected, and return that host."""

    def are_whole() -> bool:
        rows = view(db.hosts).volume_sets.values()
        return all([CopyState.WHOLE] == [standby.state for standby in row.standbys] for row in rows)

    eventually(lambda: peer.primary() is not None)
    host = str(peer.primary())
    for name in ("mirror", "postgres"):
        db.cli.run("volume", "move", f"{name}_data", "--to", host, timeout_s=300)
    eventually(are_whole)
    return host


def _pgbench(address: str, port: int, *arguments: str) -> str:
    command = postgres.client("pgbench", address, *arguments, port=port)
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def _rates(db: Database, peer: patroni.Patroni, delay_ms: int, runs: int) -> None:
    host, rates = _gathered(db, peer), defaultdict[str, list[float]](list)
    with ExitStack() as cables:
        for other in {*NAMES} - {host} if delay_ms else ():
            cables.enter_context(delayed(db.hosts.rig, other, delay_ms / 1_000))
        for _, name in itertools.product(range(runs), PORTS):
            time.sleep(SECONDS / 2)  # the turn before leaves no work behind
            options = (f"--client={CLIENTS}", f"--time={SECONDS}")
            said = _pgbench(db.hosts.rig.address(host), PORTS[name], *options)
            rates[name].append(float(re.findall(r"tps = ([0-9.]+)", said)[0]))
    for name, own in rates.items():
        ratios = [round(rate / plain, 2) for rate, plain in zip(own, rates["plain"], strict=True)]
        figures = {"tps": round(statistics.median(own)), "ratio": statistics.median(ratios)}
        load = round(os.getloadavg()[0], 1)
        emit("plug", f"pgbench_{name}", delay_ms=delay_ms, **figures, ratios=ratios, load=load)


def _cuts(db: Database, peer: patroni.Patroni, runs: int) -> None:
    pauses, lost = defaultdict[str, list[float]](list), defaultdict[str, list[int]](list)
    for _ in range(runs):
        host = _gathered(db, peer)
        (candidate,), rig = {*NAMES[:2]} - {host}, db.hosts.rig
        db.elect(NAMES[2])
        addresses = {name: [candidate] for name in ("mirror", "postgres")} | {
            "patroni": [host, candidate]
        }
        with ExitStack() as stack:
            writers = {
                name: stack.enter_context(
                    Writer([*map(rig.address, x)], port=PORTS[name]).writing()
                )
                for name, x in addresses.items()
            }
            time.sleep(random.uniform(5, 15))  # any moment of each one's rounds
            old = {name: more_writes(writer, 1) for name, writer in writers.items()}
            cut_s = db.cut_power(host)
            rig.kill_all(host)
            for name, writer in writers.items():
                eventually(lambda: writer.confirmed[-1].server != old[name].server)  # noqa: B023
                new = next(write for write in writer.confirmed if write.server != old[name].server)
                pauses[name].append(round(new.confirmed_s - cut_s, 1))
        for name, writer in writers.items():
            rows = str(postgres.query(rig.address(candidate), "table writes", PORTS[name])).split()
            lost[name].append(len({write.number for write in writer.confirmed} - {*map(int, rows)}))
        say(f"next write: {dict(pauses)}, rows lost: {dict(lost)}")
        db.power_on()
        peer.start([host])
    for name, values in pauses.items():
        emit("plug", f"power_cut_{name}", **spread(values, "s"), rows_lost=lost[name])
