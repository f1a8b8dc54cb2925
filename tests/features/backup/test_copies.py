"""Which copy is chosen, where its data may go, who may ask for that, and when it ends."""

import asyncio
import os
from contextlib import nullcontext
from datetime import datetime
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.backups.copies import choice_of
from meshswarm.actions.backups.restoring import described
from meshswarm.agent.volumes import host_folders
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.cli.backup.data_restore import comment_on_choice, until_of
from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.features.backup.agent.copies import ReplacedData
from meshswarm.features.backup.decide.copies import all_copies
from meshswarm.features.backup.decide.uses import only_volume, plan_open, plan_swaps
from meshswarm.features.backup.leader import keeper
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import OPEN_MS, Import, Opening, Restore, trial_name
from meshswarm.model.backup_messages import Replaced
from meshswarm.model.given_names import given_name
from meshswarm.model.volume_backup import KeptBackup, backup_name
from meshswarm.store.command_access import Touched, check_command, check_stacks
from meshswarm.store.topics.backups import BeginRestores, CloseRestore, RenewOpening
from tests.features.backup.test_decisions import DAY_MS, World, plain
from tests.features.backup.test_wal import BASE
from tests.support.standby_world import A, B

SHOP = Access(role=AccessRole.DEPLOY, stacks=("shop", "stage"))


def of(stack, service="db", volume="data"):
    return evolve(plain(f"{stack}_{service}", f"{stack}_{volume}"), stack=stack)


@pytest.fixture
def world():
    made = World(of("shop"), of("stage"), of("bank"))
    made.night = made.back_up()
    return made


def choice(world, name, files=(), replaced=(), **fields):
    kept = [KeptBackup(name=backup_name(*file, 1), size_bytes=1, path="") for file in files]
    copies = all_copies(world.view, {}, {A.id: replaced}, {B.id: kept}, {})
    return evolve(choice_of(world.view, copies, name), **fields)


def test_a_time_takes_the_newest_copy_but_never_replaced_data(world):
    now_ms = world.now_ms + DAY_MS
    others = (
        [("shop_data", now_ms - 9_000)],
        [Replaced(name="shop_data", transfer="a-1", at_ms=now_ms)],
    )

    def taken(until_ms):
        (row,) = plan_swaps(world.view, choice(world, "shop_db", *others, until_ms=until_ms))
        return row.backup.partition("-")[0]

    assert [world.night, "file", world.night] == list(map(taken, (None, now_ms, now_ms - 60_000)))
    with pytest.raises(NotFound, match=r"oldest copy is from \S+ \d+:\d+:\d+ UTC"):
        taken(1)


def test_a_time_in_the_middle_of_a_backup_gets_a_warning(world, capsys):
    name = world.back_up(takes_ms=60_000)
    backup = world.view.backups[name]

    def said(until_ms, recovery=None, **fields):
        wish = choice(world, "shop_db", until_ms=until_ms, **fields)
        (row,) = plan_swaps(world.view, wish)
        parts = tuple(evolve(part, recovery=recovery) for part in row.parts)
        comment_on_choice(world.view, wish, [evolve(row, parts=parts)])
        return " ".join(capsys.readouterr().err.split())

    assert "may have later changes of shop_data;" in said(backup.ended_at_ms - 1)
    assert ("", "") == (said(backup.ended_at_ms), said(None))
    assert "" == said(backup.started_at_ms, replays=False), "the user has named this backup"
    assert "" == said(backup.started_at_ms, recovery=BASE), "WAL reaches the exact time"


def test_a_backup_is_made_while_another_kind_of_copy_is_open(world):
    wish = choice(world, "shop_db", [("shop_data", world.now_ms + 1_000)])
    world.do(BeginRestores(restores=(plan_open(world.view, evolve(wish, copy=wish.copies[0])),)))
    assert {world.night, world.back_up()} == set(world.view.backups)


def test_a_backup_from_before_a_renewal_fills_the_present_volume():
    first, second = (given_name("db", "/data", generation=number) for number in (1, 2))
    world = World(plain("db", first))
    world.back_up()
    world.deploy(plain("db", second))
    world.wait(60_000)
    (row,) = plan_swaps(world.view, choice(world, "db"))
    assert (("db_data.v2_1",), "db_data_1") == (row.names, row.source_of("db_data.v2_1"))


