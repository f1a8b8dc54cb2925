"""Cut the power of machines that have PostgreSQL and its standby, and look for each row that
the database has confirmed.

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
from meshswarm.cli.contexts.connection import connect
from meshswarm.contexts.new_cluster import NewNode, write_cluster
from meshswarm.errors import Unavailable
from meshswarm.model.node import NodeState
from meshswarm.model.volume_group import Copying, CopyState, Takeover, VolumeGroup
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
WITH_STANDBY = {"volumes": {"standby": True}, "lost_after": "20s"}
"""With `lost_after`, a takeover stays in the cluster's state long enough to be seen."""


def standby() -> None:
    """Begin a new cluster on new disks, and deploy PostgreSQL with a standby."""
    new_cluster(_database_files())
    _start_database(WITH_STANDBY)
    expect(_volume_group().copying, Copying.MIRROR)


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
    """Cut the standby under writes, which go on. Then let its copy alone survive a cut of both."""
    primary, second = protected()
    second.run("echo written > synced; sync synced; echo written > unsynced")
    with _writer(primary).writing() as writer:
        _more_writes(writer)
        _cut(second)
        _more_writes(writer)
    start(second)
    left = second.run("cat synced; echo +; test ! -e unsynced || cat unsynced")
    expect(left.split(), ["written", "+"])
    report("the cut kept a file that was synced, and lost the text of one that was not")
    _cut_all_but_copy()


def cut_both() -> None:
    """Cut both machines under writes. The primary returns with every confirmed row."""
    primary, _ = protected()
    before, epoch = _rows(primary), _volume_group().epoch
    with _writer(primary).writing() as writer:
        _more_writes(writer)
        expect(_volume_group().epoch, epoch)  # or the primary has stalled, and is the standby now
        _cut(*MACHINES)
    wait_until(_lost_primary, f"{primary.name} is down")
    start(primary)  # alone, since a standby that is ready first rightly takes over
    _check_rows(primary, before, writer)
    expect(_volume_group().epoch, epoch)


def cut_primary() -> None:
    """Cut the primary under writes. The standby takes over with every confirmed row."""
    primary, second = protected()
    before, epoch = _rows(primary), _volume_group().epoch
    with _writer(primary).writing() as writer:
        _more_writes(writer)
        wait_until(lambda: _volume_group().synchronous, "the standby is synchronous")
        expect(_volume_group().epoch, epoch)  # or the primary has stalled, and is the standby now
        _cut(primary)
    wait_until(lambda: _volume_group().epoch > epoch, "a takeover")
    _check_rows(second, before, writer)


def cut_stream() -> None:
    """Cut both machines of a streamed database. The copy alone returns, with all confirmed rows."""
    new_cluster(_database_files())
    _start_database({"volumes": {"standby": "postgres"}})
    _cut_all_but_copy()


def _cut_all_but_copy() -> None:
    for _ in range(3):  # an emulated copy can stall, and is then rightly no longer synchronous
        primary, second = protected()
        before = _rows(primary)
        with _writer(primary).writing() as writer:
            _more_writes(writer)
            _cut(*MACHINES)
        wait_until(_lost_primary, f"{primary.name} is down")
        if _volume_group().synchronous:
            break
        report("the copy was not synchronous at this cut")
    else:
        raise CannotRun("the copy does not stay synchronous; the run needs two idle cores")
    start(second)
    _check_rows(second, before, writer)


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


def _cut(*machines: Machine) -> None:
    """Cut the power of these machines together."""
    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.power_off()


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


def _check_rows(machine: Machine, before: Collection[int], writer: Writer) -> None:
    """Check that the database has all confirmed rows, and only rows that a client has sent."""
    rows, confirmed = _rows(machine), {write.number for write in writer.confirmed}
    report(
        f"{machine.name} has opened the database: {len(confirmed)} rows were confirmed, and "
        f"{len(confirmed & rows)} are there, beside {len(rows.intersection(before))} of "
        f"{len(before)} earlier rows"
    )
    expect(sorted(confirmed.union(before) - rows), [])
    expect(sorted(rows - confirmed.union(before, writer.in_doubt)), [])
