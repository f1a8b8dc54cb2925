"""Problems name what ran out, what fills a disk, and what has no effect."""

import pytest
from attrs import evolve

from meshswarm.features.alerts.decide.firing import troubles
from meshswarm.model.entry import ENTRY
from meshswarm.model.node_condition import ConditionKind, NodeCondition
from meshswarm.model.resources import Resources
from meshswarm.model.task import TaskState
from meshswarm.model.volume_group import PoolFacts
from meshswarm.reports.event_history import changes, past
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import problems_in
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.routed import host, spec

GIB = 1 << 30


def found(cluster, code, now_ms=NOW_MS):
    return [problem for problem in problems_in(cluster, now_ms) if problem.code is code]


def killed_at(at_ms):
    n1, db = node("n1"), service("db", limits=Resources(memory_bytes=300 << 20))
    running = task(db, 1, n1, TaskState.RUNNING)
    status = evolve(running.status, memory_killed_at_ms=at_ms)
    return view([n1], [db], [evolve(running, status=status)])


def test_a_kill_at_a_memory_limit_is_a_warning_and_an_alert_for_ten_minutes():
    cluster = killed_at(NOW_MS)
    [problem] = found(cluster, Code.MEMORY_LIMIT, NOW_MS + 599_000)
    assert problem.sentence.startswith("db reached its memory limit of 300 MiB: the kernel killed")
    assert problem.command == "meshswarm service update db --limit-memory 600M"
    assert ["memory_limit"] == [alert.kind.value for alert in troubles(cluster, NOW_MS)]
    assert not found(cluster, Code.MEMORY_LIMIT, NOW_MS + 600_000)
    assert not found(killed_at(0), Code.MEMORY_LIMIT)


def test_each_reported_kill_is_an_event():
    before, after = killed_at(NOW_MS - 20_000), killed_at(NOW_MS)
    for events in (past(after), changes(before, after)):
        assert [NOW_MS] == [event.at_ms for event in events if event.event == "process killed"]


def described(*conditions, **facts):
    n1 = node("n1")
    return view([evolve(n1, conditions=conditions, description=evolve(n1.description, **facts))])


@pytest.mark.parametrize(
    ("use", "words", "command"),
    [
        ({}, "it is low", "meshswarm prune --node n1"),
        (
            {"images": GIB, "build cache": 9 * GIB},
            "9.0 GiB of build cache",
            "meshswarm prune --node n1",
        ),
        ({"images": 9 * GIB, "other files": 5}, "9.0 GiB of images", "meshswarm prune --node n1"),
        ({"volume pool": 9 * GIB}, "8.0 GiB of retained old data", "meshswarm backup ls"),
    ],
)
def test_a_low_disk_names_what_fills_it(use, words, command):
    cluster = described(low_disk="it is low", disk_use=use, pool_use={"retained old data": 8 * GIB})
    [problem] = found(cluster, Code.DISK_LOW)
    assert (True, command) == (words in problem.text, problem.command)


@pytest.mark.parametrize("code", [Code.POOL_LOW, Code.NODE_UNHEALTHY])
def test_old_data_in_a_full_pool_goes_before_larger_live_data(code):
    cluster = described(
        NodeCondition(ConditionKind.POOL, "its volume pool is full"),
        volume_pool=PoolFacts(mirror_obstacle="", low_space="it is low"),
        pool_use={"live data": 2 * GIB, "retained old data": GIB},
    )
    [problem] = found(cluster, code)
    assert "2.0 GiB of live data and 1.0 GiB of retained old data" in problem.text
    assert ["meshswarm backup ls", "meshswarm volume ls"] == [x.command for x in problem.remedies]


def test_a_node_without_its_engine_says_that_plain_processes_run():
    cluster = described(NodeCondition(ConditionKind.ENGINE, "its engine does not answer", True))
    assert "plain processes" in found(cluster, Code.NODE_UNHEALTHY)[0].text


def test_an_unused_middleware_is_a_problem_only_with_an_entry():
    labelled = spec("web", host("a"), "middlewares.auth.basicauth.users=a:b")
    web = evolve(service("web"), spec=labelled)
    assert not found(view([], [web]), Code.MIDDLEWARE_UNUSED)
    [problem] = found(view([], [web, service(ENTRY)]), Code.MIDDLEWARE_UNUSED)
    assert problem.sentence == "no router uses the middleware auth of web"
