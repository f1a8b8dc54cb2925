"""Cut the power of machines that have PostgreSQL and its standby, and compare the rows with what
the cluster claimed.

Both machines are workers. The manager runs on the laptop, so it needs no emulation. All of them
have the clocks of `slow_time`.
"""

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Collection, Mapping
from functools import partial

from meshswarm.actions.hosts import layout
from meshswarm.actions.standby.takeovers import copy_statuses
from meshswarm.cli.contexts.connection import connect
from meshswarm.contexts.new_cluster import NewNode, write_cluster
from meshswarm.errors import Unavailable
from meshswarm.model.node import NodeState
from meshswarm.model.standby import CopyState, Takeover, VolumeGroup
from meshswarm.model.standby_messages import CopyStatus
from meshswarm.store.handlers.standby.takeovers import UNHEARD_MS
from meshswarm.store.view import View
from tools.rig import postgres
from tools.rig.debian import CannotRun
from tools.rig.postgres import Write, Writer
from tools.rig.vm import image, laptop, slow_time
from tools.rig.vm.machines import (
    FOLDER,
    LAPTOP,
    MACHINES,
    MANAGER,
    A,
    Machine,
    expect,
    report,
    wait_until,
)

CONTEXT = FOLDER / "client.toml"
ARCHIVE = "/opt/postgres.tar"
VOLUME = "cut_data"
WRITES = 30
"""How many rows the client has confirmed, at least, before each cut."""

ANSWER_S = 5 * slow_time.FACTOR
"""How long the database may take to answer, by the real clock."""

PATIENT_MANAGER = {
    "MESHSWARM_LIVENESS_SUSPECT_MS": "6000",
    "MESHSWARM_LIVENESS_DOWN_MS": "10000",
    "MESHSWARM_LIVENESS_FLAP_DOWNS": "16",
}

NO_WRITE_BACK = b"""
vm.dirty_writeback_centisecs = 0
vm.dirty_background_ratio = 60
vm.dirty_ratio = 80
"""
"""Linux writes cached data after 30 s by itself. Slow machines would hide a missing sync so."""

SERVICE = {
    "image": postgres.IMAGE,
    "ports": [f"{postgres.PORT}:{postgres.PORT}"],
    "volumes": [f"data:{postgres.DATA}"],
    "stop_grace_period": "2m",
}
WITH_STANDBY = {"volumes": {"standby": True, "max_loss": "10m"}, "lost_after": "20s"}
"""With `lost_after`, a takeover stays in the cluster's state long enough to be seen."""


def standby() -> None:
    """Begin a new cluster on new disks, and deploy PostgreSQL with a standby."""
    new_cluster(_database_files())
    _start_database(WITH_STANDBY)


def _start_database(extension: Mapping[str, object]) -> None:
    start(*MACHINES)
    A.run(f"docker load --input {ARCHIVE}")
    _command(f"image push {postgres.IMAGE} --from a")
    # A slow machine may miss its lease, and PostgreSQL cannot resume an interrupted first start.
    _deploy(SERVICE)
    _rows(A)
    _deploy({**SERVICE, "x-meshswarm": extension})
    primary, second = protected()
    report(f"the database runs on {primary.name}, and {second.name} has a whole copy")


def cut_standby() -> None:
    """Cut the standby just after a copy, then the primary, and open the database from that copy."""
    primary, second = protected()
    before = _rows(primary)
    second.run("echo written > synced; sync synced; echo written > unsynced")
    with _writer(primary).writing() as writer:
        copied_s, seen_s = _next_copy(_more_writes(writer))
        cut_s = _cut(second)
        _more_writes(writer)
        _cut(primary)
    report(f"{second.name} was cut {cut_s - seen_s:.2f} s after it had reported a new copy")
    start(second)
    left = second.run("cat synced; echo +; test ! -e unsynced || cat unsynced")
    expect(left.split(), ["written", "+"])
    report("the cut kept a file that was synced, and lost the text of one that was not")
    # A standby that has restarted does not know the age of its copy, so it waits for a person.
    wait_until(lambda: _volume_group().standbys[0].offer, f"{second.name} offers its copy")
    _command(f"volume takeover {VOLUME} --yes --timeout 15m")
    _check_rows(second, before, writer, until_s=copied_s)


def cut_both() -> None:
    """Cut both machines under writes. The primary returns with every confirmed row."""
    primary, _ = protected()
    before, epoch = _rows(primary), _volume_group().epoch
    with _writer(primary).writing() as writer:
        _more_writes(writer)
        _cut(*MACHINES)
    wait_until(_lost_primary, f"{primary.name} is down")
    start(*MACHINES)
    _check_rows(primary, before, writer, until_s=time.monotonic())
    expect(_volume_group().epoch, epoch)


