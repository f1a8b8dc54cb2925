"""Which tasks get traffic, and what users are told about it."""

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.ids import TaskId
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.node import NodeState
from meshswarm.model.task import DesiredState, Health, Reason, TaskState
from meshswarm.network.endpoints import Standing, chosen, endpoint_of, standing_of
from meshswarm.network.routes import routes_of
from meshswarm.network.traffic_report import traffic_changes, traffic_sentences
from meshswarm.store.view import View
from tests.support.builders import node, service, task, view

WEB = service("web", ports=(Port(target=80, published=8080, is_ingress=True),))
N1, N2 = node("n1"), node("n2")

conditions = st.tuples(
    st.just(TaskState.RUNNING) | st.sampled_from(TaskState),
    st.sampled_from([DesiredState.RUNNING, DesiredState.SHUTDOWN]),
    st.sampled_from(Health),
)


@st.composite
def views(draw: st.DrawFn) -> View:
    nodes = (N1, evolve(N2, state=draw(st.sampled_from(NodeState))))
    tasks = [
        task(WEB, slot, nodes[slot % 2], state, desired=desired, health=health)
        for slot, (state, desired, health) in enumerate(draw(st.lists(conditions, max_size=4)), 1)
    ]
    return view(nodes, [WEB], tasks)


def served(of: View) -> set[TaskId]:
    endpoints = (one for row in of.tasks.values() if (one := endpoint_of(of, row)))
    return {endpoint.task_id for endpoint in chosen(endpoints)}


@given(views())
def test_healthy_tasks_get_all_traffic_and_failing_ones_never_any(of: View) -> None:
    silent = {n.id for n in of.nodes.values() if n.state in (NodeState.SUSPECT, NodeState.DOWN)}
    rows = [task for task in of.tasks.values() if task.status.state is TaskState.RUNNING]
    usable = {t.id for t in rows if t.status.health not in (Health.UNHEALTHY, Health.NOT_READY)}
    healthy = {t.id for t in rows if t.is_live and t.is_healthy and t.node_id not in silent}
    assert served(of) <= usable
    assert bool(served(of)) == bool(usable)
    assert not healthy or healthy == served(of)


@given(views(), views(), st.integers(0, 4))
def test_the_reported_changes_are_the_real_ones(before: View, other: View, kept: int) -> None:
    rows = {**other.tasks, **{task.id: task for task in before.tasks.values() if task.slot <= kept}}
    after = view(other.nodes.values(), [WEB], rows.values())
    ids = [
        task_id
        for task_id in {*before.tasks, *rows}
        if before.tasks.get(task_id) != rows.get(task_id)
    ]
    reported = [
        (report.task_id, report.gets_traffic)
        for report in traffic_changes(before, after, ids, [N2.id])
    ]
    assert sorted(reported) == sorted(
        (task_id, task_id in served(after)) for task_id in served(before) ^ served(after)
    )


def test_tasks_serve_on_while_their_node_restarts() -> None:
    restarting = evolve(N1, state=NodeState.SUSPECT, restart_ms=60_000)
    assert standing_of(task(WEB, 1, N1), restarting) is Standing.SERVING


def test_only_valid_ports_on_all_addresses_lead_to_a_task() -> None:
    row = task(WEB, 1, N1)
    published = ("", "127.0.0.1:1->80/tcp", "0.0.0.0:65536->80/tcp", "0.0.0.0:32768->80/tcp")
    row = evolve(row, status=evolve(row.status, published=published))
    found = endpoint_of(view([N1], [WEB], [row]), row)
    assert {"80/tcp": 32768} == (found and found.host_ports)


def test_the_sentences_say_who_gets_traffic_and_why_others_do_not() -> None:
    tasks = [task(WEB, 1, N1, health=Health.NOT_READY), task(WEB, 2, N1, health=Health.STARTING)]
    assert list(traffic_sentences(view([N1], [WEB], tasks), WEB)) == [
        "web is reached on every node at 8080/tcp",
        "traffic goes to web.2 on n1: the health check has not passed yet, but no task is fitter",
        "no traffic goes to web.1 on n1: the readiness probe fails",
    ]
    nobody = "no task gets traffic, so new connections fail"
    assert nobody in traffic_sentences(view([N1], [WEB], tasks[:1]), WEB)


def test_the_sentences_say_which_ports_are_private() -> None:
    ports = (*WEB.spec.task.ports, Port(target=5432, published=5432, is_ingress=True))
    both = service("web", ports=ports)
    said = next(iter(traffic_sentences(view([N1], [both], []), both)))
    assert said.endswith("8080/tcp; on every node at 5432/tcp, from private networks only")


def test_a_task_that_is_being_fenced_is_not_said_to_fail_its_probe() -> None:
    row = task(WEB, 1, N1, health=Health.NOT_READY)
    row = evolve(row, status=evolve(row.status, reason=Reason.FENCED))
    said = "no traffic goes to web.1 on n1: its node is stopping it"
    assert said in traffic_sentences(view([N1], [WEB], [row]), WEB)


def test_an_endpoint_has_the_names_by_which_its_container_knows_itself() -> None:
    rabbit = service("rabbit", options={"hostname": "mq-{{.Task.Slot}}.{{.Node.Hostname}}"})
    row = evolve(task(rabbit, 2, N1), addresses={"net": "10.208.22.1"})
    row = evolve(row, status=evolve(row.status, runtime_id="0123456789abcdef"))
    endpoint = endpoint_of(view([N1], [rabbit], [row]), row)
    assert endpoint is not None
    assert {row.name, "0123456789ab", "mq-2.n1"} == set(endpoint.names)


def test_a_task_whose_engine_is_away_gets_traffic_only_as_the_last_one() -> None:
    unseen, other = task(WEB, 1, N1, reason=Reason.RUNTIME_UNAVAILABLE), task(WEB, 2, N2)
    both = view([N1, N2], [WEB], [unseen, other])
    assert {other.id} == served(both)
    assert {unseen.id} == served(view([N1], [WEB], [unseen]))
    said = list(traffic_sentences(both, WEB))
    assert "no traffic goes to web.1 on n1: the engine does not answer" in said


def test_a_service_with_only_internal_networks_publishes_no_port() -> None:
    back = NetworkUse(name="back", internal=True)
    db = service("db", ports=WEB.spec.task.ports, networks=(back,))
    state = view([N1], [db], [task(db, 1, N1)])
    routes = routes_of(state)
    assert [(), ()] == [routes.services[db.id].ports, *(t.ports for t in routes.tasks.values())]
    assert [] == list(traffic_sentences(state, db))


def test_a_lost_task_is_named_only_until_it_has_a_successor() -> None:
    lost = task(WEB, 1, N1, TaskState.LOST, id="lost")
    successor = task(WEB, 1, id="next", created_at_ms=lost.created_at_ms + 1)
    named = "no traffic goes to web.1 on n1: the task was lost with its node"
    assert named in traffic_sentences(view([N1], [WEB], [lost]), WEB)
    assert list(traffic_sentences(view([N1], [WEB], [lost, successor]), WEB)) == [
        "web is reached on every node at 8080/tcp",
        "no task gets traffic, so new connections fail",
    ]
