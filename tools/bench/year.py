"""How long `status` and `up` take on a cluster's first day, and after three years.

    python3 tools/run.py bench year [--days 1095] [--runs 11] [--keep-all]

status     `status`
up         `up -d` of a changed file, until its task runs
unchanged  `up -d` of the same file again

Two clusters of one node get the rows of `tests.support.years.Life`, after one day and after
`--days`. Each day has a release, a preview stack, a backup, a takeover and a node of a pool.
`--keep-all` forgets no backup. The servers in those rows do not exist, and stay ready for ten
minutes. Making three years takes some minutes.

Each line has the medians of the command's wall and processor time in both clusters, and their
ratios. The clusters take turns, so that other load hits both alike. A first run is not counted.
"""

import argparse
import asyncio
import os
import re
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from attrs import evolve

from meshswarm.cli.cluster.recover import stopped_manager
from meshswarm.cluster.journal.journal import JournalWrite
from meshswarm.cluster.members.recovery import written
from meshswarm.cluster.snapshots.files import write_snapshot
from meshswarm.ids import Index
from meshswarm.model.backup import PLAN, Keep
from meshswarm.model.node import NodeRole
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.raft.types import ConfState, HardState, SnapshotMeta
from meshswarm.store.log_times import rows_in
from meshswarm.store.topics.backups import PutBackupPlan
from meshswarm.store.topics.git import PauseSource
from meshswarm.store.topics.jobs import PauseJob
from meshswarm.store.view import Table, View, build_view
from meshswarm.store.view_encoding import encode_view, view_slices
from tests.support.years import DAY_MS, Life
from tools.bench.cli import ROOT, timed_ms
from tools.bench.lab import Lab, cluster, command, emit, say

COMPOSE = """
name: bench
services:
  web:
    x-meshswarm: {runtime: process}
    command: [sleep, "SECONDS"]
    deploy:
      placement: {constraints: [node.hostname == n1]}
      update_config: {monitor: 1ms}
"""

LEFT_OUT = (Table.SECRETS_KEYS, Table.ALERT_RECEIVERS, Table.NOTIFICATIONS, Table.NODE_POOLS)
"""The tables with which a real leader would call others. Neither command reads more than a row."""


def state_after(days: int, keep: Keep | None) -> View:
    """Return the state after a life that ends now, with its schedules turned off."""
    life = Life(start_ms=now_ms() - days * DAY_MS, keep=keep).live(days)
    life.do(PauseSource(name="repo"))
    life.do(PauseJob(job_id=life.view.job_ids["shop_mail"]))
    life.do(PutBackupPlan(plan=evolve(life.view.backup_plans[PLAN], schedule="", drills="")))
    return life.view


async def add_rows(config: Path, lived: View) -> None:
    """Give the stopped manager a snapshot with these rows. It adds its own rows again."""
    async with stopped_manager(config) as manager:
        me, journal = manager.identity, manager.restored.journal
        term = manager.restored.recovered.hard_state.term
        rows = [row for (table, _), row in rows_in(lived) if table not in (*LEFT_OUT, Table.NODES)]
        workers = [evolve(node, role=NodeRole.WORKER) for node in lived.nodes.values()]
        base = View(index=Index(lived.index + 1_000), term=term, clock_ms=lived.clock_ms)
        view = build_view(base, rows=rows, nodes=workers, clients=lived.clients.values())
        meta = SnapshotMeta(view.index, term, ConfState((me.node_id,)))
        slices = view_slices(view)
        stored = write_snapshot(journal.directory, me.cluster_id, meta, slices, journal.key)
        hard_state = HardState(term=term, vote=me.node_id, commit=view.index)
        await written(journal, JournalWrite(token=1, snapshot=stored, hard_state=hard_state))


def age(lab: Lab, lived: View) -> None:
    """Start the cluster again with these rows."""
    lab.dev("stop")
    config = lab.directory / "n1" / "node.toml"
    text = re.sub(r"(?ms)^\[liveness\].*?(?=^\[|\Z)", "", config.read_text())
    patience = "suspect_ms = 600000\ndown_ms = 3600000\nstorm_after_ms = 3600000"
    config.write_text(f"{text}\n[liveness]\n{patience}\n")
    asyncio.run(add_rows(config, lived))
    lab.dev("--detach")
    lab.leader()


def take_turn(lab: Lab, number: int) -> dict[str, tuple[float, float]]:
    """Run each case once, and return its wall time and its processor time."""
    file = lab.directory / "compose.yml"
    file.write_text(COMPOSE.replace("SECONDS", str(1_000 + number)))
    up = ("up", "-d", "-f", str(file))
    return {
        case: timed_ms((command("--context", str(lab.context), *arguments), ROOT))
        for case, arguments in (("up", up), ("unchanged", up), ("status", ("status",)))
    }


def main() -> None:
    """Measure each case and print its figures."""
    parser = argparse.ArgumentParser(prog="bench year", description=__doc__)
    parser.add_argument("--days", type=int, default=3 * 365)
    parser.add_argument("--runs", type=int, default=11)
    parser.add_argument("--keep-all", action="store_true")
    wanted = parser.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    say(f"making the state of {wanted.days} days")
    states = [state_after(days, None if wanted.keep_all else Keep()) for days in (1, wanted.days)]
    young, old = (len(encode_view(view)) for view in states)
    emit("year", "state", days=wanted.days, first_day_bytes=young, old_bytes=old)
    with ExitStack() as clusters:
        labs = [clusters.enter_context(cluster("--nodes", "1")) for _ in states]
        for lab, lived in zip(labs, states, strict=True):
            age(lab, lived)
        turns = [[take_turn(lab, number) for lab in labs] for number in range(1 + wanted.runs)][1:]
    for case in turns[0][0]:
        figures: dict[str, float] = {}
        for at, kind in enumerate(("wall", "cpu")):
            first, later = (median(turn[side][case][at] for turn in turns) for side in (0, 1))
            figures[f"first_day_{kind}_ms"], figures[f"old_{kind}_ms"] = round(first), round(later)
            figures[f"{kind}_ratio"] = round(later / first, 2)
        emit("year", case, days=wanted.days, runs=wanted.runs, **figures)


if __name__ == "__main__":
    main()
