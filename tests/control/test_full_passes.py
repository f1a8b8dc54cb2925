"""A pass that reaches its limit takes a task away only if its successor has a node."""

from collections import Counter

import pytest
from attrs import evolve

from meshswarm.control.decide import decide
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.pass_state import MAX_COMMANDS, Kept
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import Condition, Dependency, Mode, RuntimeKind
from meshswarm.model.task import Health, TaskState
from meshswarm.store.commands import PutService
from meshswarm.store.view import Table
from tests.control.volumes.test_transfers import World
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.deciding import carried_out, decided

N1 = node("n1", cpus=1_000)
ONE_CPU = Resources(nano_cpus=10**9)
FEW = 20
"""The length of a pass in tests that need as many services."""
CONTAINER = {"runtime": RuntimeKind.DOCKER, "image": "app", "command": ()}


def _sidecar(name, **changes):
    """A service that shares the network of `db`, as a Compose file declares it."""
    after = (Dependency(service="db", condition=Condition.STARTED),)
    return service(name, network_service="db", depends_on=after, **CONTAINER, **changes)


def _settled(source, web, others=(), *, free_cpus, is_silent=False):
    """Let n2 have capacity for so many tasks of `web`, and count the live ones by node at the
    end."""
    world = World()
    tasks = [task(web, slot, source) for slot in range(1, web.spec.replicas + 1)]
    nodes = [source, node("n2", cpus=free_cpus), node("n3", cpus=0.5)]
    world.view = view(nodes, [web, *others], tasks)
    world.silent = {source.name: 900_000} if is_silent else {}
    world.settle()
    own = (task for task in world.view.tasks.values() if task.service_id == web.id and task.is_live)
    return Counter(task.node_id for task in own if task.status.state is not TaskState.LOST)


@pytest.mark.parametrize("name", ["before", "yet-later"])
@pytest.mark.parametrize(("replicas", "free_cpus"), [(3, 1), (300, 100)])
def test_a_silent_node_keeps_what_fits_nowhere_else_beside_a_large_deploy(
    name, replicas, free_cpus
):
    web = service("web", replicas=replicas, reservations=ONE_CPU)
    large = service(name, replicas=MAX_COMMANDS + 100)
    places = _settled(N1, web, [large], free_cpus=free_cpus, is_silent=True)
    assert {"id-n1": replicas - free_cpus, "id-n2": free_cpus} == places


@pytest.mark.parametrize("name", ["before", "yet-later"])
@pytest.mark.parametrize("more", [-5, -4, -3, -2, -1, 100])
def test_a_drained_node_keeps_what_fits_nowhere_else_beside_a_large_deploy(name, more):
    web = service("web", replicas=4, max_unavailable=3, reservations=ONE_CPU)
    large = service(name, replicas=MAX_COMMANDS + more)
    places = _settled(evolve(N1, availability=Availability.DRAIN), web, [large], free_cpus=1)
    assert {"id-n1": 3, "id-n2": 1} == places


@pytest.mark.parametrize("free_cpus", [100, 400, 600])
def test_a_drain_that_fills_its_passes_moves_all_that_fits_and_no_more(free_cpus):
    web = service("web", replicas=600, max_unavailable=600, reservations=ONE_CPU)
    places = _settled(evolve(N1, availability=Availability.DRAIN), web, free_cpus=free_cpus)
    assert Counter({"id-n1": 600 - free_cpus, "id-n2": free_cpus}) == places


@pytest.mark.parametrize("priority", [0, 2])
def test_many_important_tasks_that_fit_nowhere_do_not_hold_up_those_that_fit(priority):
    large = [service(f"s{i}", replicas=30, priority=1, reservations=ONE_CPU) for i in range(10)]
    web = service("web", replicas=40, priority=priority)
    low = service("low", replicas=0)
    world = World()
    tasks = [
        task(service, slot + 1, N1)
        for service in (*large, web)
        for slot in range(service.spec.replicas)
    ]
    nodes = [N1, node("n2", cpus=0.5), node("n3", cpus=0.5)]
    world.view = view(nodes, [*large, web, low], tasks)
    world.silent = {"n1": 900_000}
    world.settle()
    running = (task for task in world.view.tasks.values() if task.status.state is TaskState.RUNNING)
    places = Counter((task.service_id == web.id, task.node_id == N1.id) for task in running)
    assert {(False, True): 300, (True, False): 40} == places


def test_important_tasks_that_fit_nowhere_stay_though_the_attempts_share_a_cache():
    dead = evolve(N1, state=NodeState.DOWN)
    web, low = service("web", replicas=2, priority=1, reservations=ONE_CPU), service("low")
    rows = [task(web, 1, dead), task(web, 2, dead), task(low, 1, small := node("n2", cpus=0.5))]
    liveness = Liveness(silent_ms={dead.id: 900_000, small.id: 0}, observing_ms=1_000_000)
    before = view([dead, small], [web, low], rows)
    assert () == decide(before, None, liveness, LivenessPolicy(), NOW_MS, Kept()).commands


def test_a_dead_node_that_a_repeated_pass_did_not_reach_is_visited_by_the_next():
    first, second = evolve(N1, state=NodeState.DOWN), node("n4", state=NodeState.DOWN)
    web, db = service("web", replicas=260, reservations=ONE_CPU), service("db")
    large = service("large", replicas=300, reservations=ONE_CPU)
    tasks = [*(task(web, slot + 1, first) for slot in range(260)), task(db, 1, second)]
    before = view([first, second, node("n2", cpus=300)], [web, db, large], tasks)
    decision = decided(before, silent={"n1": 900_000, "n4": 900_000})
    assert (Table.NODES, second.id) in decision.revisit


