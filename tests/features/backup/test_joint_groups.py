"""The volumes of a stack with `standby: auto` are saved and restored as one moment."""

from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.backups.restoring import described, planned
from meshswarm.features.backup.decide import orders
from meshswarm.features.backup.decide.restores import plan_drills
from meshswarm.features.backup.leader.backups import _Run
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.lookups import backups
from meshswarm.store.topics import backups as commands
from tests.features.backup.test_decisions import World
from tests.support.standby_world import stateful

BOTH = {"shop_rows", "shop_files"}


@pytest.fixture
def world():
    joint = StandbyPolicy(is_joint=True)
    pairs = {"shop_db": "shop_rows", "shop_web": "shop_files"}.items()
    made = World(*(evolve(stateful(*pair, standby=joint), stack="shop") for pair in pairs))
    made.night = made.back_up()
    return made


def begin_with_one_part(world):
    world.now_ms += 60_000
    world.do(commands.BeginBackup())
    row, ((first, _),) = backups.backup_under_way(world.view), orders.to_save(world.view)
    world.do(commands.RecordPart(backup=row.id, part=evolve(orders.part_of(first), snapshot="x")))
    return row


async def test_a_backup_that_was_interrupted_between_two_volumes_reads_both_again(world):
    run = object.__new__(_Run)
    run._backup, run._session = begin_with_one_part(world), SimpleNamespace(view=world.view)
    ((group,),) = (await run._missing()).values()
    assert {data.name for data in group} == BOTH


def test_a_restore_and_a_drill_take_all_volumes_from_one_backup(world):
    world.do(commands.EndBackup(id=begin_with_one_part(world).id))
    (restore,), drill = planned(world.view, "shop"), plan_drills(world.view)[0]
    for row in (restore, drill):
        assert (world.night, BOTH) == (row.backup, {*row.names})
    assert "moment" not in " ".join(described(world.view, restore))


def test_a_restore_of_one_service_says_that_the_others_stay_ahead(world):
    (row,) = planned(world.view, "shop_db")
    said = " ".join(described(world.view, row))
    assert "shop_files keeps its present data, so it may not fit shop_rows" in said
    assert "restore shop instead" in said


def test_a_restore_of_one_service_from_a_lost_node_brings_all_volumes(world):
    world.lose(*(world.view.nodes[x] for x in (world.row.primary, world.row.standbys[0].node_id)))
    (row,) = planned(world.view, "shop_db")
    assert (world.night, BOTH) == (row.backup, {*row.names})