def cut_primary() -> None:
    """Cut the primary under writes. The standby takes over, and loses no more than it states."""
    primary, second = protected()
    before, epoch = _rows(primary), _volume_group().epoch
    with _writer(primary).writing() as writer:
        _next_copy(_more_writes(writer))
        _more_writes(writer, 5)
        expect(_volume_group().epoch, epoch)  # or the primary has stalled, and is the standby now
        cut_s = _cut(primary)
    takeover = wait_until(_lost_primary, f"{primary.name} is down")
    switch = wait_until(
        lambda: _volume_group().last_switch if _volume_group().epoch > epoch else None, "a takeover"
    )
    assert switch.lost_ms is not None, "a takeover with an unknown loss waits for a person"
    report(f"{second.name} has taken over, and states a loss of {switch.lost_ms / 1_000:.1f} s")
    # The stated loss ends a moment after the primary's last sign of life.
    ago_ms = time.time_ns() // 1_000_000 - takeover.last_seen_ms - UNHEARD_MS
    lived_s = time.monotonic() - ago_ms / 1_000
    lost_s = (switch.lost_ms - takeover.unheard_ms) / 1_000  # a host without power did not serve on
    _check_rows(second, before, writer, until_s=min(cut_s, lived_s) - lost_s)


def cut_stream() -> None:
    """Cut both machines of a streamed database. The copy alone returns, with all confirmed rows."""
    new_cluster(_database_files())
    _start_database({"volumes": {"standby": "postgres"}})
    for _ in range(3):  # an emulated copy can stall, and is then rightly no longer synchronous
        primary, second = protected()
        before = _rows(primary)
        with _writer(primary).writing() as writer:
            _more_writes(writer)
            _cut(*MACHINES)
        wait_until(_lost_primary, f"{primary.name} is down")
        if _volume_group().stream.sync is not None:
            break
        report("the copy was not synchronous at this cut")
    else:
        raise CannotRun("the copy does not stay synchronous; the run needs two idle cores")
    start(second)
    _check_rows(second, before, writer, until_s=time.monotonic())


STEPS = (standby, cut_standby, cut_both, cut_primary, cut_stream)


# --- the machines ---------------------------------------------------------------------------------


def _database_files() -> dict[str, bytes]:
    return {"/etc/sysctl.d/no-write-back.conf": NO_WRITE_BACK, ARCHIVE: postgres.saved_image()}


def new_cluster(further: Mapping[str, bytes]) -> None:
    """Put the nodes of a new cluster and these further files on new disks. Start the manager."""
    for process in (*MACHINES, MANAGER):
        process.power_off()
    workers = [
        NewNode(name=machine.name, config=machine.file("toml"), key=machine.file("key"))
        for machine in MACHINES
    ]
    manager = NewNode(
        name=MANAGER.name,
        config=MANAGER.file("toml"),
        key=MANAGER.file("key"),
        address=f"{LAPTOP}:{layout.PORT}",
        data_dir=f"{MANAGER.name}.{time.time_ns()}",
        runtimes=(),
    )
    key = FOLDER / "client.key"
    write_cluster([manager, *workers], name="cut", client=CONTEXT, client_key=key, force=True)
    example, python = layout.example_text("meshswarm.service"), f"{image.VENV}/bin/python"
    unit = layout.unit_text(example, layout.CONFIG, [python, "-m", "meshswarm"])
    own = [path for worker in workers for path in (worker.config, worker.key)]
    files = {
        layout.UNIT: unit.replace("node.toml", "%H.toml").encode(),  # the name of the host
        **further,
        **{f"{layout.SETTINGS}/{path.name}": path.read_bytes() for path in own},
    }
    image.with_meshswarm(FOLDER / "installed.raw", files)
    for machine in MACHINES:
        machine.new_disk(FOLDER / "installed.raw")
    _start_manager()


def _start_manager() -> None:
    program = (sys.executable, "-m", slow_time.__name__)
    node = (*program, "node", "start", "--config", MANAGER.file("toml"))
    apart = ("setsid", "--fork", "sh", "-c", 'echo $$ > "$0"; exec "$@"', MANAGER.file("pid"))
    with MANAGER.file("log").open("ab") as log:
        subprocess.run(
            (*apart, *node),
            cwd=laptop.ROOT,
            env=os.environ | PATIENT_MANAGER,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            check=True,
        )