def test_tasks_whose_sidecars_would_fill_the_pass_move_as_far_as_they_fit():
    db = service("db", reservations=ONE_CPU, replicas=260, **CONTAINER)
    sidecar = _sidecar("agent", replicas=260)
    mains = [task(db, slot + 1, N1) for slot in range(260)]
    beside = [evolve(task(sidecar, main.slot, N1), network_task=main.id) for main in mains]
    world = World()
    nodes = [N1, node("n2", cpus=100), node("n3", cpus=0.5)]
    world.view, world.silent = view(nodes, [db, sidecar], mains + beside), {"n1": 900_000}
    world.settle()
    own = (task for task in world.view.tasks.values() if task.service_id == db.id and task.is_live)
    places = Counter(
        address.node_id for address in own if address.status.state is not TaskState.LOST
    )
    assert {"id-n1": 160, "id-n2": 100} == places


def test_a_global_service_on_many_nodes_is_updated_all_at_once():
    nodes = [node(f"n{number}") for number in range(MAX_COMMANDS + 1)]
    agent = service("agent", mode=Mode.GLOBAL, update=UpdatePolicy(parallelism=0))
    world = World()
    world.view = view(nodes, [agent], [task(agent, 0, node) for node in nodes])
    newer = evolve(agent.spec, task=evolve(agent.spec.task, reservations=ONE_CPU))
    assert "" == world.do(PutService(spec=newer))
    assert len(nodes) == sum(task.revision == 2 for task in world.view.tasks.values())


@pytest.mark.parametrize(("cpus", "moved"), [(0.5, 0), (1, 1), (2, 2)])
def test_a_task_whose_sidecars_alone_overfill_a_pass_moves_only_if_it_fits(cpus, moved):
    """`cache` competes with `db` for the other node."""
    needs = {"reservations": ONE_CPU, "priority": 1, **CONTAINER}
    cache, db = service("cache", **needs), service("db", **needs)
    agents = [_sidecar(f"a{i}", priority=1) for i in range(FEW)]
    main, rival = task(db, 1, N1, id="b"), task(cache, 1, N1, id="c")
    beside = [evolve(task(agent, 1, N1), network_task=main.id) for agent in agents]
    nodes = [N1, node("n2", cpus=cpus), node("n3", cpus=0.5)]
    world = World()
    services = [cache, db, *agents, service("low", replicas=0)]
    world.view = view(nodes, services, [main, rival, *beside])
    world.silent, world.most = {"n1": 900_000}, FEW
    world.settle()
    live = [task for task in world.view.tasks.values() if task.is_live]
    place = {task.service_id: task.node_id for task in live}
    assert Counter({"id-n1": 2 - moved, "id-n2": moved}) == Counter([place[db.id], place[cache.id]])
    assert {place[db.id]: len(agents)} == Counter(place[agent.id] for agent in agents)


@pytest.mark.parametrize("main_id", ["a-first", "z-last"])
def test_a_task_whose_sidecars_overfill_a_pass_gets_its_successor_in_that_pass(main_id):
    """Otherwise a command between two passes could take the successor's capacity."""
    dead, db = evolve(N1, state=NodeState.DOWN), service("db", reservations=ONE_CPU, **CONTAINER)
    agents = [_sidecar(f"a{i}") for i in range(FEW)]
    main = task(db, 1, dead, id=main_id)
    beside = [evolve(task(agent, 1, dead), network_task=main.id) for agent in agents]
    before = view([dead, node("n2", cpus=1)], [db, *agents], [main, *beside])
    decision = decided(before, silent={"n1": 900_000}, most=FEW)
    live = (task for task in carried_out(before, decision).tasks.values() if task.is_live)
    assert ["id-n2"] == [task.node_id for task in live if task.service_id == db.id]
    assert len(decision.commands) <= FEW


def test_a_task_gets_its_successor_before_the_services_that_its_loss_lets_start():
    dead, db = evolve(N1, state=NodeState.DOWN), service("db", reservations=ONE_CPU)
    after = (Dependency(service="db", condition=Condition.HEALTHY, is_required=False),)
    agents = [service(f"a{i}", mode=Mode.GLOBAL, priority=1, depends_on=after) for i in range(10)]
    nodes = [node(f"x{number}", cpus=1) for number in range(MAX_COMMANDS // 10)]
    before = view([dead, *nodes], [db, *agents], [task(db, 1, dead, health=Health.STARTING)])
    tasks = carried_out(before, decided(before, silent={"n1": 900_000})).tasks_of(db.id)
    (successor,) = (task for task in tasks if task.is_live)
    assert successor.node_id in {node.id for node in nodes}


def test_a_sidecar_gets_the_resources_that_its_main_container_was_placed_for():
    """`cache` comes between the pass that places `db` and the pass that places `exporter`."""
    dead, db = evolve(N1, state=NodeState.DOWN), service("db", **CONTAINER)
    exporter, large = _sidecar("exporter", reservations=ONE_CPU), service("deploy", replicas=600)
    cache = service("cache", reservations=ONE_CPU, replicas=0)
    main = task(db, 1, dead)
    beside = evolve(task(exporter, 1, dead), network_task=main.id)
    world = World()
    before = view([dead, node("n2", cpus=1)], [cache, db, exporter, large], [main, beside])
    world.silent = {"n1": 900_000}
    world.view = carried_out(before, decided(before, silent=world.silent))
    assert "" == world.do(PutService(spec=evolve(cache.spec, replicas=1)))
    assert ["id-n2"] == [task.node_id for task in world.view.tasks_of(exporter.id) if task.is_live]
