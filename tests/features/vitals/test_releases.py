"""Releases are judged by their answers, and rollouts follow the verdict."""

import random

import pytest
from attrs import evolve

from meshswarm.entry.traffic import CLIENTS, Counts
from meshswarm.features.vitals.decide import releases
from meshswarm.features.vitals.decide.releases import (
    Comparison,
    Evidence,
    Interval,
    baseline,
    gathered,
    verdict,
)
from meshswarm.model.node import NodeState
from meshswarm.model.rollout import FailureAction, RolloutPhase, UpdateOrder
from meshswarm.model.task import Health, TaskState
from meshswarm.model.vitals import Observation
from meshswarm.reports.problems.listing import problems_in
from meshswarm.store.commands import ResumeRollout
from meshswarm.store.lookups.stopped import stopped
from meshswarm.store.topics.vitals import Observe
from meshswarm.store.view import View
from tests.support.shop import Shop


def answers(requests, errors=0):
    return Counts(requests=requests, errors=errors)


def waiting_shop(replicas=3, option="passhostheader", **policy):
    shop = Shop(replicas, **policy)
    shop.begins()
    shop.do(Observe(row=Observation(service_id=shop.web.id, is_busy=True)))
    shop.deploy("b", labels={f"traefik.http.services.w.loadbalancer.{option}": "true"})
    shop.until(lambda: 2 in shop.running())
    return shop


def watch(shop, counts, seconds=400, first=()):
    """Count `first`, and then the same in each second. Return the seconds until the verdict."""
    known = Evidence(edition=shop.rollout.edition, before=answers(100))
    for second in range(1, seconds):
        shop.now_ms += 1_000
        shop.until(lambda: not shop.movable())
        counted = first[second - 1] if second <= len(first) else counts
        known = gathered(shop.view, shop.web, known, counted, 1.0)
        if command := verdict(shop.view, shop.web, known):
            shop.do(command)
            shop.ends()
            return second
    return None


@pytest.mark.parametrize(
    ("counts", "seconds", "running"),
    [
        ({1: answers(20), 2: answers(10)}, 2, [2, 2, 2]),
        ({1: answers(20), 2: answers(10, 10)}, 1, [1, 1, 2]),
        ({1: answers(2), 2: answers(1, 1)}, 6, [1, 1, 2]),
        ({1: answers(20, 20), 2: answers(10, 10)}, 2, [2, 2, 2]),
        ({}, 15, [2, 2, 2]),
        ({1: answers(20), 2: Counts(requests=40, unknown=40)}, 15, [2, 2, 2]),
        ({1: answers(20), 2: Counts(unreached=5)}, 301, [1, 1, 2]),
        (
            {CLIENTS: answers(30, 9), 1: answers(20), 2: Counts(requests=1, unreached=9)},
            2,
            [1, 1, 2],
        ),
        ({CLIENTS: answers(30), 1: answers(29), 2: Counts(requests=1, unreached=9)}, 15, [2, 2, 2]),
    ],
    ids=[
        "good",
        "bad",
        "bad and quiet",
        "database down",
        "no requests",
        "unknown results",
        "never listens",
        "502",
        "retried",
    ],
)
def test_a_rollout_goes_no_further_before_the_verdict(counts, seconds, running):
    shop = waiting_shop()
    assert (seconds, running) == (watch(shop, counts), shop.running())


def test_a_lost_node_does_not_explain_a_release_that_fails_requests():
    shop = waiting_shop()
    watch(shop, {1: answers(2), 2: answers(1, 1)})
    down = evolve(shop.view.node_named("n1"), state=NodeState.DOWN, since_ms=shop.now_ms)
    found = problems_in(evolve(shop.view, nodes=shop.view.nodes.set(down.id, down)), shop.now_ms)
    causes = {problem.key: problem.cause for problem in found}
    assert ("", "") == (causes["node_down/n1"], causes["rollout_failed/web"])


def test_a_resumed_rollout_is_judged_again():
    shop = waiting_shop()
    for _ in range(2):
        watch(shop, {1: answers(2), 2: answers(1, 1)})
        assert (True, [1, 1, 2]) == (shop.rollout.has_failed, shop.running())
        shop.do(ResumeRollout(service_id=shop.web.id))


def test_a_single_replica_is_compared_with_the_time_before():
    shop = waiting_shop(1, failure_action=FailureAction.ROLLBACK)
    watch(shop, {0: answers(5, 5)})
    assert (RolloutPhase.ROLLED_BACK, [1]) == (shop.rollout.phase, shop.running())


def test_an_outage_that_began_just_before_the_release_is_what_it_is_compared_with():
    def before(*counts):
        return baseline([Interval(0, 0, count) for count in counts])

    assert answers(12, 12) == before(answers(200), answers(6, 6), answers(6, 6))
    assert answers(240, 12) == before(answers(200, 12), answers(40))
    assert Counts() == before()


def test_the_last_answers_of_the_old_task_do_not_end_the_slow_start_of_the_new_one():
    shop = waiting_shop(1, order=UpdateOrder.START_FIRST)
    shop.until_running(2)
    assert [TaskState.RUNNING] == [task.status.state for task in shop.of_revision(1)]
    known = Evidence(edition=shop.rollout.edition, before=answers(100))
    starting = {CLIENTS: answers(4, 4), 0: Counts(unreached=16)}
    for counts in (*3 * [{CLIENTS: answers(4), 0: answers(4)}], *25 * [starting]):
        known = gathered(shop.view, shop.web, known, counts, 1.0)
        assert verdict(shop.view, shop.web, known) is None