def test_the_file_of_one_replica_does_not_go_to_all():
    spec = evolve(plain("db", "data"), replicas=2, labels={"meshswarm.together": "false"})
    world = World(spec)
    wish = choice(world, "db", [("data", world.now_ms)])
    with pytest.raises(NotFound):
        plan_swaps(world.view, wish)
    with pytest.raises(Invalid, match="not known of which"):
        plan_swaps(world.view, evolve(wish, copy=wish.copies[0]))


def test_the_file_of_one_volume_does_not_empty_the_others_of_a_lost_node():
    world = World(plain("db", "data", "uploads"))
    world.back_up()
    world.lose(A)
    wish = choice(world, "uploads", [("uploads", world.now_ms)])
    with pytest.raises(Conflict, match="lacks data, which would start empty"):
        plan_swaps(world.view, evolve(wish, copy=wish.copies[0]))


def alone(world, volume, node=None):
    copies = choice(world, "db", [("uploads", world.now_ms)]).copies
    (row,) = plan_swaps(
        world.view, evolve(only_volume(world.view, copies, volume, node), copy=copies[0])
    )
    return row


def test_the_volumes_of_a_lost_node_can_be_restored_one_by_one():
    world = World(plain("db", "data", "uploads"))
    world.lose(A)
    with pytest.raises(Conflict, match="a is down"):
        alone(world, "uploads")
    row = alone(world, "uploads", B.name)
    assert (("uploads",), B.id, A.id) == (row.names, row.node_id, row.replaces)
    assert "  the tasks also need data, and wait until you restore or forget it" in described(
        world.view, row
    )
    world.do(BeginRestores(restores=(row,)))


def test_a_file_fills_a_volume_of_any_name_but_only_where_tasks_would_use_it():
    world = World(plain("db", "data", "uploads"))
    row = alone(world, "new", B.name)
    assert ({"new": "uploads"}, B.id, None) == (row.sources, row.node_id, row.replaces)
    with pytest.raises(NotFound, match="say its node with --node"):
        alone(world, "new")
    with pytest.raises(Conflict, match="no task would use a copy on b"):
        alone(world, "uploads", B.name)
    with pytest.raises(Invalid, match="not a valid name"):
        alone(world, "a b", B.name)


def test_into_finds_the_counterpart_and_never_the_source(world):
    (row,) = plan_swaps(world.view, choice(world, "shop"), "stage")
    assert ({"stage_data": "shop_data"}, ("stage_db.1",)) == (row.sources, row.slots)
    with pytest.raises(Conflict, match="never replaces"):
        plan_swaps(world.view, choice(world, "shop"), "shop_db")
    with pytest.raises(NotFound, match="deploy it first"):
        plan_swaps(world.view, choice(world, "shop"), "typo")


@pytest.mark.parametrize("path", ["..", "a/../../b", ".", "/etc/passwd"])
def test_a_path_must_lie_inside_the_volume(world, path):
    with pytest.raises(Invalid):
        plan_swaps(world.view, choice(world, "shop_db", paths=[path]))


def is_allowed(world, row):
    try:
        check_command(BeginRestores(restores=(row,)), "ci", SHOP, world.view)
    except Denied:
        return False
    return True


@pytest.mark.parametrize(
    ("source", "into", "expected"),
    [
        ("shop", None, True),
        ("shop", "stage", True),
        ("bank", "shop", False),
        ("shop", "bank", False),
    ],
)
def test_a_limited_key_restores_only_among_its_stacks(world, source, into, expected):
    assert expected == is_allowed(world, *plan_swaps(world.view, choice(world, source), into))


def test_each_field_of_a_limited_keys_row_is_checked(world):
    (own,), (other,) = (plan_swaps(world.view, choice(world, stack)) for stack in ("shop", "bank"))
    changes = [
        {"parts": (evolve(own.parts[0], snapshot=other.parts[0].snapshot),)},
        {"empties": ("bank_data",)},
        {"folders": {"shop_data": "/srv"}},
        {"sources": {"unused": "bank_data"}},
        {"trials": ("bank_db.1",)},
        {"imports": (Import(service="bank_db", command=("true",)),)},
        {"opening": Opening(stack="bank")},
        {"backup": "later"},
        {"is_drill": True},
        {"attempt": 1},
    ]
    assert [] == [change for change in changes if is_allowed(world, evolve(own, **change))]


