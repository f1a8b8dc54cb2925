"""A slot goes back to the node that has its volumes, and waits for that node."""

from collections.abc import Mapping
from typing import Any

import pytest
from attrs import evolve

from meshswarm.control.nodes.drain import why_here
from meshswarm.control.scheduling.rebalance import plan
from meshswarm.ids import Index, ServiceId, Version
from meshswarm.model.host_data import TOGETHER
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import Comparison, Constraint, Mode, Service
from meshswarm.model.task import DesiredState, Fencing, Task, TaskState
from meshswarm.model.volume import HeldVolumes, LostNode, Mount, MountKind
from meshswarm.reports.why import why
from meshswarm.store.commands import CreateTask, LoseTask, RemoveService, SetDesired
from meshswarm.store.topics.volumes import ForgetVolumes, HoldVolumes
from meshswarm.store.view import Table, View
from tests.support.builders import NOW_MS, commit, node, service, task, view
from tests.support.deciding import carried_out, decided, kinds, of_kind

N1, N2, N3 = node("n1"), node("n2", cpus=64), node("n3", cpus=64)
DOWN = node("n1", state=NodeState.DOWN)
DRAINED = evolve(N1, availability=Availability.DRAIN)


def volume(name: str | None = "data", **fields: Any) -> Mount:
    return Mount(kind=MountKind.VOLUME, source=name, target=f"/{name}", **fields)


def database(name: str = "db", *mounts: Mount, **fields: Any) -> Service:
    return service(name, mounts=mounts or (volume(),), **fields)


def apart(row: Service) -> Service:
    """Return the service that asks for a volume on each node."""
    return evolve(row, spec=evolve(row.spec, labels={TOGETHER: "false"}))


def held(
    service: str = "db", slot: str = "1", on: Node = N1, *names: str, at: int = 1
) -> HeldVolumes:
    return HeldVolumes(
        service=service,
        slot=slot,
        node_id=on.id,
        names=names or ("data",),
        placed_at=Index(at),
        version=Version(at + 1),
    )


def ended(of: Service, slot: int = 1, on: Node = N1) -> Task:
    return task(of, slot, on, TaskState.FAILED, id=f"{of.spec.name}-{slot}-ended", ran_ms=5)


def unnamed(task: Task) -> Task:
    return evolve(task, status=evolve(task.status, has_unnamed_volumes=True))


def created(before: View, **silent: int) -> Mapping[str, str | None]:
    """The nodes of the tasks that a pass creates, by service and slot."""
    found = of_kind(decided(before, silent=silent), CreateTask)
    return {
        f"{before.services[command.service_id].spec.name}.{command.slot}": command.node_id
        and before.nodes[command.node_id].name
        for command in found
    }


# --- what is remembered -------------------------------------------------------------------------


def test_what_ran_says_where_the_data_is() -> None:
    db = database()
    before = view([N1], [db], [task(db, 1, N1)])
    decision = decided(before)
    names = ("data",)
    assert decision.commands == (
        HoldVolumes(service="db", slot="1", node_id=N1.id, names=names, placed_at=Index(1)),
    )
    after = carried_out(before, decision)
    assert ("data",) == after.held_volumes["db.1"].names
    assert () == decided(after).commands


def test_what_ran_before_the_last_manager_was_upgraded_is_written_then() -> None:
    db = database()
    before = view([N1, N2], [db], [task(db, 1, N1)])
    assert () == decided(before, dirty=frozenset({(Table.SERVICES, "other")})).commands
    assert [HoldVolumes] == kinds(decided(before, dirty=frozenset({(Table.NODES, N2.id)})))


def test_what_never_ran_holds_nothing() -> None:
    db = database()
    assert () == decided(view([N1], [db], [task(db, 1, N1, TaskState.STARTING)])).commands


@pytest.mark.parametrize(
    "shared",
    [
        volume(driver="rexray"),
        volume(driver="local", driver_options={"type": "nfs", "o": "addr=10.0.0.9,rw"}),
        volume(driver_options={"type": "cifs", "device": "//10.0.0.9/data"}),
        volume(driver_options={"type": "tmpfs", "device": "tmpfs"}),
        volume(None),
        Mount(kind=MountKind.BIND, source="/srv", target="/srv", read_only=True),
    ],
)
def test_volumes_that_hosts_share_or_that_have_no_name_bind_nobody(shared: Mount) -> None:
    db = database("db", shared)
    assert () == decided(view([N1], [db], [task(db, 1, N1)])).commands


