"""Whatever fills the nodes, and whichever of them fails, a database ends up where it has
capacity."""

from random import Random

import pytest
from attrs import evolve

from meshswarm.actions.stacks.rollback import lack_for_stack
from meshswarm.control.standby.planned_moves import PAUSE_MS, STALL_MS
from meshswarm.model.node import Availability
from meshswarm.model.service import (
    Comparison,
    Condition,
    Constraint,
    Dependency,
    RestartCondition,
    RestartPolicy,
)
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import Health, TaskState
from meshswarm.model.volume_group import CopyState, StandbyPolicy
from meshswarm.reports.why import why
from meshswarm.store.commands import RegisterNode, RollBackService, UpdateNode
from meshswarm.store.lookups.volume_groups import is_switching, sorted_groups
from meshswarm.store.lookups.volume_transfers import tasks_using
from meshswarm.store.topics.nodes import AnnounceShutdown
from meshswarm.store.topics.volume_groups import (
    KeepSnapshot,
    MoveVolumeGroup,
    ReportSync,
    RestoreSnapshot,
)
from tests.control.rollouts.test_held_back import reserving
from tests.control.standby.test_capacity import DRAIN, HOST_PORT
from tests.support.builders import service_spec
from tests.support.seeds import sampled
from tests.support.standby_world import (
    A,
    B,
    C,
    StandbyWorld,
    primary_report,
    standby_report,
    stateful,
)

NODES = (A, B, C)
DATABASES = ("one", "two")


class EagerWorld(StandbyWorld):
    """Its agents also take last snapshots, make offers, and name synchronous copies."""

    names_copies = True

    def wait(self, duration_ms):
        """Let the time pass in a few leaps."""
        self.work()
        for _ in range(4):
            self.now_ms += duration_ms // 4
            self.work()

    def _reports(self):
        more = (step for row in self.view.volume_sets.values() for step in self._next_steps(row))
        return [
            *super()._reports(),
            *(address for address in more if address.node_id not in self.dead_since),
        ]

    def _next_steps(self, row):
        takeover, stream, snapshot = row.takeover, row.stream, f"{row.revision}-7-0"
        whole = [standby for standby in row.standbys if standby.state is not CopyState.COPYING]
        if takeover is None:
            is_due = stream.sync != stream.candidate and row.standby(stream.candidate) in whole
            if is_due and self.names_copies and tasks_using(self.view, row.primary, row.names):
                yield ReportSync(
                    id=row.id, node_id=row.primary, round=stream.round, sync=stream.candidate
                )
        elif row.is_lost or takeover.snapshot:
            offer = {"takeover": takeover.number, "snapshot": snapshot, "age_ms": 0}
            yield from (standby_report(row, x.node_id, **offer) for x in whole if not x.offer)
        elif takeover.is_stopped:
            yield primary_report(row, takeover=takeover.number, snapshot=snapshot)


class RestlessWorld(EagerWorld):
    """Each pass has a new leader."""

    def _pass(self):
        self.change_leader()
        return super()._pass()


def _only_on(node):
    return (Constraint(key="node.id", comparison=Comparison.EQUAL, value=node.id),)


def _reboot(world, node, duration_ms):
    incarnation = world.view.nodes[node.id].incarnation
    world.do(AnnounceShutdown(node_id=node.id, incarnation=incarnation))
    world.wait(4_000)
    world.kill(node)
    world.wait(duration_ms)
    world.revive(node)
    same = {key: getattr(node, key) for key in ("name", "role", "address", "labels", "description")}
    world.propose(RegisterNode(node_id=node.id, incarnation=incarnation + 1, **same))
    for task in world.view.tasks_on(node.id):
        if task.status.state is TaskState.RUNNING:
            world.report(task, TaskState.FAILED)
    world.work()


