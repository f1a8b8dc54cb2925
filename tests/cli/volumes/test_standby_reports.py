"""The commands, the metrics and the dashboard show the state of the copies."""

import asyncio

from meshswarm.actions.standby.takeovers import copy_statuses
from meshswarm.api.dashboard.models.service_page import service_page
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.api.dashboard.models.usage import Usage
from meshswarm.model.volume_group import PoolFacts
from meshswarm.store.topics.volume_groups import ReportStartCheck
from tests.api.test_metrics import scraped
from tests.cli.volumes.standby_cluster import DB
from tests.support.clusters_shown import LED


def test_simulate_says_what_a_takeover_would_lose(guarded):
    assert 0 == guarded.run("simulate --kill n1 --for 20s"), guarded.err
    loss = "t_db: n2 has taken t_data over from n1, without loss"
    assert f"{loss}; the service is back after about" in " ".join(guarded.out.split())


def test_events_of_a_service_include_those_of_its_volume_group(guarded):
    guarded.down = {"n1"}
    guarded.settle()
    assert 0 == guarded.run("service events t_db --since 9000d"), guarded.err
    assert "n2 has taken t_data over from n1" in " ".join(guarded.out.split())


def test_node_ls_names_a_low_pool(guarded):
    guarded.describe(
        "n2", volume_pool=PoolFacts(mirror_obstacle="", low_space="the pool has only 1 MiB free")
    )
    assert 0 == guarded.run("node ls")
    assert "the pool has only 1 MiB free" in " ".join(guarded.out.split())


def test_metrics_and_the_dashboard_say_whether_a_copy_is_in_sync(guarded):
    def shown():
        view, copies = guarded.view, asyncio.run(copy_statuses(guarded, guarded.view))
        scene = Scene(surveyed(view, view.clock_ms), LED, Usage(copies=copies))
        (fact,) = (fact for fact in service_page(scene, "t_db").facts if fact.name == "Standby")
        return scraped(view).get("standby_lag_seconds n2 t_data"), fact.values

    assert (0, ["n2 in sync"]) == shown()
    guarded.lagging = {"n2"}
    guarded.settle(2)
    assert (None, ["n2 catching up, 0 B received"]) == shown()


def test_commands_say_that_no_standby_could_start_the_service(guarded):
    for node in ("idn3", "idn2"):
        obstacle = "t_db: there is no /etc/site.conf"
        guarded.apply(ReportStartCheck(id=guarded.group.id, node_id=node, obstacle=obstacle))
    started, cause = list(guarded.started), "n2 cannot start t_db: there is no /etc/site.conf"

    def said(line):
        code = guarded.run(line)
        assert cause in " ".join(f"{guarded.out} {guarded.err}".split()), line
        return code

    assert 0 == guarded.deploy(db=DB)
    assert f"t does not survive the loss of n1 because: {cause}" in guarded.err
    said("why t_db")
    said("volume ls -o json")
    said("simulate --kill n1 --for 20s")
    assert "is back" not in guarded.out
    assert 0 != said("volume move t_data --to n2")
    assert 0 != said("node drain n1")
    assert ("n1", 0, started) == (guarded.primary, guarded.group.takeovers, guarded.started)