def test_an_older_task_says_nothing_new() -> None:
    db = database()
    new = evolve(task(db, 1, N2), fencing=Fencing(index=Index(5)))
    before = view([N1, N2], [db], [ended(db), new], held_volumes=[held(on=N2, at=5)])
    assert () == decided(before).commands


# --- where a slot goes --------------------------------------------------------------------------


def test_a_database_that_crashed_returns_to_its_volume_though_other_nodes_are_empty() -> None:
    db, web = database(), service("web", replicas=3)
    others = [task(web, slot, N1) for slot in (1, 2, 3)]
    before = view([N1, N2], [db, web], [ended(db), *others])
    assert {"db.1": "n1"} == created(before)


def test_a_database_that_is_updated_stays_with_its_volume() -> None:
    db, web = database(revision=2), service("web", replicas=3)
    others = [task(web, slot, N1) for slot in (1, 2, 3)]
    before = view([N1, N2], [db, web], [task(db, 1, N1, revision=1), *others])
    assert {"db.1": "n1"} == created(before)


def test_a_stack_that_is_deployed_again_finds_its_data() -> None:
    db = database(replicas=3)
    rows = [held("db", "1", N3), held("db", "2", N1), held("db", "3", N2)]
    before = view([N1, N2, N3], [db], held_volumes=rows)
    assert {"db.1": "n3", "db.2": "n1", "db.3": "n2"} == created(before)


def test_a_further_slot_that_may_run_apart_starts_anywhere_and_is_bound_from_then_on() -> None:
    db = apart(database(replicas=2))
    before = view([N1, N2], [db], [task(db, 1, N1)])
    decision = decided(before)
    assert {"db.2": "n2"} == created(before)
    [new] = of_kind(decision, CreateTask)
    after = carried_out(before, decision)
    running = evolve(after.tasks[new.task_id], status=task(db, 2, N2).status)
    rows = [t for t in after.tasks.values() if t.id != new.task_id]
    again = view([N1, N2], [db], [*rows, running], held_volumes=after.held_volumes.values())
    [note] = decided(again).commands
    assert isinstance(note, HoldVolumes)
    assert ("2", N2.id) == (note.slot, note.node_id)


def test_while_its_node_is_down_nothing_starts_on_an_empty_volume() -> None:
    db = database()
    before = view([DOWN, N2], [db], [task(db, 1, DOWN)])
    assert [HoldVolumes] == kinds(decided(before, silent={"n1": 9_000_000}))
    crashed = view([DOWN, N2], [db], [ended(db)])
    [made] = of_kind(decided(crashed, silent={"n1": 9_000_000}), CreateTask)
    assert None is made.node_id
    assert (
        "its volume data is on n1, which is down; to start it without that data: "
        "meshswarm volume forget data --node n1" == made.message
    )


def test_a_service_may_say_beforehand_that_it_starts_empty_when_its_node_is_lost() -> None:
    db = database(on_lost_node=LostNode.EMPTY)
    before = view([DOWN, N2], [db], [task(db, 1, DOWN)])
    assert 1 == len(of_kind(decided(before, silent={"n1": 9_000}), LoseTask))
    assert {"db.1": "n2"} == created(before, n1=9_000)


def test_a_user_who_forgets_the_volumes_lets_the_slot_start_without_them() -> None:
    db = database()
    before = view([DOWN, N2], [db], [task(db, 1, DOWN)], held_volumes=[held()])
    forgotten = commit(before, ForgetVolumes(node_id=N1.id, names=("data",)))
    assert None is forgotten.outcome.error
    changed = frozenset(forgotten.changed)
    decision = decided(forgotten.view, dirty=changed, silent={"n1": 9_000})
    assert [LoseTask, CreateTask] == kinds(decision)
    [made] = of_kind(decision, CreateTask)
    assert N2.id == made.node_id
    assert () == decided(carried_out(forgotten.view, decision), silent={"n1": 9_000}).commands


def test_a_slot_of_a_removed_node_waits_too() -> None:
    db = database()
    [made] = of_kind(decided(view([N2], [db], held_volumes=[held()])), CreateTask)
    assert "its volume data is on id-n1, which has left the cluster" in made.message


def test_an_external_volume_is_looked_for_elsewhere_when_its_node_is_lost() -> None:
    db = database("db", volume(external=True))
    assert {"db.1": "n1"} == created(view([N1, N2], [db], [ended(db)]))
    assert {"db.1": "n2"} == created(view([DOWN, N2], [db], [ended(db)]), n1=9_000)