def _disturb(world, random, priorities):
    node, database = random.choice(NODES), world.view.find_service(f"s_{random.choice(DATABASES)}")
    match random.choice(("fill", "fill", "release", "crash", "drain", "lose", "reboot")):
        case "fill":
            app = service_spec(
                f"s_app{random.randrange(3)}",
                replicas=random.randrange(4),
                priority=random.choice(priorities),
                stack="s",
                constraints=random.choice(((), _only_on(node))),
            )
            world.deploy(reserving(app, random.randint(1, 6)))
        case "release":
            world.deploy(reserving(database.spec, random.choice((2, 3, 4, 9))))
        case "crash":
            for task in world.view.tasks_of(database.id):
                if task.is_healthy:
                    world.report(task, TaskState.FAILED)
        case "drain":
            drain = UpdateNode(node_id=node.id, availability=Availability.DRAIN)
            world.do(drain)
            world.wait(30_000)
            world.do(evolve(drain, availability=Availability.ACTIVE))
        case "reboot":
            _reboot(world, node, random.choice((4_000, 60_000)))
        case "lose":
            world.kill(node)
            if random.random() < 0.5:  # the leader does not know of the loss yet
                world.deploy(reserving(database.spec, random.choice((2, 4, 6))))
            world.wait(30_000)
            world.revive(node)
    world.wait(random.choice((100_000, 700_000)))


@pytest.mark.parametrize("seed", sampled(range(60), in_ci=3))
@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("priorities", [(-1, 0), (-1, 0, 5, 10)], ids=["lesser", "any"])
def test_both_databases_run_whenever_all_nodes_are_back(seed, streams, priorities):
    world, random, policy = EagerWorld(), Random(seed), StandbyPolicy(streams=streams)
    world.deploy(*(_database(f"s_{name}", 3, stack="s", standby=policy) for name in DATABASES))
    for _ in range(12):
        _disturb(world, random, priorities)
        assert {"s_one.1", "s_two.1"} <= world.running().keys()


def _two_nodes(on_a, on_b, kind=EagerWorld):
    """Return a world in which these services have started on a and on b."""
    world = kind(A, B)
    for other, specs in ((B, on_a), (A, on_b)):
        world.do(UpdateNode(node_id=other.id, availability=Availability.PAUSE))
        world.deploy(*specs)
        world.do(UpdateNode(node_id=other.id, availability=Availability.ACTIVE))
    return world


def _database(name, gibibytes, **fields):
    return reserving(stateful(name, name, **fields), gibibytes)


def _app(gibibytes, name="app", **fields):
    return reserving(service_spec(name, **fields), gibibytes)


def _on_b_without_a(world):
    world.kill(A)
    world.wait(30_000)
    return {name for name, node in world.running().items() if node == "b"}


def test_a_database_that_has_given_up_claims_no_capacity():
    failing = _database("two", 5, restart=RestartPolicy(max_attempts=1))
    world = _two_nodes([_database("one", 5)], [failing])
    for _ in range(2):
        world.report(*world.healthy(world.view.find_service("two")), TaskState.FAILED)
        world.work()
    assert {"one.1"} == _on_b_without_a(world)


def test_a_second_database_comes_before_the_worker_of_the_first():
    worker = reserving(stateful("worker", "one", standby=None), 3)
    world = _two_nodes([_database("one", 2), _database("two", 2), worker], [_app(3)])
    assert {"one.1", "two.1", "app.1"} == _on_b_without_a(world)


@pytest.mark.parametrize("first", DATABASES)
def test_the_more_important_of_two_lost_databases_gets_the_capacity(first):
    databases = [_database(name, 4, priority=int(name == first)) for name in DATABASES]
    world = _two_nodes(databases, [_app(4, priority=1)])
    assert {f"{first}.1", "app.1"} == _on_b_without_a(world)
    assert {A.id, B.id} == {row.primary for row in world.view.volume_sets.values()}


def test_a_release_that_waits_for_a_port_does_not_hold_a_takeover_up():
    world = _two_nodes([_database("one", 1), _app(1, "x", **HOST_PORT)], [_app(1, **HOST_PORT)])
    world.deploy(_database("one", 1, **HOST_PORT))
    assert {"one.1", "app.1"} == _on_b_without_a(world)


