"""After years of nightly backups, the repository, its listing and restic's cache are bounded."""

import json
import os
import time
from datetime import UTC, datetime

import pytest
from attrs import evolve

from meshswarm.features.backup import repository
from meshswarm.features.backup.decide import wal
from meshswarm.features.backup.decide.snapshots import (
    MARK,
    MAX_LISTED,
    RepositorySnapshot,
    clutter,
    tidying,
)
from meshswarm.features.backup.decide.wal import DAY_MS
from meshswarm.features.backup.restic import CACHE_DAYS
from meshswarm.model.backup import Part, PartKind, backup_id
from meshswarm.model.postgres import Goal
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.model.wal import Archive
from meshswarm.store.handlers.backups import MAX_BACKUPS
from meshswarm.store.lookups import backups
from meshswarm.store.topics.backups import BeginBackup, EndBackup, ForgetBackups, RecordPart
from meshswarm.store.topics.volume_groups import ReportArchive
from tests.features.backup import test_listings
from tests.features.backup.test_decisions import World
from tests.features.backup.test_restic import PART, stand_in
from tests.features.backup.test_wal import BASE
from tests.support.seeds import sampled
from tests.support.standby_world import stateful
from tools.bench._aged_repository import SHIPMENTS_A_DAY, AgedRepository, shipment

restic, store = test_listings.restic, test_listings.store

YEAR = 365


def night_of_a_database(world, day):
    """Save a day's WAL twice, and a backup with a weekly base. Then remove what has expired."""
    world.now_ms += DAY_MS
    for end in (10 * day + 5, 10 * day + 10):
        batch = wal.Batch(
            id=f"w{end:07}", line="x", timeline=1, start=10 * day, end=end, until_ms=0
        )
        batch = evolve(batch, until_ms=world.now_ms)
        world.snapshots.append(RepositorySnapshot(id=batch.id, series="s", backup="", batch=batch))
    world.do(BeginBackup())
    row, based = backups.backup_under_way(world.view), day - day % 7
    recovery = evolve(BASE, start=10 * based + 1, position=10 * day + 10)
    base = evolve(PART, node="a", slots=("db.1",), snapshot=f"b{based:07}", recovery=recovery)
    state = Part(kind=PartKind.STATE, name="state", snapshot=f"s{day:07}")
    for part in (base, state):
        world.do(RecordPart(backup=row.id, part=part))
        if part is state or based == day:
            saved = RepositorySnapshot(
                id=part.snapshot, series="s", backup=row.id, is_state=part is state
            )
            world.snapshots.append(saved)
    work = tidying(world.view, world.snapshots)
    world.snapshots = [
        snapshot for snapshot in world.snapshots if snapshot.id not in work.snapshots
    ]
    world.do(ForgetBackups(ids=work.backups, lost=work.lost))
    world.do(EndBackup(id=row.id))