def test_why_says_where_the_data_is_and_names_the_command() -> None:
    db = database()
    down = view([DOWN, N2], [db], [task(db, 1, DOWN)], held_volumes=[held()])
    [slot] = why(down, db, NOW_MS).slots
    assert (
        "its node is down: ; it goes on there when the node returns, because its volume data is "
        "there; to start it elsewhere without that data: meshswarm volume forget data --node n1"
        == slot.message
    )
    waiting = view([DOWN, N2], [db], [ended(db), task(db, 1)], held_volumes=[held()])
    [slot] = why(waiting, db, NOW_MS).slots
    assert {"n1": ("is down",), "n2": ("lacks data, which it must have",)} == slot.refusals


# --- names that differ by slot --------------------------------------------------------------------


def test_a_volume_of_each_slot_is_remembered_by_its_name_at_the_engine() -> None:
    """Users forget and remove it by this name, and the other slots keep theirs."""
    db = database("db", volume("{{.Service.Name}}-{{ .Task.Slot }}"), replicas=2)
    before = view([N1, N2], [db], [task(db, 1, N1), task(db, 2, N1)])
    after = carried_out(before, decided(before))
    assert [("db-1",), ("db-2",)] == [after.held_volumes[key].names for key in ("db.1", "db.2")]
    assert () == decided(after).commands
    rows = after.held_volumes.values()
    assert {"db.1": "n1", "db.2": "n1"} == created(view([N1, N2], [db], held_volumes=rows))
    freed = commit(
        view([DOWN, N2], [db], held_volumes=rows), ForgetVolumes(node_id=N1.id, names=("db-1",))
    )
    assert {"db.1": "n2", "db.2": None} == created(freed.view, n1=9_000)


# --- volumes that a slot no longer uses ---------------------------------------------------------


def moved_to(on: Node, after: View, db: Service) -> View:
    """The view once a task of this service has run on the node and was recorded."""
    newest = evolve(task(db, 1, on), fencing=Fencing(index=Index(50)))
    now = view([N1, N2, N3], [db], [newest], held_volumes=after.held_volumes.values(), index=60)
    return carried_out(now, decided(now))


def test_a_service_that_uses_its_former_volume_again_returns_to_the_node_that_has_it() -> None:
    """The volume was renamed, and the service moved; then the name was corrected."""
    first, second = database(), database("db", volume("daten"))
    renamed = moved_to(N2, view(held_volumes=[held(on=N3)]), second)
    row = renamed.held_volumes["db.1"]
    assert (N2.id, ("daten",), {"data": N3.id}) == (row.node_id, row.names, row.elsewhere)
    rows = renamed.held_volumes.values()
    assert {"db.1": "n3"} == created(view([N1, N2, N3], [first], held_volumes=rows))
    assert {"db.1": "n2"} == created(view([N1, N2, N3], [second], held_volumes=rows))
    back = moved_to(N3, renamed, first).held_volumes["db.1"]
    assert (N3.id, ("data",), {"daten": N2.id}) == (back.node_id, back.names, back.elsewhere)


def test_another_service_finds_a_volume_that_its_last_user_has_left() -> None:
    row = evolve(held("db", "1", N2, "daten"), elsewhere={"data": N3.id})
    other = database("other")
    assert {"other.1": "n3"} == created(view([N1, N2, N3], [other], held_volumes=[row]))


def test_a_volume_that_began_anew_elsewhere_takes_the_place_of_the_lost_one() -> None:
    db = database(on_lost_node=LostNode.EMPTY)
    row = moved_to(N2, view(held_volumes=[held()]), db).held_volumes["db.1"]
    assert (N2.id, ("data",), {}) == (row.node_id, row.names, row.elsewhere)


def test_unnamed_volumes_on_another_node_do_not_keep_a_slot_from_its_named_ones() -> None:
    db = database()
    row = evolve(held("db", "1", N2, "daten"), elsewhere={"data": N3.id}, unnamed_of=db.id)
    assert {"db.1": "n3"} == created(view([N1, N2, N3], [db], held_volumes=[row]))


# --- several services and volumes ---------------------------------------------------------------


def test_a_backup_goes_where_the_volume_is() -> None:
    db, backup = database(), database("backup")
    before = view([N1, N2], [db, backup], [task(db, 1, N1)])
    assert {"backup.1": "n1"} == created(before)


def test_services_that_share_a_volume_start_together() -> None:
    before = view([N1, N2, N3], [database("app"), database("web"), service("other")])
    found = created(before)
    assert found["app.1"] == found["web.1"]


