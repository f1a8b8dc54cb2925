"""Which databases get an archive of their WAL, when a line ends, and what a restore says."""

import asyncio
import os
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.backups.moments import moments, oldest_ms
from meshswarm.actions.backups.restoring import planned
from meshswarm.errors import Conflict
from meshswarm.features.backup.decide import orders
from meshswarm.features.backup.decide.restores import plan_restore
from meshswarm.features.backup.leader import restores
from meshswarm.features.standby.agent.postgres import unstreamed
from meshswarm.features.standby.agent.postgres.data_folder import (
    AUTO_FILE,
    IN_PRODUCTION,
    Control,
    DataFolder,
)
from meshswarm.features.standby.agent.postgres.databases import seal_at
from meshswarm.features.standby.launch import folder_in
from meshswarm.model.backup import EXCLUDE, RestorePhase
from meshswarm.model.backup_messages import Repository, SaveOrder
from meshswarm.model.job import Job
from meshswarm.model.postgres import Goal
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.model.volume_transfer import TransferPhase
from meshswarm.model.wal import Archive, ArchivedVolume
from meshswarm.reports.problems.backups import of_backups
from meshswarm.store.commands import RemoveService
from meshswarm.store.lookups import archives, backups
from meshswarm.store.topics import backups as commands
from meshswarm.store.topics.volume_groups import KeepSnapshot, RestoreSnapshot
from meshswarm.store.topics.volumes import ClaimTransfer, ReportTransfer
from tests.features.backup.test_decisions import DAY_MS, World
from tests.features.backup.test_wal import BASE
from tests.support.jobs import job_spec
from tests.support.standby_world import A, B, C, stateful

HOME, DATA, MIB = "/var/lib/postgresql", "/var/lib/postgresql/data", 1 << 20
JOINT = StandbyPolicy(is_joint=True)


def postgres(image="postgres:17", standby=JOINT, labels=None, variables=None, **targets):
    spec = stateful("shop_db", standby=standby)
    mounts = tuple(
        Mount(kind=MountKind.VOLUME, source=name, target=target)
        for name, target in (targets or {"rows": DATA}).items()
    )
    task = evolve(spec.task, image=image, mounts=mounts, environment=variables or {})
    return evolve(spec, task=task, stack="shop", labels=labels or {})


class Shop(World):
    """PostgreSQL and uploads in one mirrored group."""

    def __init__(self, db=None):
        web = evolve(stateful("shop_web", "uploads", standby=JOINT), stack="shop")
        super().__init__(db or postgres(), web)

    def archive(self, line="x", by=None, system=BASE.server.system, **fields):
        database = archives.archived(self.view)["rows"]
        row = evolve(
            database.row, archive=Archive(line=line, system=system, until_ms=self.now_ms), **fields
        )
        return self.propose(commands.RecordArchive(node_id=by or database.node_id, row=row)).error

    @property
    def line(self):
        return self.view.archives["rows"].archive.line

    def base(self, label=""):
        """Make a backup whose snapshot of the database the archive continues."""
        self.now_ms += DAY_MS
        self.archive()
        self.do(commands.BeginBackup())
        backup = backups.backup_under_way(self.view)
        for data in backups.data_in(self.view):
            recovery = evolve(BASE, label=label, at_ms=self.now_ms) if data.name == "rows" else None
            part = evolve(orders.part_of(data), snapshot=backup.id, recovery=recovery)
            self.do(commands.RecordPart(backup=backup.id, part=part))
        self.do(commands.EndBackup(id=backup.id))
        return self.now_ms


@pytest.mark.parametrize(
    ("spec", "volumes"),
    [
        (postgres(), ["rows"]),
        (postgres(standby=None), ["rows"]),
        (postgres(standby=StandbyPolicy(streams=True)), ["rows"]),
        (postgres("postgres:18", rows=HOME, dumps="/dumps"), ["rows"]),
        (postgres("postgres:18", rows=f"{HOME}/18/docker"), ["rows"]),
        (postgres("shop/own-build", other=HOME, rows=DATA), ["rows"]),
        (postgres(variables={"PGDATA": "/pg/live"}, other=DATA, rows="/pg"), ["rows"]),
        (postgres(dumps="/dumps"), []),
        (postgres("redis", rows="/data"), []),
        (postgres(labels={EXCLUDE: "rows"}), []),
    ],
)
def test_the_volume_with_pgdata_is_archived_without_a_key(spec, volumes):
    assert volumes == list(archives.archived(World(spec).view))


