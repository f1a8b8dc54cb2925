"""Which volumes form a volume group, and how they join and leave it."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.model.job import JobSpec
from meshswarm.model.service import Mode, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import Change, StandbyPolicy
from meshswarm.store.commands import PutStack, RemoveService
from meshswarm.store.topics.volumes import ForgetVolumes
from tests.support.standby_world import A, B, C, StandbyWorld, pooled, stateful

DB = stateful("db", "data")
PLAIN = evolve(DB, standby=None)


class _WithSidecars(StandbyWorld):
    """A sidecar gets its task one pass after its main container, with or without a volume group."""

    def control(self) -> None:
        while self._pass() and self.wake_at_ms == self.now_ms:
            continue  # the pass was cut short before it placed the main container
        super().control()


def _groups(world: StandbyWorld) -> dict[tuple[str, ...], tuple[str, ...]]:
    return {row.names: row.services for row in world.view.volume_sets.values()}


def _with_path(spec: ServiceSpec) -> ServiceSpec:
    path = Mount(kind=MountKind.BIND, source="/srv/sockets", target="/sockets")
    return evolve(spec, task=evolve(spec.task, mounts=(*spec.task.mounts, path)))


def test_a_new_service_starts_once_with_its_volume_group() -> None:
    world = StandbyWorld.with_db()
    assert ({"db.1": "a"}, 1) == (world.running(), len(world.view.tasks))
    assert (True, {}, "b") == (world.row.is_ready, world.row.changes, world.standbys())


@pytest.mark.parametrize(
    "other",
    [
        stateful("other", "data", "own", standby=None),
        stateful("other", "own", standby=None, network_service="db"),
    ],
    ids=["sharer", "sidecar"],
)
def test_services_that_run_together_have_one_volume_group(other: ServiceSpec) -> None:
    world = _WithSidecars()
    world.deploy(DB, other, stateful("apart", "apart", standby=None))
    assert {("data", "own"): ("db", "other")} == _groups(world)
    world.kill(world.view.nodes[world.row.primary])
    world.wait(15_000)
    candidate = world.view.nodes[world.row.standbys[0].node_id]
    world.offer(candidate)
    world.wait(5_000)
    assert [candidate.name] * 2 == [world.running().get(slot) for slot in ("db.1", "other.1")]


def test_the_volumes_of_a_group_form_one_volume_group() -> None:
    world = StandbyWorld()
    specs = (_with_path(stateful(f"s_{name}", name, stack="s")) for name in ("one", "two"))
    world.do(PutStack(spec=StackSpec(name="s", services=tuple(specs))))
    assert {("one", "two"): ("s_one", "s_two")} == _groups(world)


def test_a_job_that_shares_a_volume_belongs_to_the_volume_group() -> None:
    world = StandbyWorld()
    run = stateful("s_dump", "data", "dumps", standby=None, stack="s", mode=Mode.REPLICATED_JOB)
    job = JobSpec(name="s_dump", stack="s", service=run)
    db = stateful("s_db", "data", stack="s")
    world.do(PutStack(spec=StackSpec(name="s", services=(db,), jobs=(job,))))
    assert {("data", "dumps"): ("s_db", "s_dump")} == _groups(world)


def test_each_slot_with_volumes_of_its_own_has_a_volume_group() -> None:
    world = StandbyWorld()
    world.deploy(stateful("db", "data-{{.Task.Slot}}", replicas=2))
    assert {("data-1",): ("db",), ("data-2",): ("db",)} == _groups(world)
    assert 2 == len(world.running()) == len(world.view.tasks)


def test_a_volume_group_has_the_strictest_policy_of_its_services() -> None:
    world = StandbyWorld()
    world.deploy(
        stateful("db", "data", standby=StandbyPolicy(copies=2)),
        stateful("other", "data", standby=StandbyPolicy(max_loss_s=5)),
    )
    assert StandbyPolicy(copies=2, max_loss_s=5) == world.row.policy


def test_an_existing_volume_is_adopted_with_exactly_one_restart() -> None:
    world = StandbyWorld()
    world.deploy(PLAIN)
    world.slow = {A.id}
    world.deploy(DB)
    assert ({"data": Change.ADOPT}, {}) == (world.row.changes, world.running())
    world.slow = set()
    world.wait(60_000)
    assert ({"db.1": "a"}, 2) == (world.running(), len(world.view.tasks))


def test_a_volume_goes_back_with_one_restart_and_its_copies_are_removed() -> None:
    world = StandbyWorld.with_db()
    world.slow = {B.id}
    world.deploy(PLAIN)
    assert (True, (B.id,)) == (world.row.is_ended, world.row.dropped)
    world.slow = set()
    world.wait(60_000)
    assert ({}, {"db.1": "a"}, 2) == (_groups(world), world.running(), len(world.view.tasks))


def test_a_further_volume_begins_a_revision_of_which_nobody_has_a_copy() -> None:
    world = StandbyWorld.with_db()
    world.slow = {B.id}
    world.deploy(stateful("db", "data", "wal"))
    world.wait(60_000)
    assert (("data", "wal"), 2) == (world.row.names, world.row.revision)
    assert not world.row.can_start_from("1-9-0")
    assert {"db.1": "a"} == world.running()


def test_new_volumes_avoid_nodes_without_a_pool() -> None:
    world = StandbyWorld(pooled("a", "no btrfs"), B, C)
    world.deploy(DB)
    assert (B.id, "c") == (world.row.primary, world.standbys())


def test_a_volume_on_a_node_without_a_pool_stays_plain_and_in_use() -> None:
    world = StandbyWorld(pooled("a", "no btrfs"), B, C)
    world.deploy(PLAIN)
    world.deploy(DB)
    assert ({}, {"db.1": "a"}, 1) == (_groups(world), world.running(), len(world.view.tasks))


def test_a_volume_group_outlives_its_service_until_its_volumes_are_removed() -> None:
    world = StandbyWorld.with_db()
    (service,) = world.view.services
    world.do(RemoveService(service_id=service))
    assert ({("data",): ()}, "b") == (_groups(world), world.standbys())
    world.slow = {A.id}
    world.do(ForgetVolumes(node_id=A.id, names=("data",), if_unused=True))
    assert {"data": Change.DELETE} == world.row.changes
    world.slow = set()
    world.work()
    assert {} == _groups(world)


def test_forgetting_a_volume_with_a_copy_needs_force_and_starts_anew() -> None:
    world = StandbyWorld.with_db()
    world.kill(A)
    world.wait(15_000)
    forget = ForgetVolumes(node_id=A.id, names=("data",))
    assert isinstance(world.propose(forget).error, Conflict)
    former = world.row.id
    world.do(evolve(forget, force=True))
    world.wait(60_000)
    ended = world.view.volume_sets[former]
    assert (True, (A.id,), 0) == (ended.is_ended, ended.dropped, ended.spare_epoch)
    assert ({"db.1": "b"}, 2) == (world.running(), len(world.view.volume_sets))