def test_services_that_keep_apart_have_a_volume_each_only_if_they_ask_for_that() -> None:
    rule = Placement(affinities=(Affinity(service="a", is_apart=True, is_required=True),))
    a, b = database("a"), database("b", placement=rule)
    assert {"b.1": None} == created(view([N1, N2], [a, b], [task(a, 1, N1)]))
    assert {"b.1": "n2"} == created(view([N1, N2], [a, apart(b)], [task(a, 1, N1)]))


def test_services_on_hosts_of_their_own_have_a_volume_each_only_if_they_ask_for_that() -> None:
    on_n2 = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value="n2")
    a, b = database("a"), database("b", constraints=(on_n2,))
    assert {"b.1": None} == created(view([N1, N2], [a, b], [task(a, 1, N1)]))
    assert {"b.1": "n2"} == created(view([N1, N2], [a, apart(b)], [task(a, 1, N1)]))


def test_volumes_on_different_nodes_are_told_and_none_is_chosen() -> None:
    both = database("both", volume("a"), volume("b"))
    rows = [held("x", "1", N1, "a"), held("y", "1", N2, "b")]
    [made] = of_kind(decided(view([N1, N2], [both], held_volumes=rows)), CreateTask)
    assert None is made.node_id
    assert (
        "no node has all of its volumes: a on n1; b on n2; "
        "to begin with an empty volume, give one of them another name" == made.message
    )
    lost = view([DOWN, N2], [both], held_volumes=rows)
    [made] = of_kind(decided(lost, silent={"n1": 9_000}), CreateTask)
    assert (
        "no node has all of its volumes: a on n1; b on n2; to start it without that data: "
        "meshswarm volume forget a --node n1" == made.message
    )


# --- with everything else that moves tasks ------------------------------------------------------


def test_a_drain_leaves_the_slot_that_has_its_data_there_and_says_so() -> None:
    db = database()
    one = task(db, 1, DRAINED)
    before = view([DRAINED, N2], [db], [one], held_volumes=[held()])
    assert () == decided(before).commands
    assert why_here(before, one, NOW_MS) == (
        "its volume data is there; to keep it there: meshswarm node activate n1; "
        "to move it: meshswarm volume move data --from n1 --to NODE"
    )


@pytest.mark.parametrize("availability", [Availability.PAUSE, Availability.DRAIN])
def test_a_closed_node_with_the_data_is_to_be_activated(availability: Availability) -> None:
    """Forgetting the volume would start the service with an empty one."""
    closed = evolve(N1, availability=availability, drain_by_ms=NOW_MS)
    [made] = of_kind(decided(view([closed, N2], [database()], held_volumes=[held()])), CreateTask)
    assert made.message.startswith("its volume data is on n1, which is ")
    assert made.message.endswith("; to start it there: meshswarm node activate n1")


def test_nobody_is_advised_to_forget_data_on_a_node_that_is_up() -> None:
    on_n2 = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value="n2")
    db = database(constraints=(on_n2,))
    [made] = of_kind(decided(view([N1, N2], [db], held_volumes=[held()])), CreateTask)
    assert "its volume data is on n1, which lacks node.hostname==n2" == made.message


def test_what_crashes_on_a_drained_node_starts_there_again_until_the_deadline() -> None:
    db = database()
    assert {"db.1": "n1"} == created(view([DRAINED, N2], [db], [ended(db)]))
    over = evolve(DRAINED, drain_by_ms=NOW_MS)
    assert {"db.1": None} == created(view([over, N2], [db], [ended(db)]))


def test_two_tasks_never_have_one_volume_at_a_time() -> None:
    update = UpdatePolicy(order=UpdateOrder.START_FIRST)
    db = database(revision=2, update=update)
    before = view([N1, N2], [db], [task(db, 1, N1, revision=1)], held_volumes=[held()])
    decision = decided(before)
    assert [SetDesired] == [kind for kind in kinds(decision) if kind is SetDesired]
    [made] = of_kind(decision, CreateTask)
    assert (N1.id, DesiredState.READY) == (made.node_id, made.desired)


def test_an_update_that_forbids_the_node_of_the_data_leaves_the_old_task_alone() -> None:
    on_n2 = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value="n2")
    db = database(revision=2, constraints=(on_n2,))
    before = view([N1, N2], [db], [task(db, 1, N1, revision=1)], held_volumes=[held()])
    assert [] == of_kind(decided(before), SetDesired)


