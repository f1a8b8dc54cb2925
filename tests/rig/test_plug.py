"""PostgreSQL with a standby loses its hosts, while clients record each confirmed write."""

import itertools
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.model.volume_group import SHORT_LEASE_S, TakeoverKind
from tests.support.dev import eventually
from tests.support.seeds import sampled
from tools.rig import postgres
from tools.rig.database import NAMES, VOLUME, Database, database_hosts, more_writes, next_server
from tools.rig.postgres import Write, Writer

pytestmark = pytest.mark.engines

SYSTEMCTL = '#!/bin/sh\n[ -e "$(dirname "$0")/shutdown" ] && echo stopping || echo running\n'


@pytest.fixture(scope="module")
def faults(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder that is first on the nodes' PATH."""
    folder = tmp_path_factory.mktemp("bin")
    (folder / "systemctl").write_text(SYSTEMCTL)
    (folder / "systemctl").chmod(0o755)
    return folder


@pytest.fixture(scope="module")
def deployed(faults: Path) -> Iterator[Database]:
    if obstacle := postgres.install():
        pytest.skip(obstacle)
    with database_hosts({"PATH": f"{faults}:{os.environ['PATH']}"}) as database:
        database.deploy()
        yield database


@pytest.fixture
def db(deployed: Database) -> Iterator[Database]:
    """The tests strike both hosts in turn, and none may lose the rows of an earlier test."""
    deployed.power_on()
    before = deployed.rows()
    yield deployed
    assert before <= deployed.rows()


@contextmanager
def fault(faults: Path, name: str) -> Iterator[None]:
    (faults / name).touch()
    try:
        yield
    finally:
        (faults / name).unlink()


def watch_for(seconds: float) -> None:
    """Give something that must not happen the time to happen."""
    until_s = time.monotonic() + seconds
    eventually(lambda: time.monotonic() > until_s)


def missing(db: Database, *writers: Writer) -> list[list[Write]]:
    """Return the lost writes of each server in turn, and check what holds after every fault.

    No server confirms a write that was sent after its successor's first confirmation. The rows are
    a gapless prefix of each server's writes, and no row was made up.
    """
    writes = sorted((write for each in writers for write in each.confirmed), key=lambda w: w.sent_s)
    servers = sorted({write.server for write in writes})
    turns = [[write for write in writes if write.server == server] for server in servers]
    for old, new in itertools.pairwise(turns):
        assert old[-1].sent_s < min(write.confirmed_s for write in new)
    rows = db.rows()
    sent = {write.number for write in writes}.union(*(writer.in_doubt for writer in writers))
    assert set() == {row for row in rows if row >= min(sent)} - sent
    lost = [[write for write in turn if write.number not in rows] for turn in turns]
    for turn, gone in zip(turns, lost, strict=True):
        kept = (write for write in turn if write.number in rows)
        assert not gone or [] == [write for write in kept if write.sent_s > gone[0].confirmed_s]
    return lost


def mirror_pid(db: Database, host: str) -> int:
    return Directory(db.hosts.folder / f"{host}.data/agent", "mirror").noted()[0].pid


@contextmanager
def frozen_mirror(db: Database, host: str) -> Iterator[None]:
    os.kill(pid := mirror_pid(db, host), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def runs_on(db: Database) -> list[str]:
    return [task.host for task in db.hosts.running("t_db")]


def retained_rows(db: Database, host: str, folder: Path) -> set[int]:
    """Save the host's newest retained data, remove it, and return the rows that PostgreSQL finds in
    it."""
    name = next(row for row in db.cli.rows("volume", "aside", "ls") if row["node"] == host)["name"]
    db.cli.run("volume", "aside", "save", name, str(folder / "aside.tar"))
    db.cli.run("volume", "aside", "rm", name, "--yes")
    (data := folder / "data").mkdir()
    subprocess.run(["tar", "--numeric-owner", "-xf", folder / "aside.tar", "-C", data], check=True)
    return postgres.numbers_in(db.hosts.engines[host], data)


# --- power cuts -----------------------------------------------------------------------------------


@pytest.mark.parametrize("turns", sampled([1, 3]))
def test_the_standby_takes_over_after_a_power_cut(db: Database, turns: int) -> None:
    """In every other turn, the host that loses its power also leads the cluster."""
    with db.writer(*NAMES).writing() as writer:
        for turn in range(turns):
            db.power_on()
            primary, standby, third = db.protected()
            db.elect(third if turn % 2 else primary)
            last = db.copied(more_writes(writer))
            db.cut_power(primary)
            next_server(writer, last)
            more_writes(writer)
    assert ([[]] * (turns + 1), [standby]) == (missing(db, writer), runs_on(db))
    said = f"{standby} has taken {VOLUME} over from {primary}, without loss"
    assert said in db.cli.run("events", "--since", "10m")


@pytest.mark.covered_by(
    "tests/features/standby/test_mirror_process.py::"
    "test_a_silent_standby_stalls_only_its_group_until_the_log_withdraws_it",
    "tests/rig/test_plug.py::test_commits_go_on_while_the_link_to_the_standby_is_cut",
)
def test_a_power_cut_of_the_standby_does_not_disturb_the_primary(db: Database) -> None:
    primary, standby, _ = db.protected()
    db.elect(standby)
    with db.writer(primary).writing() as writer:
        more_writes(writer)
        db.cut_power(standby)
        watch_for(1.5 * SHORT_LEASE_S)
        more_writes(writer)
        db.power_on()
        db.copied(more_writes(writer))
    assert [[]] == missing(db, writer)


@pytest.mark.parametrize("dark_s", sampled([SHORT_LEASE_S - 2, 0]))
@pytest.mark.covered_by(
    "tests/control/standby/test_takeovers.py::"
    "test_a_primary_that_returns_in_time_keeps_its_volume_group_and_its_task",
    "tests/control/standby/test_takeovers.py::test_a_primary_that_returns_too_late_gets_no_task",
    "tests/features/standby/test_promises.py::"
    "test_a_promise_binds_for_longer_than_the_lease_and_so_does_a_restart",
    "tests/features/standby/test_mirror_process.py::"
    "test_the_standby_has_every_commit_of_a_killed_primary_which_then_catches_up",
    "tests/rig/test_plug.py::test_the_standby_takes_over_after_a_power_cut",
)
def test_a_host_that_boots_again_at_once_races_its_standby(db: Database, dark_s: float) -> None:
    primary, _, third = db.protected()
    with db.writer(third).writing() as writer:
        safe = db.copied(more_writes(writer))
        db.cut_power(primary)
        watch_for(dark_s)
        db.power_on()
        next_server(writer, safe)
        holder, _, _ = db.protected()
        db.copied(more_writes(writer))
    assert ([[], []], [holder]) == (missing(db, writer), runs_on(db))


def test_a_copy_that_is_not_synchronous_waits_for_a_person_who_can_undo_that(
    db: Database, tmp_path: Path
) -> None:
    primary, standby, third = db.protected()
    with db.writer(third).writing() as writer:
        more_writes(writer)
        with frozen_mirror(db, standby):
            eventually(lambda: not db.row().synchronous)
            alone = more_writes(writer)
            db.cut_power(primary)
        eventually(lambda: any(copy.offer for copy in db.row().standbys))
        watch_for(2)
        assert [] == runs_on(db)
        db.cli.run("volume", "takeover", VOLUME, "--yes")
        later = next_server(writer, alone)
    lost, none = missing(db, writer)
    assert (True, []) == (alone in lost, none)

    db.power_on()
    eventually(lambda: db.row().last_switch.is_measured)
    db.cli.run("volume", "takeover", VOLUME, "--back", "--yes")
    assert (True, [primary]) == (alone.number in db.rows(), runs_on(db))
    db.protected()
    assert later.number in retained_rows(db, standby, tmp_path)


# --- a primary that lives on ----------------------------------------------------------------------


@pytest.mark.parametrize("cut", sampled(["all", "inbound", "tcp"]))
def test_two_sides_of_a_partition_never_confirm_at_once(db: Database, cut: str) -> None:
    def filter_links(verb: str) -> None:
        """Unlike `Rig.drop`, this comes before the rule with which a node admits the overlay."""
        for source, target in itertools.permutations(NAMES, 2):
            if primary == target or (primary == source and cut != "inbound"):
                match = ("-s", rig.address(source), "-p", "tcp" if cut == "tcp" else "all")
                rule = ("-t", "raw", verb, "PREROUTING", *match, "-j", "DROP")
                rig.run(target, "iptables", "-w", *rule)

    rig, (primary, standby, third) = db.hosts.rig, db.protected()
    with db.writer(primary).writing() as inside, db.writer(third).writing() as outside:
        safe = db.copied(more_writes(outside))
        filter_links("-A")
        try:
            next_server(outside, safe)
            more_writes(outside)
        finally:
            filter_links("-D")
        next_server(inside, safe)
    db.protected()
    assert ([[], []], [standby]) == (missing(db, inside, outside), runs_on(db))


def test_the_task_of_a_frozen_agent_is_cut_off_before_the_takeover(db: Database) -> None:
    primary, standby, third = db.protected()
    with db.writer(primary).writing() as inside, db.writer(third).writing() as outside:
        safe = db.copied(more_writes(outside))
        db.hosts.signal_node(primary, signal.SIGSTOP)
        try:
            next_server(outside, safe)
            more_writes(outside)
        finally:
            db.hosts.signal_node(primary, signal.SIGCONT)
        next_server(inside, safe)
    eventually(lambda: [standby] == runs_on(db))
    assert [[], []] == missing(db, inside, outside)


@pytest.mark.parametrize("event", sampled(["blip", "kill", "restart", "election"]))
def test_a_short_absence_causes_no_takeover(db: Database, event: str) -> None:
    primary, _, third = db.protected()
    db.elect(primary)
    with db.writer(third).writing() as writer:
        more_writes(writer)
        if event == "election":
            db.elect(third)
        elif event == "blip":
            db.hosts.rig.unplug(primary)
            watch_for(SHORT_LEASE_S / 3)
            db.hosts.rig.plug(primary)
        else:
            (db.hosts.stop_node if event == "restart" else db.hosts.kill_node)(primary)
            db.hosts.start_node_at_once(primary)
        watch_for(1.5 * SHORT_LEASE_S)
        db.copied(more_writes(writer))
    assert ([[]], [primary]) == (missing(db, writer), runs_on(db))


def test_commits_go_on_while_the_link_to_the_standby_is_cut(db: Database) -> None:
    rig, (primary, standby, third) = db.hosts.rig, db.protected()
    db.elect(third)
    with db.writer(third).writing() as writer:
        more_writes(writer)
        with ExitStack() as cuts:
            for source, target in ((primary, standby), (standby, primary)):
                rule = ("PREROUTING", "-s", rig.address(source), "-j", "DROP")
                rig.run(target, "iptables", "-w", "-t", "raw", "-A", *rule)
                cuts.callback(rig.run, target, "iptables", "-w", "-t", "raw", "-D", *rule)
            eventually(lambda: not db.row().synchronous)
            more_writes(writer)
        db.copied(more_writes(writer))
    assert ([[]], [primary]) == (missing(db, writer), runs_on(db))


def test_the_tasks_restart_on_a_new_mount_after_a_kill_of_the_mirror_process(db: Database) -> None:
    primary, _, third = db.protected()
    with db.writer(third).writing() as writer:
        last = more_writes(writer)
        os.kill(mirror_pid(db, primary), signal.SIGKILL)
        next_server(writer, last)
        db.copied(more_writes(writer))
    assert ([[], []], [primary]) == (missing(db, writer), runs_on(db))


def test_the_last_node_says_what_it_has_stopped_without_a_majority(db: Database) -> None:
    primary, *others = db.protected()
    for name in others:
        db.hosts.kill_node(name)
    try:
        eventually(lambda: not runs_on(db))
        eventually(lambda: f"{primary} has stopped t_db" in db.cli.try_("why", "t_db").stderr)
    finally:
        for name in others:
            db.hosts.start_node_at_once(name)


# --- planned moves, and the way back --------------------------------------------------------------


@pytest.mark.parametrize("way", sampled(["shutdown", "drain", "move"]))
def test_a_planned_move_loses_nothing(db: Database, faults: Path, way: str) -> None:
    primary, standby, third = db.protected()
    with db.writer(third).writing() as writer:
        first = more_writes(writer)
        if way == "move":
            db.cli.run("volume", "move", VOLUME, "--to", third)
        elif way == "drain":
            db.cli.run("node", "drain", primary)
            next_server(writer, first)
            db.cli.run("node", "activate", primary)
        else:
            with fault(faults, "shutdown"):
                assert 0 == db.hosts.stop_node(primary)
            db.cut_power(primary)
        next_server(writer, first)
        more_writes(writer)
    assert [[], []] == missing(db, writer)
    assert [third if way == "move" else standby] == runs_on(db)
    assert TakeoverKind.PLANNED is db.row().last_switch.kind


@pytest.mark.covered_by(
    "tests/features/standby/test_mirror_process.py::"
    "test_snapshots_are_on_both_nodes_and_a_clean_stop_loses_no_file",
    "tests/rig/test_standby.py::"
    "test_a_release_is_rolled_back_with_its_data_and_the_later_writes_are_retained",
)
def test_a_snapshot_is_a_way_back_also_after_a_takeover(db: Database, tmp_path: Path) -> None:
    primary, standby, third = db.protected()
    with db.writer(third).writing() as writer:
        before = more_writes(writer)
        db.cli.run("volume", "snapshot", "create", VOLUME, "-m", "before the import")
        after = db.copied(more_writes(writer))
        db.cut_power(primary)
        latest = next_server(writer, before)
    (snapshot,) = db.cli.rows("volume", "snapshot", "ls", VOLUME)
    db.cli.run("volume", "snapshot", "restore", VOLUME, snapshot["name"], "--yes")
    lost, _ = missing(db, writer)
    assert (False, True, False) == (before in lost, after in lost, latest.number in db.rows())
    assert {after.number, latest.number} <= retained_rows(db, standby, tmp_path)
