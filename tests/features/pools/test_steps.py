"""Pools grow and shrink over the real store and controllers, whatever their provider says."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid
from meshswarm.features.pools.decide.capacity import FreeCapacity
from meshswarm.features.pools.decide.provider_answers import ProviderAnswer, Verb, calls_due
from meshswarm.features.pools.decide.steps import DRAIN_MS, decide_pool
from meshswarm.model.node import Availability, NodeRole
from meshswarm.model.node_pool import PoolPhase, PoolSpec
from meshswarm.model.placement import Placement
from meshswarm.model.resources import Resources
from meshswarm.model.service import Mode, RuntimeKind
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.commands import UpdateNode
from meshswarm.store.handlers import members
from meshswarm.store.topics.members import PutClientKey, RemoveMember, SetMemberRole
from meshswarm.store.topics.pools import PutPool, RemovePool, StepPool
from tests.support.builders import node
from tests.support.one_host import Hosts, docker_node
from tests.support.pool_world import IDLE_MS, JOIN_MS, OFFER, World, constrained, draining, grown


def test_a_pool_adds_the_nodes_that_waiting_tasks_need_and_counts_those_on_their_way():
    world = World()
    world.serve(2)
    assert ("", []) == (world.look().why, world.phases)
    world.scale(5)
    world.look()
    assert ["adding", "adding"] == world.phases
    said = "no capacity for 3 tasks of web without 2 more nodes; node 2 of at most 3"
    assert said == world.pool.events[-1].message
    world.scale(6)
    world.declare("q")
    world.look(name="q")
    assert (0, ()) == (world.look().demand.nodes, world.view.node_pools["q"].state.nodes)
    world.scale(12)
    assert world.look().why.endswith("2 more nodes, but the pool is at its maximum of 3")
    world.provide()
    assert (["running"] * 3, {}) == (world.phases, dict(world.view.join_tokens))
    assert {"pool": "p"} == world.view.node_named(world.names[0]).labels


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"reservations": Resources(nano_cpus=3 * 10**9)}, "has fewer than 3 CPUs unreserved"),
        ({"constraints": constrained("q")}, "lacks node.labels.pool==q"),
        ({"platform": "linux/arm64"}, "is linux/amd64, not linux/arm64"),
    ],
)
def test_no_node_is_added_for_tasks_that_it_would_refuse(fields, why):
    world = World()
    world.serve(3, **fields)
    assert (f"web waits, but a new node {why}", []) == (world.look().why, world.phases)


def test_labels_of_the_pool_and_global_services_count_on_a_new_node():
    world = World()
    world.serve(1, "logs", mode=Mode.GLOBAL)
    world.serve(2, constraints=constrained("p"))
    world.provide()
    assert (["running"] * 2, {}) == (world.phases, dict(world.view.unplaced))


def test_a_zone_gets_no_more_nodes_than_max_skew_lets_it_use():
    world = World()
    world.serve(9, placement=Placement(spread_over=("node.labels.pool",), max_skew=1))
    world.provide()
    assert ["running"] * 2 == world.phases


def test_a_node_that_is_smaller_than_its_offer_stops_the_growth():
    world = World(max_nodes=1)
    world.serve(4, reservations=Resources(nano_cpus=2 * 10**9))
    world.provide(cpus=1)
    world.declare(max_nodes=3)
    why = world.look(after_ms=10 * IDLE_MS).why
    assert why.endswith(f"offer, {world.names[0]} has fewer than 2 CPUs unreserved")
    assert ["running"] == world.phases


def test_idle_nodes_go_one_at_a_time_after_the_idle_time_and_leave_the_minimum():
    world = grown(8)
    world.declare(min_nodes=1)
    assert all("no other node has capacity" in note for note in world.look().notes.values())
    world.scale(2)
    world.look()
    assert {"idle for 59 s of 60 s"} == set(world.look(after_ms=IDLE_MS - 1_000).notes.values())
    world.look(after_ms=1_000)
    assert 3 == len(world.view.nodes) - 1 + world.phases.count("removing")
    assert world.phases.count("draining") <= 1
    for _ in range(3):
        verdict = world.provide()
    assert ["idle for 60 s, but the pool's minimum is 1"] == list(verdict.notes.values())
    assert (2, 2) == (len(world.view.nodes), sum(t.is_healthy for t in world.view.tasks.values()))


def test_a_drain_keeps_the_budget_and_the_host_goes_only_after_its_tasks():
    world = draining(max_unavailable=0)
    world.control()
    assert 3 == sum(task.is_live and task.is_healthy for task in world.view.tasks.values())
    world.look()
    assert (["draining"], {}) == (world.phases, calls_due(world.pool, world.now_ms))
    world.settle()
    world.look()
    assert ["removing"] == world.phases
    assert world.view.members[node(world.names[0]).id].is_removed


@pytest.mark.parametrize("cause", ["load", "time", "user"])
def test_a_drain_ends_and_the_node_stays(cause):
    world = draining()
    node_id = node(world.names[0]).id
    if cause == "load":
        world.do(UpdateNode(node_id=node("big").id, availability=Availability.PAUSE))
    elif cause == "user":
        world.do(UpdateNode(node_id=node_id, availability=Availability.ACTIVE))
    world.look(after_ms=DRAIN_MS if cause == "time" else 0)
    assert (["running"], "kept") == (world.phases, world.pool.events[-1].event)
    assert Availability.ACTIVE is world.view.nodes[node_id].availability


def test_a_node_with_volume_data_stays_even_when_it_is_empty_or_down():
    mount = Mount(kind=MountKind.VOLUME, source="data", target="/data")
    world = grown(1, constraints=constrained("p"), mounts=(mount,))
    world.scale(0)
    world.look()
    notes = world.look(after_ms=2 * IDLE_MS).notes
    assert ["it holds the volume data of web"] == list(notes.values())
    world.dead_since[node(world.names[0]).id] = world.now_ms - JOIN_MS
    world.settle()
    notes = world.look(after_ms=2 * JOIN_MS).notes
    assert ["it is down, but it holds the volume data of web"] == list(notes.values())


def test_a_manager_stays_and_the_store_refuses_any_step_that_would_remove_a_working_node():
    world = grown()
    (one,) = world.pool.state.nodes
    state = evolve(world.pool.state, nodes=(evolve(one, phase=PoolPhase.REMOVING),))
    step = StepPool(name="p", version=world.pool.version, state=state)
    with pytest.raises(Conflict, match="not drained"):
        world.do(step)
    world.do(UpdateNode(node_id=one.node_id, availability=Availability.DRAIN))
    with pytest.raises(Conflict, match="still has web"):
        world.do(step)
    with pytest.raises(Conflict, match="changed meanwhile"):
        world.do(evolve(step, version=step.version - 1))
    world.do(SetMemberRole(node_id=one.node_id, role=NodeRole.MANAGER))
    with pytest.raises(Conflict, match="it is a manager"):
        world.do(step)
    assert "it is a manager" == world.look().notes[one.name]


def test_the_host_of_a_node_that_a_user_removed_is_deleted():
    world = grown()
    world.scale(1)
    world.dead_since[node_id := node(world.names[0]).id] = world.now_ms - JOIN_MS
    world.settle()
    world.do(RemoveMember(member_id=node_id))
    world.provide()
    assert [] == world.phases


def test_failed_attempts_are_cleaned_up_and_backed_off_until_a_node_is_ready():
    world = World(min_nodes=2)
    world.look()
    world.look(*(ProviderAnswer(verb=Verb.ADD, node=name, error="quota") for name in world.names))
    assert "the pool pauses for 10 s: `add` failed: quota" == world.pool.events[-1].message
    assert world.provide().why.endswith("next attempt in 10 s")
    world.look(after_ms=10_000)
    (name,) = world.names
    world.token(name)
    world.look(ProviderAnswer(verb=Verb.ADD, node=name))
    assert world.look(after_ms=JOIN_MS).why.endswith("next attempt in 20 s")
    assert "the provider has added it, but it has not joined after 2 min" == world.pool.state.error
    with pytest.raises(Denied):
        world.join(name)
    world.now_ms += 20_000
    world.provide()
    world.provide()
    assert (["running"] * 2, 0) == (world.phases, world.pool.state.failures)


def test_a_token_admits_one_key_under_one_name_and_a_failing_add_costs_no_node_that_joined():
    world = World(min_nodes=1)
    world.look()
    (name,) = world.names
    for number in range(9):
        world.token(name, f"t{number}")
    assert ["t0", "t1", "t2", "t8"] == sorted(world.view.join_tokens)
    with pytest.raises(Denied, match="only for the new node"):
        world.join("other", "t0")
    world.join(name, "t0")
    world.look(ProviderAnswer(verb=Verb.ADD, node=name, error="timed out"))
    assert ["joining"] == world.phases


def test_a_namesake_that_joined_in_another_way_is_not_the_pools():
    world = World(min_nodes=1)
    world.look()
    world.register(name := world.names[0])
    world.settle()
    world.look(after_ms=JOIN_MS)
    assert ["removing"] == world.phases
    assert Availability.ACTIVE is world.view.node_named(name).availability


@pytest.mark.parametrize("error", ["", "no answer"])
def test_no_node_goes_while_the_list_omits_one_or_fails(error):
    world = grown()
    world.scale(0)
    world.look(world.listed(error=error))
    (note,) = world.look(world.listed(error=error), after_ms=IDLE_MS).notes.values()
    assert note.endswith("no node is given up while the provider fails")
    assert 1 == sum(event.event == "failed" for event in world.pool.events)
    world.look(world.listed(*world.names))
    assert ["removing"] == world.phases


def test_foreign_hosts_in_the_list_limit_the_growth_and_are_never_removed():
    world = grown()
    world.look(world.listed(*world.names, "m", "x", "y"))
    assert world.pool.events[-1].message.endswith("m, x, y")
    world.scale(6)
    assert world.look(after_ms=IDLE_MS).why.endswith("at its maximum of 3")
    assert (["running"], {}) == (world.phases, calls_due(world.pool, world.now_ms))


def test_a_failing_remove_is_repeated_and_no_other_node_goes_meanwhile():
    world = grown(6)
    world.scale(0)
    world.look()
    world.now_ms += IDLE_MS
    for _ in range(2):
        world.do(decide_pool(world.view, world.pool, world.now_ms).step)
    (name,) = calls_due(world.pool, world.now_ms)
    world.look(ProviderAnswer(verb=Verb.REMOVE, node=name, error="locked"))
    assert ["removing", "running"] == sorted(world.phases)
    assert {} == calls_due(world.pool, world.now_ms + 9_999)
    assert {name: Verb.REMOVE} == calls_due(world.pool, world.now_ms + 10_000)


def test_a_full_pool_says_that_hosts_count_until_they_are_removed():
    world = World(min_nodes=1, max_nodes=1)
    world.look()
    (name,) = world.names
    why = world.look(ProviderAnswer(verb=Verb.ADD, node=name, error="no such program")).why
    assert why.endswith("at its maximum of 1, counting hosts that are not removed yet")


def test_a_pool_with_nodes_is_deleted_only_on_request_and_bad_settings_are_refused():
    world = draining()
    for wrong in ({"min_nodes": 4}, {"max_nodes": 201}, {"provider": ()}, {"join_ms": 0}):
        with pytest.raises(Invalid):
            world.declare(**wrong)
    with pytest.raises(Conflict):
        world.do(RemovePool(name="p"))
    world.do(RemovePool(name="p", keeps_nodes=True))
    assert {Availability.ACTIVE} == {node.availability for node in world.view.nodes.values()}


def test_a_pool_grows_for_colocated_services_that_no_node_takes():
    hosts = Hosts(docker_node("a"))
    hosts.drain("a")
    hosts.deploy("networks: {default: {enable_ipv6: true}}", web="", db="")
    spec = PoolSpec(
        provider=("x",), max_nodes=3, offer=evolve(OFFER, runtimes=(RuntimeKind.DOCKER,))
    )
    hosts.propose(PutPool(name="p", spec=spec))
    assert 1 == FreeCapacity(hosts.view, hosts.now_ms).demand(hosts.view.node_pools["p"]).nodes


def test_only_the_latest_removed_nodes_stay_among_the_members(monkeypatch):
    monkeypatch.setattr(members, "KEPT_POOL_KEYS", 2)
    world, names = World(), []
    world.do(PutClientKey(name="revoked", public_key=b"r" * 40))
    world.do(RemoveMember(member_id=next(iter(world.view.members))))
    for _ in range(4):
        world.serve(1, constraints=constrained("p"))
        world.provide()
        names += world.names
        world.scale(0)
        world.look()
        world.look(after_ms=IDLE_MS)
        world.provide()
    assert {"revoked", *names[-2:]} == {member.name for member in world.view.members.values()}
