"""Which batches of WAL a restore reads, and which ones stay."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Corrupt
from meshswarm.features.backup.decide.snapshots import snapshot_of
from meshswarm.features.backup.decide.wal import (
    DAY_MS,
    Batch,
    anchors,
    can_share,
    needed_for,
    staying,
)
from meshswarm.model.backup import Backup, Part, PartKind, backup_id
from meshswarm.model.postgres import Goal, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.wal import Archive
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View

SERVER = Server(image=NeededImage(image="postgres"), folder=".", uid=1, gid=1, system=1)
BASE = Recovery(server=SERVER, line="x", label="START", start=105, based_ms=0, position=120)


def batch(name, start, end, line="x"):
    return Batch(id=name, line=line, timeline=1, start=start, end=end, until_ms=1_000 * end)


BATCHES = [
    *(batch("early", 0, 100), batch("superseded", 100, 120), batch("foreign", 100, 900, "y")),
    *(batch("a", 100, 200), batch("b", 200, 300), batch("c", 300, 400)),
]


def part(**changes):
    return Part(kind=PartKind.DATA, name="data", snapshot="s", recovery=evolve(BASE, **changes))


def without(name):
    return [batch for batch in BATCHES if batch.id != name]


def test_the_tags_describe_a_batch():
    assert BATCHES[0] == snapshot_of("early", BATCHES[0].tags).batch


@pytest.mark.parametrize(
    ("goal", "names"), [(Goal(position=120), "a"), (Goal(at_ms=250_000), "ab"), (Goal(), "abc")]
)
def test_a_restore_reads_only_what_leads_to_its_goal(goal, names):
    assert names == "".join(batch.id for batch in needed_for(BASE, goal, BATCHES))


def test_a_restore_never_ends_early_without_a_word():
    with pytest.raises(Conflict, match="ends after 1970-01-01T00:06:39Z"):
        needed_for(BASE, Goal(at_ms=500_000), BATCHES)
    with pytest.raises(Conflict, match="has a gap"):
        needed_for(BASE, Goal(), without("b"))
    with pytest.raises(Corrupt):
        needed_for(BASE, Goal(position=120), BATCHES[-2:])


def test_a_base_is_shared_for_a_week_while_its_wal_is_whole_and_its_files_are_the_same():
    archive = Archive(line="x", position=400, until_ms=DAY_MS)
    assert can_share(part(), SERVER, archive, BATCHES)
    assert not can_share(part(label=""), SERVER, archive, BATCHES)
    assert not can_share(part(), SERVER, archive, without("b"))
    assert not can_share(part(), SERVER, evolve(archive, until_ms=7 * DAY_MS), BATCHES)
    assert not can_share(part(), evolve(SERVER, files="other"), archive, BATCHES)


def with_backups(parts):
    rows = [Backup(id=backup_id(at), started_at_ms=at, parts=(part,)) for at, part in parts.items()]
    return View(backups=Map({row.id: row for row in rows}))


@pytest.mark.parametrize(("days", "names"), [(7, "ac"), (30, "abc")])
def test_an_old_backup_keeps_only_its_own_wal(days, names):
    later = part(start=310, position=320)
    view = with_backups({0: part(), 20 * DAY_MS: later, 30 * DAY_MS: later})
    assert {*names} == staying(view, days, view.backups, BATCHES)


def test_many_restores_on_one_day_push_out_no_second_of_it():
    view = with_backups({60_000 * n: part(line=line) for n, line in enumerate("xxyzzz")})
    assert {backup_id(60_000 * n) for n in (0, 2, 3)} == anchors(view, 7)


def test_an_archive_that_ends_in_the_second_of_its_backup_offers_that_backup():
    with pytest.raises(Conflict) as refusal:
        needed_for(evolve(BASE, at_ms=400_000), Goal(at_ms=400_999), BATCHES)
    assert "the backup's name" in refusal.value.hint
