"""A task that shares another one's network runs beside it, and follows it wherever it goes."""

from typing import Any

import pytest
from attrs import evolve

from meshswarm.control.scheduling.rebalance import plan
from meshswarm.ids import TaskId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.placement import Placement, Strategy
from meshswarm.model.resources import DeviceGrant, DeviceOffer, DeviceRequest, Resources
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import Comparison, Constraint, Dependency, Mode, Service
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.reports.why import why
from meshswarm.store.commands import CreateTask, PutService, RestartService, SetDesired
from meshswarm.store.view import Table, View
from tests.support.builders import NOW_MS, commit, node, service, task, view, with_rows
from tests.support.deciding import carried_out, decided, of_kind

N1, N2, N3 = node("n1"), node("n2"), node("n3")
SSD = Constraint(key="node.labels.disk", comparison=Comparison.EQUAL, value="ssd")
ONE_CPU = Resources(nano_cpus=1_000_000_000)


def sidecar(name: str = "client", of: str = "vpn", **fields: Any) -> Service:
    """A service that waits for the other one to start, as the loader of Compose files has it."""
    waits = (Dependency(service=of, restarts=True),)
    return service(name, network_service=of, depends_on=waits, **fields)


def beside(task: Task, main: Task) -> Task:
    return evolve(task, network_task=main.id)


VPN, CLIENT = service("vpn"), sidecar()
VPN_TASK = task(VPN, 1, N1)
CLIENT_TASK = beside(task(CLIENT, 1, N1), VPN_TASK)


def run(before: View, **silent: int) -> View:
    """The view once controllers and agents have nothing more to do; agents of silent nodes do
    nothing."""
    for _ in range(50):
        decision = decided(before, silent=silent)
        after = carried_out(before, decision) if decision.commands else before
        rows = [task for task in after.tasks.values() if _acted(after, task, silent) != task]
        if not decision.commands and not rows:
            return after
        before = with_rows(after, *(_acted(after, task, silent) for task in rows))
    raise AssertionError(f"does not settle: {decision.commands}")


def _acted(after: View, task: Task, silent: dict[str, int]) -> Task:
    state = task.status.state
    if task.node_id is None or state.is_terminal or after.nodes[task.node_id].name in silent:
        return task
    if task.desired > DesiredState.RUNNING:
        state = TaskState.SHUTDOWN
    elif task.desired is DesiredState.RUNNING:
        state = TaskState.RUNNING
    started_at_ms = task.status.started_at_ms or task.created_at_ms
    return evolve(task, status=evolve(task.status, state=state, started_at_ms=started_at_ms))


def places(after: View) -> dict[str, str]:
    """The nodes of the live tasks, by service and slot; each sidecar must have a live main
    container on its node."""
    found = {}
    for each_task in after.tasks.values():
        if each_task.is_live and each_task.node_id is not None:
            found[f"{each_task.service_name}.{each_task.slot}"] = after.nodes[
                each_task.node_id
            ].name
            if each_task.network_task is not None:
                main = after.tasks[each_task.network_task]
                assert (main.is_live, main.node_id) == (True, each_task.node_id)
    return found


def ended(task: Task) -> Task:
    return evolve(task, status=evolve(task.status, state=TaskState.FAILED))


def labelled(of: Node, **labels: str) -> Node:
    return evolve(of, labels=labels)


# --- where it starts ----------------------------------------------------------------------------


def test_it_starts_beside_the_other_task_however_full_that_node_is() -> None:
    crowd = service("web", replicas=3)
    others = [task(crowd, slot, N1) for slot in (1, 2, 3)]
    before = view([N1, N2], [VPN, CLIENT, crowd], [VPN_TASK, *others])
    [made] = of_kind(decided(before), CreateTask)
    assert (N1.id, VPN_TASK.id) == (made.node_id, made.network_task)
    assert VPN_TASK.id == carried_out(before, decided(before)).tasks[made.task_id].network_task


@pytest.mark.parametrize(("of", "what"), [("pid_service", "processes"), ("ipc_service", "memory")])
def test_it_runs_beside_the_other_task_also_for_its_processes_or_memory(of: str, what: str) -> None:
    waits = (Dependency(service="vpn", restarts=True),)
    client = service("client", replicas=2, depends_on=waits, **{of: "vpn"})
    found = places(run(view([N1, N2, N3], [service("vpn", replicas=2), client])))
    assert (found["vpn.1"], found["vpn.2"]) == (found["client.1"], found["client.2"])
    after = run(view([N1], [VPN, client]))
    assert (
        f"it waits for vpn.2, whose {what} it shares" in why(after, client, NOW_MS).slots[0].message
    )


def test_slots_pair_up() -> None:
    vpn, client = service("vpn", replicas=3), sidecar(replicas=3)
    found = places(run(view([N1, N2, N3], [vpn, client])))
    assert len(found) == 6
    assert all(found[f"vpn.{slot}"] == found[f"client.{slot}"] for slot in (1, 2, 3))