def test_a_displaced_database_takes_its_more_important_worker_along():
    worker = reserving(stateful("worker", "one", standby=None, priority=1), 2)
    world = _two_nodes([_database("one", 3), worker], [])
    world.deploy(_app(4, priority=1, constraints=_only_on(A)))
    assert {"one.1": "b", "worker.1": "b", "app.1": "a"} == world.running()


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("kind", [EagerWorld, RestlessWorld])
def test_a_more_important_task_of_a_drained_node_takes_no_capacity_at_the_switch(kind, streams):
    database = _database("one", 4, standby=StandbyPolicy(streams=streams))
    world = _two_nodes([database, _app(4, "vip", priority=1)], [_app(4, priority=1)], kind)
    world.do(DRAIN)
    world.wait(60_000)
    assert {"one.1": "b", "vip.1": "a", "app.1": "b"} == world.running()


def test_the_release_of_one_database_does_not_take_the_capacity_of_another_in_a_takeover():
    old = [_database(name, 2) for name in DATABASES]
    world = _two_nodes(
        [*old, _app(4, "x", restart=RestartPolicy(condition=RestartCondition.NONE))], [_app(2)]
    )
    world.deploy(*(reserving(spec, 5) for spec in old))
    assert {"one.1", "two.1", "app.1"} == _on_b_without_a(world)


@pytest.mark.parametrize("growing", DATABASES)
def test_a_release_does_not_take_the_capacity_that_a_lesser_task_makes_for_another_database(
    growing,
):
    on_b = [_app(2), _app(6, "spare", priority=-1)]
    once = _app(2, "x", restart=RestartPolicy(condition=RestartCondition.NONE))
    world = _two_nodes([*(_database(name, 3) for name in DATABASES), once], on_b)
    world.deploy(_database(growing, 4))
    world.do(DRAIN)
    world.wait(60_000)
    assert {"one.1": "b", "two.1": "b"}.items() <= world.running().items()


@pytest.mark.parametrize(("arriving", "growing"), [DATABASES, DATABASES[::-1]])
def test_a_paused_release_does_not_take_the_capacity_that_is_made_for_a_database(arriving, growing):
    world = EagerWorld(A, B)
    world.deploy(*(_database(name, 0) for name in DATABASES))
    primary, other = (A, B) if world.running()[f"{arriving}.1"] == "a" else (B, A)
    world.deploy(_database(arriving, 3), _database(growing, 3))
    world.deploy(_app(2, constraints=_only_on(other)))
    world.deploy(_app(3, "spare", priority=-1, constraints=_only_on(other)))
    world.deploy(_database(growing, 4))
    world.wait(700_000)
    world.do(UpdateNode(node_id=primary.id, availability=Availability.DRAIN))
    world.wait(60_000)
    assert dict.fromkeys(["one.1", "two.1", "app.1"], other.name) == world.running()


@pytest.mark.parametrize("duration_ms", [4_000, 60_000, 7_200_000])
def test_a_waiting_replica_leaves_a_rebooted_host_to_the_database_that_had_to_go(duration_ms):
    world = _two_nodes([_database("one", 5)], [_app(5)])
    world.deploy(_app(5, replicas=2))
    _reboot(world, A, duration_ms)
    world.wait(60_000)
    assert {"one.1": "a", "app.1": "b"} == world.running()


def test_a_volume_group_that_is_never_set_up_does_not_hold_back_the_release_of_one_that_was_there():
    world = _two_nodes([_database("one", 1)], [_database("two", 1)])
    world.deploy(_database("one", 1, replicas=0))
    (row,) = (group for group in world.view.volume_sets.values() if group.primary == A.id)
    world.propose(MoveVolumeGroup(id=row.id, node_id=B.id))
    while not just_arrived(world.view):
        for report in world._reports():
            world.propose(report)
        world.control()
    world.slow.add(B.id)
    two = world.view.find_service("two")
    world.report(*world.healthy(two), TaskState.RUNNING, health=Health.NOT_READY)
    world.deploy(_database("two", 2))
    world.wait(60_000)
    assert [2] == [task.revision for task in world.healthy(world.view.services[two.id])]


