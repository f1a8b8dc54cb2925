"""Pages say nothing that another page, or the manager that draws them, knows to be false."""

import re

from attrs import evolve

from meshswarm.api.dashboard.drawing import Kind, Subject, drawn
from meshswarm.api.dashboard.models.host_page import host_map
from meshswarm.api.dashboard.models.overview import Filter, flag, overview
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.model.access import Access
from meshswarm.model.job import RunPhase
from meshswarm.model.service import RestartCondition, RestartPolicy
from meshswarm.model.task import Reason, TaskState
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