def test_slots_pair_up_after_the_first_service_was_scaled_down() -> None:
    """Else the slots of the fullest node go first."""
    vpn, client = service("vpn", replicas=2), sidecar(replicas=2)
    mains = [task(vpn, 1, N1), task(vpn, 2, N1), task(vpn, 3, N2)]
    rows = [beside(task(client, main.slot, N1), main) for main in mains[:2]]
    assert {"vpn.1", "vpn.2", "client.1", "client.2"} == places(
        run(view([N1, N2], [vpn, client], [*mains, *rows]))
    ).keys()
    found = places(run(view([N1, N2], [vpn, client], [mains[0], mains[2], rows[0]])))
    assert {"vpn.1", "vpn.2", "client.1", "client.2"} == found.keys()


def test_each_waits_for_the_task_beside_it_alone() -> None:
    three_cpus = Resources(nano_cpus=3_000_000_000)
    vpn, client = service("vpn", replicas=2, reservations=three_cpus), sidecar(replicas=2)
    after = run(view([N1], [vpn, client]))
    assert {"vpn.1": "n1", "client.1": "n1"} == places(after)
    [waits] = why(after, client, NOW_MS).slots
    assert "it waits until vpn.2, whose network it shares, has a node" == waits.message


def test_those_of_a_global_service_pair_up_by_node() -> None:
    vpn, client = service("vpn", mode=Mode.GLOBAL), sidecar(mode=Mode.GLOBAL)
    after = run(view([N1, N2], [vpn, client]))
    places(after)
    assert [N1.id, N2.id] == sorted(task.node_id or "" for task in after.tasks_of(client.id))


def test_the_first_takes_a_node_that_suits_both() -> None:
    vpn, client = service("vpn", reservations=ONE_CPU), sidecar(constraints=(SSD,))
    nodes = [N1, N2, labelled(N3, disk="ssd")]
    assert {"vpn.1": "n3", "client.1": "n3"} == places(run(view(nodes, [vpn, client])))
    big = sidecar(reservations=Resources(nano_cpus=5_000_000_000))
    nodes = [N1, N2, node("n3", cpus=6)]
    assert {"vpn.1": "n3", "client.1": "n3"} == places(run(view(nodes, [vpn, big])))


def offering(of: Node, **description: Any) -> Node:
    return evolve(of, description=evolve(of.description, **description))


def test_the_first_takes_a_node_that_has_and_allows_what_both_ask_for() -> None:
    camera = DeviceRequest(kind="camera")
    vpn, client = service("vpn", devices=(camera,)), sidecar(devices=(camera,))
    one, two = (DeviceOffer(kind="camera", ids=ids) for ids in (("a",), ("a", "b")))
    nodes = [offering(N1, devices=(one,)), offering(N2, devices=(two,))]
    after = run(view(nodes, [vpn, client]))
    assert {"vpn.1": "n2", "client.1": "n2"} == places(after)
    held = {task.service_name: task.devices for task in after.tasks.values()}
    assert {
        "vpn": (DeviceGrant(kind="camera", ids=("a",)),),
        "client": (DeviceGrant(kind="camera", ids=("b",)),),
    } == held
    strict = offering(N1, forbidden=("bind", "privileged"))
    media = Mount(kind=MountKind.BIND, source="/media", target="/media")
    for powerful in (sidecar(mounts=(media,)), sidecar(options={"privileged": True})):
        assert {"vpn.1": "n2", "client.1": "n2"} == places(run(view([strict, N2], [VPN, powerful])))


def test_one_on_each_node_is_a_limit_for_both() -> None:
    vpn = service("vpn", replicas=2, placement=Placement(strategy=Strategy.BINPACK))
    client = sidecar(replicas=2, placement=Placement(max_replicas_per_node=1))
    found = places(run(view([N1, N2], [vpn, client])))
    assert {"n1", "n2"} == {found["client.1"], found["client.2"]}


def test_a_global_service_follows_one_that_is_on_some_nodes_only() -> None:
    vpn = service("vpn", mode=Mode.GLOBAL, constraints=(SSD,))
    client = sidecar(mode=Mode.GLOBAL)
    after = run(view([N1, N2, labelled(N3, disk="ssd")], [vpn, client]))
    assert [N3.id] == [task.node_id for task in after.tasks_of(client.id)]
    assert (1, 1) == (why(after, client, NOW_MS).desired, why(after, client, NOW_MS).healthy)