def start(*machines: Machine) -> None:
    """Start these machines, and wait until their nodes are ready for volume groups."""

    def are_ready() -> bool:
        try:
            nodes = [node for node in _view().nodes.values() if node.state is NodeState.READY]
        except Unavailable:  # the manager is starting
            return False
        return {machine.name for machine in machines} <= {
            node.name for node in nodes if node.description.keeps_volume_groups
        }

    for machine in machines:
        machine.power_on()
    for machine in machines:
        machine.await_boot()
    wait_until(are_ready, f"the nodes are ready; see the consoles and logs in {FOLDER}")


def _cut(*machines: Machine) -> float:
    """Cut the power of these machines together, and return when that was."""
    for machine in machines:
        machine.kill()
    cut_s = time.monotonic()
    for machine in machines:
        machine.power_off()
    return cut_s


# --- what the cluster says ------------------------------------------------------------------------


def _command(line: str) -> None:
    laptop.command(f"--context {CONTEXT} {line}")


def _deploy(service: Mapping[str, object]) -> None:
    file = FOLDER / "cut.yml"
    file.write_text(json.dumps({"services": {"db": service}, "volumes": {"data": {}}}))
    _command(f"deploy {file} --name cut --timeout 15m")


def _view() -> View:
    async def read() -> View:
        async with connect(CONTEXT) as client:
            return await client.read()

    return asyncio.run(read())


def _volume_group() -> VolumeGroup:
    (row,) = _view().volume_sets.values()
    return row


def _lost_primary() -> Takeover | None:
    row = _volume_group()
    return row.takeover if row.is_lost else None


def protected() -> tuple[Machine, Machine]:
    """Start both machines, and wait for a whole copy. Return the primary and the standby."""

    def is_whole() -> bool:
        row = _volume_group()
        is_settled = row.is_ready and row.takeover is None and not row.dropped
        return is_settled and [CopyState.WHOLE] == [standby.state for standby in row.standbys]

    start(*MACHINES)
    wait_until(is_whole, "the standby has a whole copy")
    name = _view().nodes[_volume_group().primary].name
    primary, second = sorted(MACHINES, key=lambda machine: machine.name != name)
    return primary, second


def _next_copy(write: Write) -> tuple[float, float]:
    """Wait until the standby reports a new copy that has this write, as `volume ls` would show it.

    Return the time until which the copy claims to have all writes, and the time of the report.
    """

    async def ask() -> tuple[CopyStatus, ...]:
        async with connect(CONTEXT) as client:
            return tuple((await copy_statuses(client, await client.read())).values())

    earlier: set[str] = set()

    def is_new() -> tuple[float, float] | None:
        asked_s = time.monotonic()
        for status in asyncio.run(ask()):
            if status.lag_ms is not None:
                copied_s = asked_s - status.lag_ms / 1_000
                if earlier and status.snapshot not in earlier and copied_s > write.confirmed_s:
                    return copied_s, time.monotonic()
                earlier.add(status.snapshot)
        return None

    return wait_until(is_new, "the standby has a new copy", pause_s=0.1)


# --- what the database has ------------------------------------------------------------------------


def _writer(machine: Machine) -> Writer:
    """Return a client that is slow and patient enough for an emulated machine."""
    return Writer([machine.address], answer_s=ANSWER_S, pause_s=1.0)


def _more_writes(writer: Writer, count: int = WRITES) -> Write:
    """Wait until `count` further writes are confirmed, and return the last."""
    wanted = len(writer.confirmed) + count
    wait_until(lambda: len(writer.confirmed) >= wanted, "writes are confirmed", pause_s=0.1)
    return writer.confirmed[wanted - 1]


def _rows(machine: Machine) -> set[int]:
    """Return the numbers of all rows, as soon as the database answers."""
    statement = "select 'rows'; table writes"
    ask = partial(postgres.query, machine.address, statement, connect_s=ANSWER_S)
    answer = wait_until(ask, "the database opens")
    return {int(line) for line in answer.split()[1:]}


def _check_rows(machine: Machine, before: Collection[int], writer: Writer, until_s: float) -> None:
    """Check that the database has the earlier rows, all that were confirmed by then, and only rows
    that a client has sent."""
    rows, confirmed = _rows(machine), {write.number for write in writer.confirmed}
    claimed = {write.number for write in writer.confirmed if write.confirmed_s <= until_s}
    report(
        f"{machine.name} has opened the database: {len(confirmed)} rows were confirmed, the "
        f"cluster claimed {len(claimed)}, and {len(confirmed & rows)} are there, beside "
        f"{len(rows.intersection(before))} of {len(before)} earlier rows"
    )
    expect(sorted(claimed.union(before) - rows), [])
    expect(sorted(rows - confirmed.union(before, writer.in_doubt)), [])