def older(node):
    return evolve(node, description=evolve(node.description, meshswarm_version="0.6.0"))


@pytest.mark.parametrize(
    ("world", "reason"),
    [
        (lambda: Shop(postgres("bitnami/postgresql", rows="/bitnami/postgresql")), "official"),
        (lambda: World(postgres(standby=None), nodes=[older(A)]), "cluster upgrade"),
    ],
)
def test_a_database_without_an_archive_is_backed_up_as_files_and_shows_why(world, reason):
    view = world().view
    data = next(data for data in backups.data_in(view) if data.name == "rows")
    blank = SaveOrder(repository=Repository(url="", password=b""), tags=(), parts=())
    order = orders.with_data(view, blank, data, data.node_id)

    assert ({}, {}, 1) == (order.archives, order.streamed, len(order.parts))
    assert any(reason in problem.reason for problem in of_backups(view, 0))


@pytest.mark.parametrize(("standby", "is_snapshot"), [(JOINT, True), (None, False)])
def test_a_mirrored_database_is_saved_from_the_snapshot_of_its_group(standby, is_snapshot):
    view = Shop(postgres(standby=standby)).view
    data = next(data for data in backups.data_in(view) if data.name == "rows")
    blank = SaveOrder(repository=Repository(url="", password=b""), tags=(), parts=())
    order = orders.with_data(view, blank, data, data.node_id)

    assert "rows" in order.archives
    assert (is_snapshot, not is_snapshot) == (
        "rows" in order.volume_groups,
        "rows" in order.streamed,
    )


def test_only_the_node_with_the_data_reports_and_only_in_the_present_round():
    world = Shop()
    assert world.archive(by=B.id) is not None
    assert world.archive() is None
    assert world.archive("late", round=0) is not None
    assert "x" == world.line


@pytest.mark.parametrize(("lacks_ms", "line"), [(0, "x"), (5_000, "")])
def test_a_takeover_ends_the_line_only_if_it_loses_writes(lacks_ms, line):
    policy = StandbyPolicy(allows_loss=True, max_loss_s=600)
    world = World(postgres(standby=policy))
    Shop.archive(world)
    if lacks_ms:
        world.lagging.add(B.id)
        world.wait(lacks_ms)
    world.kill(A)
    world.wait(20_000)
    world.offer(B)
    world.wait(20_000)

    database = archives.archived(world.view)["rows"]
    assert (B.id, line) == (database.node_id, database.archive.line)


def test_a_rollback_to_a_snapshot_ends_the_line():
    world = Shop()
    world.archive()
    world.do(KeepSnapshot(id=world.row.id))
    world.do(RestoreSnapshot(id=world.row.id, name=world.row.kept[0].name))
    world.wait(20_000)
    assert (2, "") == (world.row.epoch, world.line)


@pytest.mark.parametrize(("name", "line"), [("shop_db", ""), ("shop_web", "x")])
def test_a_restore_ends_the_line_of_its_own_volume(name, line):
    world = Shop()
    world.base()
    row = world.begin(name)
    world.do(commands.AdvanceRestore(id=row.id, attempt=1, phase=RestorePhase.SWAPPING))
    while (transfer := world.view.volume_transfers[row.staging]).phase is not TransferPhase.COPYING:
        named = {"id": transfer.id, "node_id": A.id, "phase": transfer.phase, "attempt": 1}
        world.do(ClaimTransfer(**named))
        world.do(ReportTransfer(**named, is_done=True))
    assert line == world.line


def test_a_removed_service_keeps_its_line_until_backups_are_off():
    world = Shop()
    world.archive()
    world.do(RemoveService(service_id=world.view.service_ids["shop_db"]))
    assert not archives.archived(world.view)["rows"].is_used
    assert [] == archives.abandoned(world.view)

    world.do(commands.PutBackupPlan(plan=evolve(backups.find_plan(world.view), is_enabled=False)))
    assert ["rows"] == [row.volume for row in archives.abandoned(world.view)]


@pytest.mark.parametrize(("system", "is_due"), [(BASE.server.system, True), (77, False)])
def test_a_new_line_gets_a_base_unless_its_database_has_started_empty(system, is_due):
    """After `down -v` and `up`, the newest backup must still be the one that the user wants."""
    world = Shop()
    world.base()
    world.archive("next", system=system)

    assert is_due == archives.lacks_base(world.view, archives.archived(world.view)["rows"])
    assert is_due != ("backup run" in archives.why_not_archived(world.view).get("rows", ""))