def test_a_global_service_is_also_where_its_sidecar_is_not() -> None:
    vpn = service("vpn", mode=Mode.GLOBAL, update=UpdatePolicy(parallelism=0))
    client = sidecar(mode=Mode.GLOBAL, constraints=(SSD,))
    before = run(view([N1, labelled(N2, disk="ssd")], [vpn, client]))
    new = evolve(vpn.spec, task=evolve(vpn.spec.task, command=("new",)))
    after = run(commit(before, PutService(spec=new)).view)
    renewed = [task for task in after.tasks_of(vpn.id) if task.is_live and task.revision == 2]
    assert [N1.id, N2.id] == sorted(task.node_id or "" for task in renewed)


def test_why_says_what_it_waits_for() -> None:
    paused = evolve(N1, availability=Availability.PAUSE)
    nowhere = run(view([paused], [VPN, CLIENT]))
    assert "vpn" in why(nowhere, CLIENT, NOW_MS).slots[0].message
    fast = sidecar(constraints=(SSD,))
    [alone] = why(run(view([N1], [VPN, fast])), VPN, NOW_MS).slots
    assert alone.message == (
        "no suitable node: 1 of 1 lacks node.labels.disk==ssd "
        "(a node must suit client too: they run beside it)"
    )
    two = sidecar(replicas=2)
    [missing] = why(view([N1], [VPN, two], [VPN_TASK, CLIENT_TASK]), two, NOW_MS).slots
    assert "vpn has 1 replica; `meshswarm service scale vpn=2` starts it" in missing.message
    large = sidecar(reservations=Resources(nano_cpus=5_000_000_000))
    [full] = why(view([N1, N2], [VPN, large], [VPN_TASK]), large, NOW_MS).slots
    assert "it runs beside vpn.1.vpn-1 on n1, which has fewer than 5 CPUs" in full.message
    assert {"n1"} == set(full.refusals)


# --- how it follows -----------------------------------------------------------------------------


def test_it_is_renewed_when_the_other_one_crashed() -> None:
    after = run(view([N1, N2], [VPN, CLIENT], [ended(VPN_TASK), CLIENT_TASK]))
    assert {"vpn.1", "client.1"} == places(after).keys()
    assert DesiredState.SHUTDOWN is after.tasks[CLIENT_TASK.id].desired


def started(task: Task, at_ms: int, since_ms: int) -> Task:
    """A task whose container began then, and which has run since."""
    return evolve(task, status=evolve(task.status, started_at_ms=at_ms, since_ms=since_ms))


@pytest.mark.parametrize(("main_ms", "is_renewed"), [(1_000, False), (1_999, False), (9_000, True)])
def test_it_is_renewed_when_the_other_container_was_restarted_in_place(
    main_ms: int, is_renewed: bool
) -> None:
    main = started(VPN_TASK, main_ms, since_ms=2_000)
    before = view([N1], [VPN, CLIENT], [main, started(CLIENT_TASK, 3_000, since_ms=3_100)])
    decision = decided(before, dirty=frozenset({(Table.TASKS, VPN_TASK.id)}))
    stopped = [command.task_id for command in of_kind(decision, SetDesired)]
    assert stopped == ([CLIENT_TASK.id] if is_renewed else [])
    places(run(before))


def test_a_clock_that_was_set_back_is_no_restart() -> None:
    main = started(VPN_TASK, 9_000, since_ms=9_100)
    before = view([N1], [VPN, CLIENT], [main, started(CLIENT_TASK, 3_000, since_ms=3_100)])
    assert () == tuple(decided(before).commands)


def test_it_is_looked_at_when_only_the_other_ones_row_changed() -> None:
    before = view([N1], [VPN, CLIENT], [ended(VPN_TASK), CLIENT_TASK])
    decision = decided(before, dirty=frozenset({(Table.TASKS, VPN_TASK.id)}))
    stopped = [command.task_id for command in of_kind(decision, SetDesired)]
    assert [CLIENT_TASK.id] == stopped


def test_it_takes_no_capacity_from_the_other_one_however_much_it_matters() -> None:
    vpn = service("vpn", mode=Mode.GLOBAL, reservations=ONE_CPU)
    client = sidecar(mode=Mode.GLOBAL, reservations=ONE_CPU, priority=5)
    after = run(view([node("n1", cpus=1)], [vpn, client]))
    assert {"vpn.0": "n1"} == places(after)
    assert "fewer than 1 CPUs unreserved" in why(after, client, NOW_MS).slots[0].message


def test_its_own_crash_leaves_the_other_one_alone_also_on_a_drained_node() -> None:
    for availability in Availability:
        here = evolve(N1, availability=availability)
        before = view([here], [VPN, CLIENT], [VPN_TASK, ended(CLIENT_TASK)])
        after = run(before)
        assert {"vpn.1": "n1", "client.1": "n1"} == places(after)
        assert DesiredState.RUNNING is after.tasks[VPN_TASK.id].desired


