"""The list of problems has what the simulator's judges once missed in it."""

import pytest
from attrs import evolve

from meshswarm.model.node import Availability
from meshswarm.model.service import Mode
from meshswarm.reports.problems.listing import problems_in
from tests.support.builders import NOW_MS, node, service, view
from tools.sim.placement.run import Play
from tools.sim.placement.story import App, Host, Step, Story, Verb

HOSTS = tuple(Host(name=name) for name in "abc")


def test_a_global_service_without_any_node_is_a_warning_and_raises_no_alert():
    drained = evolve(node("a"), availability=Availability.DRAIN)
    state = view([drained], [service("agent", mode=Mode.GLOBAL)], [])
    (found,) = (problem for problem in problems_in(state, NOW_MS) if problem.is_trouble)
    said = "agent runs nowhere: each node is drained, or does not meet its constraints"
    assert (said, None) == (found.sentence, found.alert)


@pytest.mark.parametrize(
    "apps",
    [
        [App(name="db", volume="data", standby="postgres")],
        [App(name=name, gib=5, volume=name, standby="true") for name in ("db", "queue")],
        [App(name="web", gib=5, priority=10), *(App(name=x, gib=5) for x in ("blog", "wiki"))],
    ],
    ids=[
        "the copy must follow the new primary",
        "the takeover fills another standby",
        "a replacement preempts another service",
    ],
)
def test_the_indirect_effects_of_a_lost_host_fold_under_it(apps):
    steps = (*(Step(verb=Verb.DEPLOY, app=app) for app in apps), Step(verb=Verb.LOSE, app=apps[0]))
    assert {} == Play(Story(hosts=HOSTS, copy_s=20, steps=steps)).until().objections