def test_a_time_after_a_snapshot_replays_the_wal_of_a_line_that_has_ended():
    world = Shop()
    at_ms = world.base() + 60_000
    world.wait(30_000)
    world.do(KeepSnapshot(id=world.row.id))
    world.wait(60_000)
    world.archive("after a restore")

    assert Goal(at_ms=at_ms) == planned(world.view, "shop_db", until_ms=at_ms)[0].goal


def test_after_the_loss_of_its_host_a_database_gets_its_wal_instead_of_its_dump():
    world = Shop(postgres(standby=None, rows=DATA, dumps="/dumps"))
    world.base()
    dump = BackupSpec(volume="dumps", service="shop_db", restore=("import",), rebuilds=("rows",))
    spec = job_spec()
    spec = evolve(spec, service=evolve(spec.service, backup=dump))
    jobs = world.view.jobs.set("j", Job(id="j", spec=spec, fired_until_ms=0))
    (row,) = planned(evolve(world.view, jobs=jobs), "shop_db")
    assert (None, ("rows",), 1) == (row.goal, row.empties, len(row.imports))

    world.lose(world.view.nodes[row.node_id])
    view = evolve(world.view, jobs=jobs)
    own = [data for data in backups.data_in(view) if "shop_db" in data.services]
    for row in (*planned(view, "shop_db"), plan_restore(view, own)):
        assert (Goal(), (), ()) == (row.goal, row.empties, row.imports)
        assert {"dumps", "rows"} == {part.name for part in row.parts}


@pytest.mark.parametrize(("label", "is_mirrored"), [("", True), ("START", False)])
def test_a_base_from_a_mirror_is_not_restored_onto_a_node_of_release_0_6(label, is_mirrored):
    world = Shop()
    world.base(label)
    world.lose(A, B)
    view = evolve(world.view, nodes=world.view.nodes.set(C.id, older(world.view.nodes[C.id])))

    assert [C.id] == [row.node_id for row in planned(world.view, "shop")]
    if is_mirrored:
        with pytest.raises(Conflict) as refusal:
            planned(view, "shop")
        assert ["c cannot replay this WAL before its upgrade"] == [*refusal.value.details]
    else:
        assert [C.id] == [row.node_id for row in planned(view, "shop")]


@pytest.mark.parametrize(("name", "shipped"), [("shop_db", ["rows"]), ("shop_web", [])])
def test_a_restore_ships_the_last_wal_between_its_fetch_and_its_swap(monkeypatch, name, shipped):
    world, steps = Shop(), []
    world.base()
    row = world.begin(name)

    async def prepare(*_):
        steps.append("fetched")

    async def ship(_, database, *, is_forced):
        assert is_forced
        steps.append(database.volume)

    async def propose(command):
        steps.append(command.phase)

    monkeypatch.setattr(restores, "_prepare", prepare)
    monkeypatch.setattr(restores, "ship", ship)
    asyncio.run(restores.carry_on(SimpleNamespace(view=world.view, propose=propose), row))

    assert [RestorePhase.FETCHING, "fetched", *shipped, RestorePhase.SWAPPING] == steps


def test_only_a_time_within_the_last_days_replays_wal():
    world = Shop()
    times = [world.base() for _ in range(12)]

    def goal(at_ms):
        return planned(world.view, "shop_db", until_ms=at_ms)[0].goal

    assert Goal(at_ms=times[-3] + 9_000) == goal(times[-3] + 9_000)
    assert goal(None) is None, "without a time, the stack's data has one moment"
    assert goal(times[1] + 9_000) is None


@pytest.mark.parametrize(
    ("name", "other"),
    [("shop", "uploads: as in the backup that began at "), ("shop_db", "uploads: not restored")],
)
def test_a_restore_says_which_moment_each_volume_of_the_stack_has(name, other):
    world = Shop()
    at_ms = world.base() + 9_000
    first, second = moments(world.view, planned(world.view, name, until_ms=at_ms), at_ms + 1)

    assert first.startswith("rows: all commits up to ")
    assert second.startswith(other)
    (row,) = planned(world.view, name, until_ms=at_ms)
    assert (name == "shop_db") == (at_ms == oldest_ms(world.view, row))
    assert [] == moments(world.view, planned(world.view, "shop_web", until_ms=at_ms), at_ms + 1)