def test_an_update_of_the_other_one_renews_both() -> None:
    before = view([N1, N2], [VPN, CLIENT], [VPN_TASK, CLIENT_TASK])
    new = evolve(VPN.spec, task=evolve(VPN.spec.task, command=("new",)))
    for command in (PutService(spec=new), RestartService(service_id=VPN.id)):
        after = run(commit(before, command).view)
        assert {"vpn.1", "client.1"} == places(after).keys()
        assert len(after.tasks_of(CLIENT.id)) == 2, "it was renewed once"


def test_both_leave_a_drained_node_and_a_dead_one() -> None:
    drained, down = evolve(N1, availability=Availability.DRAIN), evolve(N1, state=NodeState.DOWN)
    rows = [VPN_TASK, CLIENT_TASK]
    assert {"vpn.1": "n2", "client.1": "n2"} == places(
        run(view([drained, N2], [VPN, CLIENT], rows))
    )
    dead = run(view([down, N2], [VPN, CLIENT], rows), n1=100_000)
    assert {"vpn.1": "n2", "client.1": "n2"} == places(dead)


def test_both_leave_a_host_that_shuts_down() -> None:
    nodes = [evolve(N1, is_shutting_down=True), N2]
    after = run(view(nodes, [VPN, CLIENT], [VPN_TASK, CLIENT_TASK]))
    assert {"vpn.1": "n2", "client.1": "n2"} == places(after)


def test_both_stay_where_no_other_node_takes_them() -> None:
    down = evolve(N1, state=NodeState.DOWN)
    vpn, client = VPN, sidecar(constraints=(SSD,))
    before = view([down, N2], [vpn, client], [VPN_TASK, CLIENT_TASK])
    assert {"vpn.1": "n1", "client.1": "n1"} == places(run(before, n1=100_000))


def test_its_volume_keeps_both_on_the_node_that_has_it() -> None:
    mount = Mount(kind=MountKind.VOLUME, source="data", target="/data")
    client = sidecar(mounts=(mount,))
    held = HeldVolumes(service="client", slot="1", node_id=N1.id, names=("data",), placed_at=1)
    crowd = service("web", replicas=3)
    others = [task(crowd, slot, N1) for slot in (1, 2, 3)]
    before = view([N1, N2], [VPN, client, crowd], others, held_volumes=[held])
    after = run(before)
    assert ("n1", "n1") == (places(after)["vpn.1"], places(after)["client.1"])
    down = evolve(N1, state=NodeState.DOWN)
    before = view([down, N2], [VPN, client], [VPN_TASK, CLIENT_TASK], held_volumes=[held])
    after = run(before, n1=100_000)
    assert {"vpn.1": "n1", "client.1": "n1"} == places(after)
    assert "meshswarm volume forget data --node n1" in why(after, VPN, NOW_MS).slots[0].message


def test_a_service_that_had_a_network_of_its_own_comes_to_the_other_one() -> None:
    alone = service("client")
    before = view([N1, N2], [VPN, alone], [VPN_TASK, task(alone, 1, N2)])
    after = run(commit(before, PutService(spec=CLIENT.spec)).view)
    assert {"vpn.1": "n1", "client.1": "n1"} == places(after)


def test_data_elsewhere_are_told_with_the_command_that_brings_both_there() -> None:
    mount = Mount(kind=MountKind.VOLUME, source="data", target="/data")
    alone, client = service("client", mounts=(mount,)), sidecar(mounts=(mount,))
    held = HeldVolumes(service="client", slot="1", node_id=N2.id, names=("data",), placed_at=1)
    rows = [VPN_TASK, task(alone, 1, N2)]
    before = view([N1, N2], [VPN, alone], rows, held_volumes=[held])
    after = run(commit(before, PutService(spec=client.spec)).view)
    assert {"vpn.1": "n1", "client.1": "n2"} == places(after), "it runs on as it was"
    said = " ".join(why(after, after.services[client.id], NOW_MS).summary)
    assert "n1, which lacks its data (data)" in said
    assert "`meshswarm service restart vpn`" in said
    both = run(commit(after, RestartService(service_id=VPN.id)).view)
    assert {"vpn.1": "n2", "client.1": "n2"} == places(both)


def test_nothing_is_moved_unasked_that_shares_a_network() -> None:
    vpn, client = service("vpn", replicas=2), sidecar(replicas=2)
    mains = [task(vpn, slot, N1) for slot in (1, 2)]
    rows = [beside(task(client, main.slot, N1), main) for main in mains]
    assert () == plan(view([N1, N2], [vpn, client], [*mains, *rows]), NOW_MS)


def test_services_that_follow_each_other_end_nobodys_pass() -> None:
    """No Compose file says so, but a client may."""
    one, other = sidecar("a", of="b"), sidecar("b", of="a")
    assert {} == places(run(view([N1], [one, other])))
    assert TaskId("a-1") in run(view([N1], [one, other], [task(one, 1, N1)])).tasks
