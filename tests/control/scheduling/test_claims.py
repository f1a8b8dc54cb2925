"""A database claims the node on which it is about to run, and `why` names it to those who wait.

Each node has 8 GiB, so it takes either the database or its rival. Both have the same priority.
"""

import pytest
from attrs import evolve

from meshswarm.features.pools.decide.capacity import FreeCapacity
from meshswarm.model.node_pool import NodeOffer, NodePool, PoolSpec
from meshswarm.model.service import Mode
from meshswarm.model.volume_transfer import TransferKind, TransferPhase
from meshswarm.reports.why import why
from meshswarm.store.lookups.volume_transfers import unfinished
from meshswarm.store.topics.volume_groups import MoveVolumeGroup
from meshswarm.store.topics.volumes import (
    BeginTransfer,
    CancelTransfer,
    ClaimTransfer,
    ReportTransfer,
)
from tests.control.standby.test_capacity_holds import (
    EagerWorld,
    _app,
    _database,
    _only_on,
    _two_nodes,
)
from tests.control.standby.test_priorities import _after
from tests.control.standby.test_ways_out import _SlowCopies, _vip
from tests.support.standby_world import A, B, StandbyWorld

TO_START = "has less than 5 GiB of memory unreserved because db claims it to start there"
TO_MOVE = "has less than 5 GiB of memory unreserved because db claims it for its move"

LONG_MS = 700_000
"""Longer than any claim or pause."""


def rival(node, kind="replicated"):
    if kind == "sidecar":
        spec = _app(5, "rival", depends_on=_after("host"))
        return evolve(spec, task=evolve(spec.task, network_service="host"))
    return _app(5, "rival", mode=Mode(kind), constraints=_only_on(node))


def why_rival_waits(world):
    return repr(why(world.view, world.view.find_service("rival"), world.now_ms))


def finish_phase(world):
    (row,) = unfinished(world.view)
    attempt = {"id": row.id, "node_id": row.worker, "phase": row.phase, "attempt": row.attempt + 1}
    world.do(ClaimTransfer(**attempt))
    world.do(ReportTransfer(**attempt, is_done=True))


def copy_volume(world, kind, target):
    """Begin a transfer of the database's volume, and go on until the database has stopped."""
    world.do(BeginTransfer(id="t", kind=kind, names=("db",), source=A.id, target=target.id))
    while world.view.volume_transfers["t"].phase is not TransferPhase.COPYING:
        finish_phase(world)
    assert {} == world.running()


def finish_transfer(world):
    while list(unfinished(world.view)):
        finish_phase(world)
    world.wait(LONG_MS)


def test_why_tells_a_claim_from_a_task():
    world = _two_nodes([_database("db", 5)], [], _SlowCopies)
    world.deploy(_vip(5), rival(B))
    (slot,) = why(world.view, world.view.find_service("rival"), world.now_ms).slots
    assert (TO_MOVE,) == slot.refusals["b"]
    assert slot.refusals["a"][-1].endswith("unreserved because of vip")
    assert TO_MOVE in slot.message


def test_a_pool_adds_a_node_for_a_task_that_a_claim_keeps_waiting():
    world = _two_nodes([_database("db", 5)], [], _SlowCopies)
    world.deploy(_vip(5), _app(5, "rival"))
    assert TO_MOVE in why_rival_waits(world)
    offer = NodeOffer(resources=B.description.resources, runtimes=B.description.runtimes)
    pool = NodePool(name="p", spec=PoolSpec(provider=("x",), max_nodes=3, offer=offer))
    demand = FreeCapacity(world.view, world.now_ms).demand(pool)
    assert (1, ("rival",)) == (demand.nodes, demand.services)


@pytest.mark.parametrize("kind", ["replicated", "global", "sidecar"])
def test_a_preempted_database_claims_its_standby_until_the_copy_is_complete(kind):
    host = _app(0.5, "host", constraints=_only_on(B))
    world = _two_nodes([_database("db", 5)], [host], _SlowCopies)
    world.deploy(_vip(5))
    world.wait(1_000)
    world.deploy(rival(B, kind))
    assert {"host.1": "b", "vip.1": "a"} == world.running()
    assert TO_MOVE in why_rival_waits(world)
    world.__class__ = EagerWorld
    world.wait(60_000)
    assert {"db.1": "b", "host.1": "b", "vip.1": "a"} == world.running()


@pytest.mark.parametrize("kind", ["replicated", "global"])
def test_a_database_returns_to_its_primary_if_the_target_of_its_move_is_lost(kind):
    world = _two_nodes([_database("db", 5)], [], StandbyWorld)
    world.deploy(rival(A, kind))
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    assert {} == world.running()
    assert TO_START in why_rival_waits(world)
    world.kill(B)
    world.wait(200_000)
    assert {"db.1": "a"} == world.running()


@pytest.mark.parametrize(("kind", "target"), [(TransferKind.MOVE, B), (TransferKind.BACKUP, A)])
def test_a_database_returns_to_its_node_after_a_cancelled_transfer(kind, target):
    world = _two_nodes([_database("db", 5, standby=None)], [])
    world.deploy(rival(A))
    copy_volume(world, kind, target)
    assert TO_START in why_rival_waits(world)
    world.do(CancelTransfer(id="t"))
    finish_transfer(world)
    assert {"db.1": "a"} == world.running()


def test_a_deploy_does_not_fill_the_target_of_a_move():
    world = _two_nodes([_database("db", 5, standby=None)], [])
    copy_volume(world, TransferKind.MOVE, B)
    world.deploy(rival(B))
    assert TO_MOVE in why_rival_waits(world)
    finish_transfer(world)
    assert {"db.1": "b"} == world.running()