@pytest.mark.slow
@pytest.mark.parametrize("days", sampled([220, 3 * YEAR]))
@pytest.mark.parametrize("has_unlisted", [False, True])
def test_a_database_leaves_only_the_snapshots_that_its_backups_need(days, has_unlisted):
    """A cluster that was restored from an older backup does not list the later ones."""
    world = World()
    if has_unlisted:
        name = backup_id(world.now_ms + 5 * DAY_MS // 2)
        world.snapshots = [
            RepositorySnapshot(id="u", series="s", backup=name, is_state=True, saved=name)
        ]

    for day in range(days):
        night_of_a_database(world, day)

    batches = [snapshot.batch for snapshot in world.snapshots if snapshot.batch]
    assert len(world.view.backups) <= 20
    assert len(world.snapshots) <= 100
    for row in world.view.backups.values():
        recovery = row.parts[0].recovery
        assert wal.needed_for(recovery, Goal(position=recovery.position), batches)
    early = [batch.start for batch in batches if batch.start < 200]
    assert list(range(0, 100, 10) if has_unlisted else ()) == early


@pytest.mark.parametrize(
    ("days", "most"), [(30, 20), pytest.param(3 * YEAR, MAX_BACKUPS, marks=pytest.mark.long)]
)
def test_with_keep_all_each_backup_stays_and_the_newest_are_listed(days, most, monkeypatch):
    monkeypatch.setattr("meshswarm.store.handlers.backups.MAX_BACKUPS", most)
    world = World(keep=None)
    made = [world.back_up() for _ in range(days)]
    assert made[-most:] == sorted(world.view.backups)
    assert set(made) == {snapshot.backup for snapshot in world.snapshots}


def shipments(days):
    return (shipment(number, 0) for number in range(days * SHIPMENTS_A_DAY))


def test_with_keep_all_three_weeks_of_superseded_wal_are_a_problem_with_its_remedy():
    def complaint(days):
        return clutter(
            [RepositorySnapshot(id="", series="s", backup="", batch=x) for x in shipments(days)]
        )

    world = World(keep=None)
    world.do(BeginBackup())
    world.do(EndBackup(id=backups.backup_under_way(world.view).id, untidy=complaint(21)))

    (trouble,) = backups.troubles(world.view, world.now_ms)
    assert ("repository", "meshswarm help backup") == (trouble.subject, trouble.command)
    assert "10,000 superseded snapshots of WAL" in trouble.reason
    assert "" == complaint(20)


@pytest.mark.parametrize(("days", "kinds"), [(20, []), (22, ["old"])])
def test_wal_that_piles_up_without_a_schedule_is_a_problem_until_a_backup(days, kinds):
    world = World(stateful("db", "data", standby=StandbyPolicy(streams=True)), schedule="")
    world.back_up()
    world.now_ms += days * DAY_MS
    (row,) = world.view.volume_sets.values()
    archive = Archive(line="x", until_ms=world.now_ms)
    world.do(ReportArchive(id=row.id, node_id=row.primary, revision=row.revision, archive=archive))
    assert kinds == world.troubles()
    world.back_up()
    assert [] == world.troubles()


@pytest.mark.slow
@pytest.mark.parametrize("days", sampled([150, 3 * YEAR]))
async def test_all_shipments_of_wal_that_keep_all_leaves_can_be_listed(
    restic, tmp_path, monkeypatch, days
):
    """Each entry has the size that restic 0.18 gives it, so 146 days make 64 MiB."""
    with (answer := tmp_path / "answer").open("w") as file:
        for number, batch in enumerate(shipments(days)):
            at = datetime.fromtimestamp(batch.until_ms // 1_000, UTC).isoformat()
            entry = {"id": f"{number:064x}", "tags": [MARK, *batch.tags], "time": at}
            file.write(("," if number else "[") + json.dumps(entry | {"summary": "x" * 750}))
        file.write("]")
    stand_in(tmp_path, monkeypatch, f"cat {answer}; rm {answer}")
    assert answer.stat().st_size > 64 << 20
    assert days < 3 * YEAR or days * SHIPMENTS_A_DAY > MAX_LISTED

    listed = await repository.snapshots(restic)

    ends = [SHIPMENTS_A_DAY * (day + 1) for day in range(days)]
    assert ends == [snapshot.batch.end for snapshot in listed]


@pytest.mark.engines
async def test_real_restic_lists_and_checks_three_years_of_nightly_backups(restic, store):
    times_ms = [day * DAY_MS for day in range(3 * YEAR)]
    AgedRepository(store, "secret", "s").add_backups(times_ms)

    states = await repository.snapshots(restic, "state")

    assert list(map(backup_id, times_ms)) == [snapshot.backup for snapshot in states]
    assert b"no errors were found" in await restic.output("check")


@pytest.mark.engines
async def test_the_cache_loses_forgotten_snapshots_and_former_repositories(restic, store):
    """Another machine forgets the snapshots, so this node's restic does not see them go."""
    AgedRepository(store, "secret", "s").add_wal(days=1, until_ms=DAY_MS)
    await repository.snapshots(restic)
    (former := restic.folder / "cache" / ("0" * 64)).mkdir()
    cached = list(restic.folder.glob("cache/*/snapshots/*/*"))
    long_ago_s = time.time_ns() / 1e9 - (CACHE_DAYS + 1) * 86_400
    for path in (former, *cached):
        os.utime(path, (long_ago_s, long_ago_s))
    for path in sorted((store / "snapshots").iterdir())[1:]:
        path.unlink()

    listed = await repository.snapshots(restic)

    left = [path.name for path in restic.folder.glob("cache/*/snapshots/*/*")]
    assert (SHIPMENTS_A_DAY, [listed[0].id], False) == (len(cached), left, former.exists())
