"""A scale-down keeps the first replica's data, whatever that replica does at the moment."""

import pytest
from attrs import evolve

from meshswarm.model.task import DesiredState, Health, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.commands import SetDesired
from tests.control.volumes.test_homes import (
    DOWN,
    DRAINED,
    N1,
    N2,
    apart,
    database,
    ended,
    held,
    unnamed,
)
from tests.support.builders import service, task, view
from tests.support.deciding import decided, of_kind

DB = database()
FIRST, SECOND = task(DB, 1, N1), task(DB, 2, N2)


def removed(before):
    found = of_kind(decided(before), SetDesired)
    return {
        before.tasks[command.task_id].slot
        for command in found
        if command.desired is DesiredState.REMOVE
    }


@pytest.mark.parametrize(
    ("home", "first"),
    [
        (N1, ended(DB)),
        (N1, task(DB, 1, N1, TaskState.STARTING)),
        (N1, evolve(FIRST, status=evolve(FIRST.status, health=Health.UNHEALTHY))),
        (DOWN, FIRST),
        (DOWN, task(DB, 1)),
        (DRAINED, FIRST),
        (DRAINED, evolve(FIRST, desired=DesiredState.SHUTDOWN)),
    ],
    ids=["crashed", "restarting", "unhealthy", "down", "waiting", "draining", "drained"],
)
def test_the_replica_that_was_added_goes(home, first):
    assert removed(view([home, N2], [DB], [first, SECOND], held_volumes=[held()])) == {2}


def test_paths_and_unnamed_volumes_count_as_data():
    db = database("db", Mount(kind=MountKind.BIND, source="/srv/db", target="/data"))
    assert removed(view([N1, N2], [db], [ended(db), task(db, 2, N2)])) == {2}
    db = service("db")
    assert removed(view([N1, N2], [db], [unnamed(ended(db)), unnamed(task(db, 2, N2))])) == {2}


def test_a_replica_without_data_goes_first():
    tasks = [task(DB, 1, N1, TaskState.STARTING), ended(DB, 2, N2)]
    assert removed(view([N1, N2], [apart(DB)], tasks)) == {1}
