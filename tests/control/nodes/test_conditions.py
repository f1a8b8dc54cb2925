"""A node that cannot serve a task gives it away, unless no other node is better off."""

import re
from functools import reduce

import pytest
from attrs import evolve

from meshswarm.control.nodes.conditions import better_leaders, conditions_of
from meshswarm.model.network import Wire
from meshswarm.model.node_condition import ConditionKind, Symptoms
from meshswarm.model.placement import Placement
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import TaskState
from meshswarm.network.outlook import LinkHealth
from meshswarm.reports.why import why
from tests.support.builders import service_spec
from tests.support.standby_world import A, B, C, StandbyWorld, pooled, symptoms_report

WIRE = Wire(address="192.0.2.1", pool="10.200.0.0/16")


def wired(*reports):
    """Return a, b and c in the overlay, each with the symptoms that it reports."""
    return [
        evolve(node, number=1, symptoms=said, description=evolve(node.description, wire=WIRE))
        for node, said in zip((A, B, C), reports, strict=True)
    ]


def misses(*nodes):
    return Symptoms(unreached=tuple(node.id for node in nodes))


def loses(*nodes):
    return Symptoms(lossy=tuple(node.id for node in nodes))


@pytest.mark.parametrize(
    ("reports", "verdicts"),
    [
        ((misses(C), misses(C), misses(A, B)), ["", "", "overlay"]),
        ((loses(C), misses(C), loses(A, B)), ["", "", "link"]),
        ((misses(B), misses(A), misses()), ["", "", ""]),
        ((misses(B, C), misses(A, C), misses(A, B)), ["shared"] * 3),
    ],
)
def test_only_the_word_of_most_others_makes_a_link_unhealthy(reports, verdicts):
    found = conditions_of(wired(*reports))
    words = ["".join("shared" if a.is_shared else a.kind.value for a in some) for some in found]
    assert verdicts == words


def with_web(**fields):
    world = StandbyWorld()
    world.deploy(service_spec("web", replicas=3, **fields))
    world.wait(60_000)
    return world


def summary(world):
    return "\n".join(why(world.view, world.view.find_service("web"), world.now_ms).summary)


def test_tasks_leave_once_and_do_not_move_back():
    world = with_web()

    world.make_unhealthy(A, ConditionKind.DISK)
    world.wait(30_000)
    moved = world.running()
    world.make_unhealthy(A)
    world.wait(600_000)

    assert (3, {"b", "c"}, moved) == (len(moved), set(moved.values()), world.running())
    assert ["sick", "well"] == [event.event for event in world.view.nodes[A.id].events]


def test_an_unhealthy_pool_moves_no_task_without_a_volume_group():
    world = with_web()
    world.make_unhealthy(A, ConditionKind.BROKEN_POOL)
    world.wait(30_000)
    assert ["a", "b", "c"] == sorted(world.running().values())


@pytest.mark.parametrize("last", [ConditionKind.DISK, ConditionKind.LINK])
def test_nothing_moves_if_all_nodes_are_unhealthy(last):
    world = with_web()
    before = set(world.view.tasks)

    for node, kind in ((A, ConditionKind.DISK), (B, ConditionKind.DISK), (C, last)):
        world.propose(symptoms_report(node, kind))
    world.wait(600_000)

    assert before == set(world.view.tasks)
    assert re.search("so nothing moves|no node that is well takes it", summary(world))


def test_a_task_that_fits_only_an_unhealthy_node_is_restarted_there():
    world = with_web(placement=Placement(max_replicas_per_node=1))
    world.make_unhealthy(A, ConditionKind.LINK)

    world.report(world.view.tasks_on(A.id)[0], TaskState.FAILED)
    world.wait(30_000)

    assert ["a", "b", "c"] == sorted(world.running().values())


def test_only_a_bad_link_costs_the_leadership():
    world = StandbyWorld()
    world.make_unhealthy(A, ConditionKind.LINK)
    world.make_unhealthy(B, ConditionKind.ENGINE)
    assert [[C.id], [], []] == [better_leaders(world.view, node.id) for node in (A, B, C)]


def health_after(rounds):
    """Each round is the share of its pings that are answered."""
    return reduce(lambda link, share: link.after(int(share * link.pings)), rounds, LinkHealth())


@pytest.mark.parametrize(
    ("rounds", "is_unreached", "is_lossy"),
    [
        ([1, 0, 0, 1] * 5, False, False),
        ([1] + [0] * 5, True, False),
        ([0] * 10, False, False),
        ([0.7] * 5, False, True),
        ([0.7] * 5 + [1] * 20, False, True),
        ([0.7] * 5 + [1] * 30, False, False),
    ],
)
def test_blips_and_a_slow_start_are_no_symptoms(rounds, is_unreached, is_lossy):
    link = health_after(rounds)
    assert (is_unreached, is_lossy) == (link.is_unreached, link.is_lossy)


def without_engines(*others):
    """Return a world of plain processes, in which a and then these nodes report a dead engine."""
    only = (RuntimeKind.PROCESS,)
    nodes = [pooled(x, runtimes=only) if x in ("a", *others) else pooled(x) for x in "abc"]
    world = StandbyWorld(*nodes)
    world.deploy(service_spec("web", replicas=3, runtime=RuntimeKind.PROCESS))
    tasks = world.running()
    for node in nodes:
        if node.description.runtimes == only:
            world.make_unhealthy(node, ConditionKind.ENGINE)
            world.wait(5_000)
    return world, tasks


def test_a_missing_engine_counts_only_while_a_service_needs_one():
    world, before = without_engines("b", "c")
    assert before == world.running()
    assert [""] * 3 == [node.why_unhealthy for node in world.view.sorted_nodes()]

    world.deploy(service_spec("box", runtime=RuntimeKind.DOCKER, image="box"))
    world.wait(5_000)
    assert ["its engine fails"] * 3 == [node.why_unhealthy for node in world.view.sorted_nodes()]


def test_plain_processes_stay_and_start_on_a_node_whose_engine_is_missing():
    world, before = without_engines()
    world.deploy(service_spec("box", runtime=RuntimeKind.DOCKER, image="box"))
    world.deploy(service_spec("api", replicas=3, runtime=RuntimeKind.PROCESS))
    world.wait(60_000)

    assert world.view.nodes[A.id].is_unhealthy
    assert before.items() <= world.running().items()
    assert ["api", "web"] == sorted(task.service_name for task in world.view.tasks_on(A.id))