@pytest.mark.parametrize(
    ("stack", "expected"), [("shop", nullcontext()), ("bank", pytest.raises(Denied))]
)
def test_a_limited_key_enters_only_its_own_open_copies(world, stack, expected):
    row = plan_open(world.view, choice(world, f"{stack}_db"))
    assert (stack == "shop") == is_allowed(world, row)
    world.do(BeginRestores(restores=(row,)))
    for command in (RenewOpening(id=row.id), CloseRestore(id=row.id)):
        with expected:
            check_command(command, "ci", SHOP, world.view)
    with expected:
        check_stacks(
            [Touched("service", trial_name(row.trials[0], row.id))], "ci", SHOP, world.view
        )


def test_the_leader_closes_a_copy_whose_client_is_silent(world):
    row = plan_open(world.view, choice(world, "shop_db"))
    world.do(BeginRestores(restores=(row,)))
    proposals = SimpleNamespace(log_time_ms=lambda: world.now_ms)
    manager = SimpleNamespace(driver=None, proposals=proposals)
    session = SimpleNamespace(manager=manager, propose=lambda same: same)

    def closing():
        world.now_ms += OPEN_MS * 2 // 3
        work = keeper.BackupKeeper(session)._due(world.view).get(f"closing {row.id}")
        return work and work()

    assert closing() is None
    world.do(RenewOpening(id=row.id))
    assert [None, CloseRestore(id=row.id)] == [closing(), closing()]


@pytest.fixture
def replaced(tmp_path):
    store, path = ReplacedData(VolumeData(None, "c", "n", "n1"), tmp_path / "rows"), tmp_path / "db"
    row = Restore(id="r", title="db", backup="b", node_id="n", empties=(str(path),), attempt=1)
    asyncio.run(store.note(evolve(row, folders={str(path): str(path)})))
    (tmp_path / "db.before-r-1").mkdir()
    return store


async def test_replaced_data_stays_until_a_user_removes_it(replaced, tmp_path):
    (one,) = await replaced.listed()
    await replaced.tidy(one.at_ms + 1)
    assert ([one], False) == (await replaced.listed(), one.expires)
    await replaced.remove(one)
    await replaced.tidy(one.at_ms + 1)
    assert ["rows"] == [path.name for path in tmp_path.rglob("*")]


async def test_half_deleted_data_is_no_copy(replaced, tmp_path, monkeypatch):
    monkeypatch.setattr(host_folders, "delete", lambda path: (path / "absent").unlink())
    with pytest.raises(Conflict):
        await replaced.remove(*await replaced.listed())
    monkeypatch.undo()
    assert [] == await replaced.listed()
    await replaced.tidy(0)
    assert not (tmp_path / "db.before-r-1").exists()


@pytest.mark.parametrize(
    ("text", "end"),
    [
        ("yesterday 14:00", "2030-01-30 14:00:59"),
        ("yesterday", "2030-01-30 23:59:59"),
        ("9:30", "2030-01-31 09:30:59"),
        ("14:31:07", "2030-01-30 14:31:07"),
        ("2030-01-02T03:04", "2030-01-02 03:04:59"),
    ],
)
def test_a_time_counts_to_its_end(text, end):
    now_s, end_s = (
        datetime.fromisoformat(f"{at}Z").timestamp() for at in ("2030-01-31 12:00", end)
    )
    assert 1_000 * end_s + 999 == until_of(text, round(1_000 * now_s))


async def test_a_bug_in_a_backup_does_not_end_the_manager(monkeypatch, caplog):
    monkeypatch.setattr(keeper, "LOOK_S", 0)
    await keeper._attempt("a backup", lambda: {}["missing"])
    assert "KeyError" in caplog.text


def test_a_folder_is_deleted_although_a_cancelled_attempt_still_deletes_it(tmp_path, monkeypatch):
    (folder := tmp_path / "staged").mkdir()
    for name in "abc":
        (folder / name).touch()
    unlink = os.unlink

    def come_second(*arguments, **options):
        for _ in range(2):
            unlink(*arguments, **options)

    monkeypatch.setattr(os, "unlink", come_second)
    host_folders.delete(folder)

    assert not folder.exists()


def test_a_cancelled_deletion_spares_the_folder_of_the_next_attempt(tmp_path, monkeypatch):
    (folder := tmp_path / "staged").mkdir()
    (folder / "old").touch()

    def be_overtaken(*_, **__):
        monkeypatch.undo()
        host_folders.delete(folder)
        folder.mkdir()
        (folder / "new").touch()

    monkeypatch.setattr(os, "unlink", be_overtaken)
    with pytest.raises(OSError, match="not empty"):
        host_folders.delete(folder)

    assert (folder / "new").exists()
