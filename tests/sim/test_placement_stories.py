"""The shortest stories of faults that the placement world has found. No judge objects to them."""

import pytest

from tools.sim.placement.run import Play
from tools.sim.placement.story import App, Host, Step, Story, Verb

A, B, C = (Host(name=name) for name in "abc")
BARE_A, BARE_C = Host(name="a", has_path=False), Host(name="c", has_path=False)
DB = App(name="db", volume="data", standby="postgres")


def deploy(name, then_s=2, **keys):
    return Step(verb=Verb.DEPLOY, app=App(name=name, **keys), then_s=then_s)


def act(verb, node=0, then_s=None):
    return Step(verb=verb, app=DB, node=node, then_s=then_s)


def database(then_s=None, standby="postgres", **keys):
    return deploy("db", then_s, volume="data", standby=standby, **keys)


STORIES = {
    "a database that has never started stays on its drained node": (
        (BARE_A, Host(name="b", has_path=False)),
        (database(2, "true", needs_path=True), act(Verb.DRAIN)),
    ),
    "a set does not move where a set that it needs cannot start": (
        (A, B, BARE_C, Host(name="d")),
        (
            deploy("other", volume="more", standby="postgres", needs_path=True),
            database(affinity="other"),
            act(Verb.MOVE, 2),
        ),
    ),
    "no takeover is promised without a service that the database needs": (
        (A, B),
        (
            deploy("web", 0, only_on="a"),
            deploy("cache", affinity="web"),
            database(affinity="cache"),
            act(Verb.LOSE),
        ),
    ),
    "a set stays if it does not fit beside the service that it needs": (
        (A, B),
        (deploy("other", gib=5, volume="more"), database(None, "true", gib=5, affinity="other")),
    ),
    "a set stays if its own worker would crowd it out again": (
        (A, B),
        (
            database(None, "true", port=8080),
            deploy("worker", None, volume="data", port=8080, priority=5),
        ),
    ),
    "a preempted database takes its synchronous copy in place of the target of its move": (
        (A, B, C),
        (database(gib=2), deploy("vip", 0, gib=7, priority=1, only_on="a"), act(Verb.MOVE, 2)),
    ),
    "a preempted task holds its port against its successor in `why` too": (
        (A,),
        (
            deploy("db", gib=1, volume="data", port=8080, stop_s=3),
            deploy("vip", 0, gib=8, priority=1),
            act(Verb.DRAIN, then_s=2),
        ),
    ),
    "a lost host is why two groups that fail over one by one are apart": (
        (A, B),
        (
            database(2),
            deploy("app", None, volume="more", standby="true", affinity="db"),
            act(Verb.LOSE),
        ),
    ),
    "a crowded group keeps the standby that it has claimed": (
        (A, B, C),
        (
            deploy("db", stack="shop", gib=6, volume="data"),
            deploy("app", stack="shop", gib=4, standby="joint", affinity="db"),
            deploy("queue", None, stack="shop", gib=5, standby="joint"),
        ),
    ),
    "a database comes before the other members of its group": (
        (A, B),
        (
            database(2, "joint", stack="shop", port=8080),
            deploy("other", None, stack="shop", volume="more", standby="joint", port=8080),
            deploy("db", 3, stack="shop", volume="data", port=8080),
            deploy("other", None, stack="shop", volume="more", standby="joint", port=8080),
        ),
    ),
}


@pytest.mark.parametrize("name", STORIES)
def test_no_judge_objects(name):
    hosts, steps = STORIES[name]
    play = Play(Story(hosts=hosts, copy_s=4, steps=steps)).until()
    assert not play.objections, "\n".join(play.lines)
