"""The search in the logs of all services, and the part of each line that its page shows."""

import asyncio

import pytest

from meshswarm.actions.logs.search import pattern_for, search_logs, searched_services
from meshswarm.answers import TaskLines
from meshswarm.children.dashboard import excerpt
from tests.cli.volumes.standby_cluster import Cluster
from tests.support.clusters_shown import calm, with_jobs

RED = "\x1b[1;31mERROR\x1b[0m: disk full"


@pytest.fixture
def cluster(tmp_path, capsys):
    made = Cluster(tmp_path, capsys)
    many = "image: web, deploy: {replicas: 25}"
    assert 0 == made.deploy(api=many, web=many), made.err
    for number, task in enumerate(made.view.tasks.values()):
        texts = ("far", "before", RED, "after")
        times = tuple(made.view.clock_ms + 100 * line + number for line in range(len(texts)))
        made.written[task.id] = [TaskLines(stream="stdout", times=times, lines=texts)]
    return made


def search(cluster, most):
    told = []
    limits = {"around": 1, "tail": 100, "most": most, "tell": told.append}
    return asyncio.run(search_logs(cluster, "", "error: disk", **limits)), told


def test_all_services_are_read_and_each_match_stays_with_its_context(cluster):
    found, told = search(cluster, 6)
    assert (50, []) == (found.total, told)
    assert 2 * ["before", RED, "after"] == [line.text for line in found.lines]
    last = list(cluster.view.tasks)[-2:]
    assert [key for key in last for _ in range(3)] == [line.task.id for line in found.lines]


def test_each_task_of_a_lost_node_is_named(cluster):
    lost = [task for task in cluster.view.tasks.values() if task.node_id == "idn1"]
    cluster.down = {"n1"}
    cluster.settle()
    cluster.written = {key: cluster.written.get(key, []) for key in cluster.view.tasks}
    found, told = search(cluster, 6)
    assert 50 - len(lost) == found.total
    assert len(lost) == sum("its node is down" in notice.text for notice in told)


def test_a_job_means_all_its_runs_and_a_limited_key_its_own_stacks():
    assert ["s_backup-1", "s_backup-2"] == searched_services(with_jobs().view(), "s_backup")
    own = searched_services(calm().view(), "", ["edge"])
    assert ["edge_dns", "edge_metrics", "edge_proxy"] == own


@pytest.mark.parametrize(("text", "is_found"), [("error: d", True), ("31m", False), (".*", False)])
def test_a_text_is_found_as_people_see_it(text, is_found):
    assert is_found == bool(pattern_for(text).search(RED))


def test_a_long_line_is_cut_around_its_match():
    assert ("", "ERROR: d", "isk full") == excerpt(RED, "error: d", 100)
    assert ("…aaa", "Hit", "bbbbbb…") == excerpt(f"{'a' * 5_000}Hit{'b' * 5_000}", "hit", 12)