def test_a_rebalance_moves_nothing_that_has_volumes() -> None:
    db, web = database(replicas=4), service("web", replicas=4)
    on_n1 = [task(db, slot, N1) for slot in range(1, 5)]
    assert () == plan(view([N1, N2], [db], on_n1), NOW_MS)
    on_n1 = [unnamed(task(web, slot, N1)) for slot in range(1, 5)]
    assert () == plan(view([N1, N2], [web], on_n1), NOW_MS)


# --- unnamed volumes ----------------------------------------------------------------------------


def test_unnamed_volumes_keep_a_slot_on_its_node_while_it_lives() -> None:
    web = service("web")
    assert {"web.1": "n1"} == created(view([N1, N2], [web], [unnamed(ended(web))]))
    before = view([N1, N2], [web], [unnamed(ended(web))])
    [made] = of_kind(decided(before, silent={"n1": 2_500}), CreateTask)
    assert None is made.node_id
    assert "its unnamed volumes are on n1, which is silent" in made.message


def test_unnamed_volumes_are_lost_with_their_node_and_that_is_said() -> None:
    web = service("web")
    before = view([DOWN, N2], [web], [unnamed(task(web, 1, DOWN))])
    decision = decided(before, silent={"n1": 9_000})
    [lost] = of_kind(decision, LoseTask)
    assert "node n1 is down, and its unnamed volumes with it" == lost.message
    assert {"web.1": "n2"} == created(before, n1=9_000)


def test_unnamed_volumes_go_with_their_service() -> None:
    web = service("web")
    row = evolve(held("web"), names=(), unnamed_of=ServiceId("id-of-the-removed-one"))
    busy = service("busy", replicas=3)
    tasks = [task(busy, slot, N1) for slot in (1, 2, 3)]
    assert {"web.1": "n2"} == created(view([N1, N2], [web, busy], tasks, held_volumes=[row]))


def test_unnamed_volumes_keep_a_slot_on_a_drained_node_until_they_are_forgotten() -> None:
    web = service("web")
    one = unnamed(task(web, 1, DRAINED))
    before = view([DRAINED, N2], [web], [one])
    before = carried_out(before, decided(before))
    assert () == decided(before).commands
    assert (
        "its unnamed volumes are there; to keep it there: meshswarm node activate n1"
        == why_here(before, one, NOW_MS)
    )
    forgotten = commit(before, ForgetVolumes(node_id=N1.id, names=("web.1",)))
    assert None is forgotten.outcome.error
    assert {"web.1": "n2"} == created(forgotten.view)


def test_a_removed_service_lets_go_of_its_volume_before_its_successor_starts() -> None:
    db, old = database(), evolve(database(), id=ServiceId("id-old"))
    stopping = evolve(task(old, 1, N1, id="old"), desired=DesiredState.REMOVE)
    before = view([N1, N2], [db], [stopping], held_volumes=[held()])
    [made] = of_kind(decided(before), CreateTask)
    assert None is made.node_id
    assert "n1, which still stops the removed service of that name" in made.message
    over = evolve(stopping, status=evolve(stopping.status, state=TaskState.SHUTDOWN))
    assert {"db.1": "n1"} == created(view([N1, N2], [db], [over], held_volumes=[held()]))


def test_limits_count_those_first_who_can_be_in_one_place_only() -> None:
    once = Placement(max_replicas_per_node=1)
    db = apart(database(replicas=2, placement=once))
    before = view([N1, N2], [db], held_volumes=[held("db", "2", N2)])
    assert {"db.1": "n1", "db.2": "n2"} == created(before)


def test_a_global_service_is_where_it_is() -> None:
    agent = database("agent", mode=Mode.GLOBAL)
    before = view([N1, N2], [agent], [task(agent, 0, N1)])
    decision = decided(before)
    assert {"agent.0": "n2"} == created(before)
    assert [N1.id] == [note.slot for note in of_kind(decision, HoldVolumes)]


def test_held_volumes_wake_the_controllers() -> None:
    db = database()
    waiting = task(db, 1, id="waiting")
    before = view([N2], [db], [waiting])
    changed = frozenset({(Table.HELD_VOLUMES, "db.1")})
    assert 1 == len(decided(before, dirty=changed).commands)


def test_a_removed_service_that_ran_is_noted_for_its_next_deploy():
    db = database()
    before = commit(view([N1], [db], [ended(db)]), RemoveService(service_id=db.id)).view
    (command,) = of_kind(decided(before), HoldVolumes)
    assert (command.service, command.slot, command.node_id) == ("db", "1", N1.id)
