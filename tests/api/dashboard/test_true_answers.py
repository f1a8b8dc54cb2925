"""Pages say nothing that another page, or the manager that draws them, knows to be false."""

import re

from attrs import evolve

from meshswarm.api.dashboard.drawing import Kind, Subject, drawn
from meshswarm.api.dashboard.lists.choice import list_page
from meshswarm.api.dashboard.models.host_page import host_map
from meshswarm.api.dashboard.models.overview import Filter, flag, overview
from meshswarm.api.dashboard.models.service_page import service_page
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.model.access import Access
from meshswarm.model.job import RunPhase
from meshswarm.model.service import RestartCondition, RestartPolicy
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.lookups.stopped import stopped
from tests.support.builders import NOW_MS
from tests.support.clusters_shown import LED, calm, with_jobs


def scene_of(sketch, quorum=LED):
    return Scene(surveyed(sketch.view(), NOW_MS), quorum)


def answer_of(scene):
    return str(overview(scene, Filter()).says[0])


def test_the_link_of_a_node_asks_what_if_that_node_dies():
    html = drawn(scene_of(calm()), Subject(kind=Kind.HOST, access=Access(), name="shed")).content
    assert ["kill=shed"] == re.findall(r'href="/ui/what-if\?([^"]*)"', html)


def test_a_failed_run_is_no_trouble_on_the_map_once_a_later_run_has_completed():
    home = with_jobs()
    for number, phase in ((1, RunPhase.FAILED), (2, RunPhase.COMPLETE)):
        key = f"id-s_backup-{number}", "run"
        home.rows[key] = evolve(home.rows[key], phase=phase, message="")
    old = home.rows["id-s_backup-1"]
    task = evolve(old.spec.task, restart=RestartPolicy(condition=RestartCondition.NONE))
    old = home.rows[old.id] = evolve(old, spec=evolve(old.spec, replicas=1, task=task))
    home.task(old, 1, "desk", TaskState.FAILED, 9_000, reason=Reason.EXITED, message="exit code 1")
    scene = scene_of(home)
    assert answer_of(scene).startswith("All is well.")
    assert "All 5 nodes are up. They have 0 tasks." == str(host_map(scene).says[0])


def test_all_is_not_well_while_a_manager_is_out_of_reach_and_not_yet_down():
    scene = scene_of(calm(), evolve(LED, unreached=("garage",)))
    said = "cellar does not reach garage. The cluster does not count it as down yet."
    assert (said, said) == (answer_of(scene), str(host_map(scene).says[0]))
    assert ("warn", "1 unreachable") == flag(scene)

    home = calm()
    home.lose("garage", 30, ["desk"])
    assert answer_of(scene_of(home, scene.quorum)).startswith("Node garage is down")


def stop(home, *names, how=stopped):
    for service in (home.rows[f"id-{name}"] for name in names):
        home.rows[service.id] = evolve(service, spec=how(service.spec))
        for task in home.live(service):
            home.end(task, TaskState.SHUTDOWN, 60)
    return scene_of(home)


def labels_of(page):
    return [button.label for button in page.buttons]


def test_a_stopped_service_neither_runs_nor_answers_and_can_be_started():
    assert {"Stop", "Restart"} < {*labels_of(service_page(scene_of(calm()), "shop_web"))}
    assert overview(scene_of(calm()), Filter()).apps.rows
    scene = stop(calm(), "shop_web")
    assert "All is well. 13 services run on 5 nodes, and 1 is stopped." == answer_of(scene)
    assert [] == overview(scene, Filter()).apps.rows
    assert "0 services have an address." == str(list_page(scene, "routes", Access()).says[0])
    page = service_page(scene, "shop_web")
    assert ("shop_web is stopped.", ["Start", "Remove"]) == (str(page.says[0]), labels_of(page))


def test_a_service_without_replicas_offers_no_restart():
    scene = stop(calm(), "shop_web", how=lambda spec: evolve(spec, replicas=0))
    assert ["Scale", "Remove"] == labels_of(service_page(scene, "shop_web"))


def test_a_stack_offers_stop_and_start_as_far_as_they_would_change_it():
    for names, said, labels in (
        ((), "home is well.", ["Stop"]),
        (("home_mqtt",), "home is well.", ["Start", "Stop"]),
        (("home_mqtt", "home_zigbee", "home_assistant"), "home is stopped.", ["Start"]),
    ):
        page = list_page(stop(calm(), *names), "stack", Access(), name="home")
        assert ((said,), labels) == (tuple(page.says[0].lead), labels_of(page))