def test_a_checked_task_that_fails_requests_leaves_the_old_one_running():
    shop = waiting_shop(1, order=UpdateOrder.START_FIRST)
    shop.report(*shop.of_revision(2), TaskState.RUNNING, health=Health.HEALTHY)
    watch(shop, {1: answers(1), 2: answers(1, 1)})
    assert (True, [1]) == (shop.rollout.has_failed, shop.running())


def test_a_database_that_fails_late_in_the_rollout_is_not_blamed_on_it():
    known = Comparison().after(answers(100), answers(900))
    assert "" == known.after(answers(900, 900), answers(100, 100)).rejection


def test_chance_rarely_rejects_a_release_that_is_as_bad_as_the_old_one():
    rng, rejected = random.Random(1), set()
    for release in range(300):
        known = Comparison()
        for _ in range(30):
            known = known.after(
                *(answers(n, sum(rng.random() < 0.2 for _ in range(n))) for n in (3, 6))
            )
            rejected |= {release} if known.rejection else set()
    assert len(rejected) <= 3


def test_a_sticky_service_is_judged_after_its_last_step():
    shop = waiting_shop(option="sticky.cookie", failure_action=FailureAction.ROLLBACK)
    assert watch(shop, {0: answers(50)}, seconds=4) is None
    shop.until_well(3)
    shop.now_ms += 10_000
    watch(shop, {0: answers(3, 3)})
    assert (RolloutPhase.ROLLED_BACK, [1, 1, 1]) == (shop.rollout.phase, shop.running())


@pytest.mark.parametrize("failing", [answers(9, 9), Counts(failing=3)], ids=["answers", "checks"])
@pytest.mark.parametrize("is_down", [True, False], ids=["down", "stopped"])
def test_a_sticky_service_is_not_blamed_for_its_database(monkeypatch, failing, is_down):
    shop = waiting_shop(option="sticky.cookie")
    database = evolve(shop.web, spec=shop.web.spec if is_down else stopped(shop.web.spec))
    monkeypatch.setattr(View, "services_of", lambda *_: [database])
    monkeypatch.setattr(releases, "is_down", lambda *_: is_down)
    known = Evidence(edition=shop.rollout.edition, before=answers(100))
    for _ in range(400):
        known = gathered(shop.view, shop.web, known, {0: failing}, 1.0)
        assert verdict(shop.view, shop.web, known) is None
    assert {1, 2} == known.serving


def test_a_sticky_service_does_not_blame_the_correction_for_the_errors_of_the_failed_release():
    shop = waiting_shop(option="sticky.cookie")
    shop.until_well(3)
    shop.now_ms += 10_000
    watch(shop, {0: answers(3, 3)})
    assert (True, [2, 2, 2]) == (shop.rollout.has_failed, shop.running())
    shop.deploy("c", labels=shop.web.spec.task.labels)
    shop.until(lambda: 3 in shop.running())

    known = Evidence(edition=shop.rollout.edition, before=answers(100))
    for _ in range(30):
        known = gathered(shop.view, shop.web, known, {0: answers(9, 6)}, 1.0)
        assert verdict(shop.view, shop.web, known) is None
    watch(shop, {0: answers(9)})
    assert (RolloutPhase.COMPLETED, [3, 3, 3]) == (shop.rollout.phase, shop.running())


@pytest.mark.parametrize("option", ["sticky.cookie", "healthcheck.path"])
def test_a_good_release_ends_with_any_balancer(option):
    shop = waiting_shop(option=option)
    watch(shop, {CLIENTS: answers(3), 0 if "sticky" in option else 2: answers(1)})
    assert RolloutPhase.COMPLETED == shop.rollout.phase


UNCHECKED = 29 * [{CLIENTS: answers(30), 1: answers(20), 2: answers(10)}]
"""Traefik sends requests to a new task until its first check, which by default comes after 30 s."""


def test_a_task_that_traefik_leaves_out_stops_the_rollout():
    shop = waiting_shop(option="healthcheck.path")
    watch(shop, {1: Counts(requests=30, passing=2), 2: Counts(failing=1)}, first=UNCHECKED)
    assert ([1, 1, 2], True) == (shop.running(), "`healthcheck`" in shop.rollout.message)


@pytest.mark.parametrize("result", ["passing", "failing"])
def test_a_release_goes_on_when_traefiks_check_finds_old_and_new_tasks_alike(result):
    shop = waiting_shop(option="healthcheck.path")
    seconds = watch(shop, dict.fromkeys((1, 2), Counts(**{result: 1})), first=UNCHECKED)
    assert (30, [2, 2, 2]) == (seconds, shop.running())


def test_a_healthy_task_that_closes_each_connection_is_stopped_at_once():
    shop = waiting_shop(1, order=UpdateOrder.START_FIRST)
    shop.report(*shop.of_revision(2), TaskState.RUNNING, health=Health.HEALTHY)
    seconds = watch(shop, {CLIENTS: answers(20, 10), 1: answers(10), 2: Counts(unreached=10)})
    assert (1, True, [1]) == (seconds, shop.rollout.has_failed, shop.running())
