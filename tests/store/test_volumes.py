"""Which node holds which slot's volumes: written, outlived, and forgotten on the user's word."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, NotFound
from meshswarm.ids import Index
from meshswarm.model.node import Availability, NodeRole, NodeState
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.store.commands import Command, RemoveService
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.topics.volumes import ForgetVolumes, HoldVolumes
from meshswarm.store.view import View
from tests.support.builders import commit, node, service, task, view

N1 = node("n1")
DOWN = node("n1", state=NodeState.DOWN, role=NodeRole.WORKER)
DOWN_2 = node("n2", state=NodeState.DOWN, role=NodeRole.WORKER)
DB = service("db", mounts=(Mount(kind=MountKind.VOLUME, source="data", target="/data"),))


def held(*names: str, service: str = "db") -> HeldVolumes:
    return HeldVolumes(service=service, slot="1", node_id=N1.id, names=names)


def after(before: View, command: Command) -> View:
    applied = commit(before, command)
    assert None is applied.outcome.error
    return applied.view


def refusal(before: View, command: Command) -> Exception | None:
    return commit(before, command).outcome.error


def test_an_older_task_changes_nothing() -> None:
    command = HoldVolumes(
        service="db", slot="1", node_id=N1.id, names=("data",), placed_at=Index(7)
    )
    now = after(view([N1], [DB]), command)
    assert isinstance(refusal(now, evolve(command, placed_at=Index(6))), Conflict)


def test_what_is_known_outlives_the_service() -> None:
    before = view([N1], [DB], held_volumes=[held("data")])
    assert before.held_volumes == after(before, RemoveService(service_id=DB.id)).held_volumes


def test_a_slot_is_free_once_all_of_its_volumes_are_forgotten() -> None:
    before = view([DOWN], [DB], held_volumes=[held("data", "log")])
    one = after(before, ForgetVolumes(node_id=N1.id, names=("data",)))
    assert (N1.id, ("log",)) == (one.held_volumes["db.1"].node_id, one.held_volumes["db.1"].names)
    both = after(one, ForgetVolumes(node_id=N1.id, names=("log",)))
    assert None is both.held_volumes["db.1"].node_id


def test_nothing_is_left_of_the_volumes_of_a_removed_service() -> None:
    before = view([DOWN], held_volumes=[held("data")])
    assert {} == dict(after(before, ForgetVolumes(node_id=N1.id, names=("data",))).held_volumes)


def test_volumes_that_a_slot_left_on_other_nodes_are_forgotten_one_by_one() -> None:
    left = evolve(held("new"), elsewhere={"data": DOWN_2.id, "log": DOWN_2.id})
    before = view([N1, DOWN_2], [DB], [task(DB, 1, N1)], held_volumes=[left])
    one = after(before, ForgetVolumes(node_id=DOWN_2.id, names=("data",)))
    row = one.held_volumes["db.1"]
    assert (N1.id, ("new",), {"log": DOWN_2.id}) == (row.node_id, row.names, row.elsewhere)
    assert isinstance(refusal(one, ForgetVolumes(node_id=DOWN_2.id, names=("data",))), NotFound)
    removed = view([DOWN, DOWN_2], held_volumes=[left])
    row = after(removed, ForgetVolumes(node_id=N1.id, names=("new",))).held_volumes["db.1"]
    assert (None, (), left.elsewhere) == (row.node_id, row.names, row.elsewhere)


def test_a_node_with_a_volume_that_a_present_service_left_there_is_not_removed() -> None:
    left = evolve(held("new"), elsewhere={"data": DOWN_2.id})
    error = refusal(view([N1, DOWN_2], [DB], held_volumes=[left]), ForgetNode(node_id=DOWN_2.id))
    assert "n2 has the volumes of db.1: data" == getattr(error, "message", None)
    now = after(view([N1, DOWN_2], held_volumes=[left]), ForgetNode(node_id=DOWN_2.id))
    assert {} == now.held_volumes["db.1"].elsewhere
    assert ("new",) == now.held_volumes["db.1"].names


@pytest.mark.parametrize("names", [(), ("other",), ("data", "other")])
def test_unknown_volumes_are_refused(names: tuple[str, ...]) -> None:
    before = view([DOWN], [DB], held_volumes=[held("data")])
    assert isinstance(refusal(before, ForgetVolumes(node_id=N1.id, names=names)), NotFound)


def test_volumes_in_use_are_forgotten_only_by_force_or_on_a_drained_node() -> None:
    command = ForgetVolumes(node_id=N1.id, names=("data",))
    before = view([N1], [DB], [task(DB, 1, N1)], held_volumes=[held("data")])
    error = refusal(before, command)
    assert isinstance(error, Conflict)
    assert "db.1 runs on n1 with its volumes: data" == error.message
    assert None is refusal(before, evolve(command, force=True))
    drained = evolve(N1, availability=Availability.DRAIN)
    before = view([drained], [DB], [task(DB, 1, drained)], held_volumes=[held("data")])
    assert None is refusal(before, command)


def test_a_former_volume_is_forgotten_while_the_service_runs_with_another_one() -> None:
    before = view([N1], [DB], [task(DB, 1, N1)], held_volumes=[held("data", "old")])
    row = after(before, ForgetVolumes(node_id=N1.id, names=("old",))).held_volumes["db.1"]
    assert (N1.id, ("data",)) == (row.node_id, row.names)
    error = refusal(before, ForgetVolumes(node_id=N1.id, names=("data", "old")))
    assert "db.1 runs on n1 with its volumes: data" == getattr(error, "message", None)


def test_a_node_for_whose_volumes_a_slot_waits_is_not_removed() -> None:
    before = view([DOWN], [DB], held_volumes=[held("data"), held("old", service="gone")])
    error = refusal(before, ForgetNode(node_id=N1.id))
    assert isinstance(error, Conflict)
    assert "n1 has the volumes of db.1: data" == error.message
    without = view([DOWN], held_volumes=[held("old", service="gone")])
    assert {} == dict(after(without, ForgetNode(node_id=N1.id)).held_volumes)