# --- the node -------------------------------------------------------------------------------------

FIT = {"is_standby": False, "senders": 10, "may_alter": True, "sets_kept": False, "kept_mb": 0}


@pytest.mark.parametrize(
    ("facts", "word"),
    [
        ({}, ""),
        ({"sets_kept": True, "kept_mb": 1_024, "may_alter": False}, ""),
        ({"sets_kept": True}, "wal_keep_size"),
        ({"may_alter": False}, "allow_alter_system"),
        ({"carried": {"wal_level": "minimal"}, "senders": 0}, "wal_level"),
        ({"is_standby": True}, "standby"),
    ],
)
def test_the_settings_that_prevent_an_archive(facts, word):
    found = next(unstreamed.obstacles_in(FIT | {"carried": {"wal_level": "replica"}} | facts), "")
    assert word in found
    assert bool(word) == bool(found)


def test_the_node_finds_pgdata_within_the_volume():
    task, config = postgres(rows=HOME).task, {"Env": [f"PGDATA={HOME}/18/docker"]}
    assert "18/docker" == folder_in("rows", task, config)
    with pytest.raises(Conflict, match="outside rows"):
        folder_in("rows", task, {"Env": [f"PGDATA={DATA}"], "Volumes": {DATA: {}}})


@pytest.fixture
def data(tmp_path, monkeypatch):
    """A database whose server writes segment 400 of 1 MiB, and has prepared the next one."""
    (tmp_path / "pg_wal").mkdir()
    for number, written_s in ((399, 2), (400, 3), (401, 1)):
        (file := tmp_path / "pg_wal" / f"0000000100000000{number:08X}").write_bytes(bytes(MIB))
        os.utime(file, (written_s, written_s))
    monkeypatch.setattr(DataFolder, "wal_budget", lambda _: 8 << 30)
    return DataFolder(tmp_path, ".")


def test_the_kept_wal_follows_the_lag_up_to_a_quarter_of_the_disk(data, monkeypatch):
    def change(position_mb):
        return unstreamed.change_of_kept(data, Archive(line="x", position=position_mb * MIB))

    assert [256, 1_024] == [change(400), change(100)]
    (data.volume / AUTO_FILE).write_text("wal_keep_size = '0x100'\n")
    assert 0 == change(400)
    monkeypatch.setattr(DataFolder, "wal_budget", lambda _: 2 << 30)
    assert 512 == change(100)
    (data.volume / AUTO_FILE).write_text("wal_keep_size = '10GB'\n")
    assert 0 == change(100)


def test_a_mark_does_not_wait_for_a_replica_of_the_user(data, monkeypatch):
    asked = []

    async def ask(statements):
        asked.append(statements)
        return {"position": 7, "flushed": 9, "timeline": 1, "at_ms": 5}

    async def finish(function):
        return function()

    async def folder_of(_):
        return data.volume

    database = unstreamed.UnstreamedDatabase(
        SimpleNamespace(host=SimpleNamespace(wall_ms=lambda: 0)),
        SimpleNamespace(calls=SimpleNamespace(finish=finish)),
        SimpleNamespace(folder_of=folder_of),
        ArchivedVolume(volume="rows"),
    )
    monkeypatch.setattr(DataFolder, "control", lambda _: Control(1, IN_PRODUCTION, 0, 1))
    monkeypatch.setattr(database, "_session", lambda: nullcontext(SimpleNamespace(ask=ask)))

    assert 7 == asyncio.run(database.mark()).position
    assert ["set synchronous_commit = local"] == [text.strip().split(";")[0] for text in asked]


def test_only_the_setting_of_the_node_is_removed():
    own = b"work_mem = '8MB'\nwal_keep_size = '1GB'\n"
    assert own == unstreamed.without_kept(own + b"wal_keep_size = '0x100'\n")


def test_the_seal_tells_another_history_but_not_later_wal(data):
    position, file = 400 * MIB + 1_000, data.volume / "pg_wal" / f"0000000100000000{400:08X}"
    seal = seal_at(data, position)
    file.write_bytes(bytes(1_000) + b"x" * (MIB - 1_000))
    assert seal == seal_at(data, position)
    file.write_bytes(b"x" * MIB)
    assert seal != seal_at(data, position)