def test_a_rejected_version_does_not_start_on_restored_data():
    world = _two_nodes([_database("one", 4)], [])
    world.do(KeepSnapshot(id=world.row.id))
    world.deploy(_database("one", 2))
    world.wait(60_000)
    world.deploy(_app(5, constraints=_only_on(A)))
    service_id = world.view.find_service("one").id
    world.propose(RollBackService(service_id=service_id))
    world.do(RestoreSnapshot(id=world.row.id, name=world.row.kept[0].name))
    assert [B.id] == [task.node_id for task in world.healthy(world.view.services[service_id])]
    assert 1 == sum(task.revision == 2 for task in world.view.tasks_of(service_id))


def test_the_slot_that_a_release_has_not_reached_is_taken_over_with_its_old_size():
    world, spec = EagerWorld(A, B), stateful("one", "data{{.Task.Slot}}", replicas=2)
    world.deploy(reserving(spec, 2))
    world.deploy(_app(5, constraints=_only_on(A)))
    world.deploy(reserving(spec, 5))
    world.wait(60_000)
    assert {"one.1", "one.2"} == _on_b_without_a(world)


def test_a_displaced_database_leaves_its_worker_behind_if_only_one_of_them_fits():
    worker = reserving(stateful("worker", "one", standby=None), 2)
    world = _two_nodes([_database("one", 3), worker], [_app(4, constraints=_only_on(B))])
    world.deploy(_app(4, "vip", priority=1, constraints=_only_on(A)))
    assert ("b", 1) == (world.running()["one.1"], world.row.takeovers)


def test_a_crash_does_not_give_the_capacity_of_a_database_with_a_worker_to_a_waiting_takeover():
    worker = reserving(stateful("worker", "two", standby=None), 1)
    world = _two_nodes([_database("one", 4)], [_database("two", 5), worker])
    assert {"two.1", "worker.1"} == _on_b_without_a(world)
    world.report(*world.healthy(world.view.find_service("two")), TaskState.FAILED)
    assert {"two.1", "worker.1"} == _on_b_without_a(world)


@pytest.mark.parametrize("gibibytes", [2.5, 3], ids=["fits beside the others", "fits nowhere"])
def test_a_replica_that_is_lost_with_the_primary_keeps_no_other_from_being_preempted(gibibytes):
    world = _two_nodes([_database("one", 4, priority=1)], [])
    world.deploy(_app(gibibytes, replicas=3, max_unavailable=1))
    assert ["a", "a", "b", "b"] == sorted(world.running().values())
    assert "one.1" in _on_b_without_a(world)


def test_the_worker_of_a_stopped_database_takes_its_capacity_only_once():
    worker = reserving(stateful("worker", "two", standby=None), 3)
    world = _two_nodes([_database("one", 3)], [_database("two", 1), worker])
    world.deploy(_database("two", 1, replicas=0))
    world.do(DRAIN)
    assert {"one.1": "b", "worker.1": "b"} == world.running()


def test_a_drain_that_has_turned_back_pauses_before_it_stops_the_database_again():
    world = StandbyWorld(A, B)
    world.deploy(_database("one", 4, priority=1))
    world.deploy(_app(3, replicas=2, max_unavailable=1, constraints=_only_on(B)))
    world.do(DRAIN)
    replica = world.healthy(world.view.find_service("app"))[0]
    for health in (Health.NOT_READY, replica.status.health):
        world.report(world.view.tasks[replica.id], TaskState.RUNNING, health=health)
        world.work()
        assert ("a", None) == (world.running()["one.1"], world.row.takeover)
    world.now_ms += PAUSE_MS
    world.work()
    assert B.id == world.row.takeover.target


@pytest.mark.parametrize("depends", [False, True])
def test_a_rollback_with_data_counts_on_the_capacity_that_the_rest_of_the_stack_gives_up(depends):
    def stack(db, web):
        after = (Dependency(service="s_db", condition=Condition.STARTED),) if depends else ()
        app = _app(web, "s_web", stack="s", constraints=_only_on(A), depends_on=after)
        return StackSpec(name="s", services=(_database("s_db", db, stack="s"), app))

    world = _two_nodes(stack(2, 5).services, [])
    assert depends == bool(lack_for_stack(world.view, [world.row], stack(6, 1), A.id))


def test_a_rollback_with_data_counts_on_a_lesser_task_to_be_preempted_even_if_it_shrinks():
    def stack(db, web):
        services = _database("s_db", db, stack="s", priority=1), _app(web, "s_web", stack="s")
        return StackSpec(name="s", services=services)

    world = _two_nodes(stack(2, 5).services, [])
    assert "" == lack_for_stack(world.view, [world.row], stack(6, 3), A.id)


def _without_synchronous_copy():
    """Return a world whose stream fills a, and in which a more important task waits for a."""
    world = EagerWorld(A, B)
    world.names_copies = False
    world.do(pause := UpdateNode(node_id=B.id, availability=Availability.PAUSE))
    world.deploy(_database("one", 5, standby=StandbyPolicy(streams=True)))
    world.do(evolve(pause, availability=Availability.ACTIVE))
    world.deploy(_app(5, priority=1, constraints=_only_on(A)))
    return world


def test_a_stream_is_preempted_only_once_it_can_move():
    world = _without_synchronous_copy()
    assert {"one.1": "a"} == world.running()
    world.names_copies = True
    world.work()
    assert {"one.1": "b", "app.1": "a"} == world.running()


@pytest.mark.parametrize(
    ("gibibytes", "priority", "node", "waits"),
    [(5, 1, A, True), (5, 0, A, False), (50, 1, A, False), (50, 1, B, False)],
)
@pytest.mark.parametrize("is_release", [False, True])
def test_why_says_that_a_task_waits_for_a_synchronous_copy(
    gibibytes, priority, node, waits, is_release
):
    world = _without_synchronous_copy()
    for size in (1, gibibytes) if is_release else (gibibytes,):
        world.deploy(_app(size, "web", priority=priority, constraints=_only_on(node)))
    summary = why(world.view, world.view.find_service("web"), world.now_ms).summary
    said = "it waits until one has a synchronous copy, and can be preempted on a"
    assert waits == any(line.startswith(said) for line in summary), summary


@pytest.mark.parametrize("event", ["crash", "release"])
def test_a_stream_that_cannot_move_keeps_its_capacity_while_it_restarts(event):
    world = _without_synchronous_copy()
    database = world.view.find_service("one")
    for number in range(4):
        if event == "crash":
            world.report(*world.healthy(database), TaskState.FAILED)
        else:
            world.deploy(reserving(database.spec, 4 + number % 2))
        world.wait(20_000)
        assert {"one.1": "a"} == world.running()


def test_a_stream_without_a_working_standby_is_preempted_for_a_more_important_one():
    streams = StandbyPolicy(streams=True)
    important = _database("one", 5, standby=streams, priority=1)
    world = _two_nodes([important], [_database("two", 5, standby=streams)])
    world.kill(A)
    world.names_copies = False
    (row,) = (group for group in world.view.volume_sets.values() if group.primary == B.id)
    world.do(ReportSync(id=row.id, node_id=B.id, round=row.stream.round, sync=None))
    assert {"one.1"} == _on_b_without_a(world)


def test_a_primary_that_never_prepares_its_volume_group_counts_its_capacity_only_once():
    world = _two_nodes([_database("one", 4), _app(3, lost_after_s=120)], [_app(1, "x")])
    world.slow.add(B.id)
    world.kill(A)
    world.wait(30_000)
    world.wait(10 * STALL_MS)
    assert [B.id] == [row.primary for row in just_arrived(world.view)]
    assert {"one", "app", "x"} == {x.service_name for x in world.view.tasks_on(B.id) if x.is_live}


def test_a_stream_whose_standby_is_drained_is_preempted():
    world = _without_synchronous_copy()
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    world.wait(60_000)
    assert {"app.1": "a"} == world.running()


def just_arrived(view):
    """Return the groups whose takeover has ended, and whose primary has yet to set up the data."""
    return [row for row in sorted_groups(view) if row.takeover is None and is_switching(row)]
