"""Pages say a reason once and plainly, and a button says its harm before it acts."""

import pytest
from attrs import evolve
from playwright.async_api import expect

from meshswarm.agent.runtimes.docker.engine.errors import pull_failure
from meshswarm.answers import NodeStats
from meshswarm.api.dashboard.models.host_page import host_page
from meshswarm.api.dashboard.models.overview import Filter, flag, overview
from meshswarm.api.dashboard.models.service_page import curves_of, service_page
from meshswarm.api.dashboard.models.services import short_image
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.api.dashboard.models.usage import Sample, Usage
from meshswarm.model.job import RunReason
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import RolloutPhase, RolloutReason
from meshswarm.model.task import Health, Reason
from meshswarm.model.volume import Mount, MountKind
from meshswarm.pacing.wall_clock import now_ms
from tests.support.browser import browsing
from tests.support.builders import NOW_MS, service_spec
from tests.support.clusters_shown import LED, empty, with_jobs
from tests.support.stage import staged

DATA = Mount(kind=MountKind.VOLUME, source="data", target="/data")


def scene(home):
    return Scene(surveyed(home.view(), NOW_MS), LED)


def test_jobs_have_one_list_and_a_cancelled_run_is_no_trouble():
    home = with_jobs()
    home.service("web", "web:1", "desk")
    page = overview(scene(home), Filter())
    assert "Run 2 of job s_backup failed. Every service runs." == str(page.says[0])
    assert ["web"] == [state.name for state in page.rows]
    assert ["s_backup", "s_report"] == [job.name for job in page.jobs]
    assert ("warn", "1 problem") == flag(scene(home))
    key = "id-s_backup-2", "run"
    home.rows[key] = evolve(home.rows[key], reason=RunReason.CANCELLED)
    page = overview(scene(home), Filter())
    assert "All is well. 1 service runs on 5 nodes." == str(page.says[0])
    assert page.jobs[0].detail.startswith("Run 2 is cancelled")


def test_a_failed_pull_is_told_once_and_the_rollback_shows_its_changes():
    home = empty()
    failure = pull_failure("web:2", "manifest for web:2 not found: manifest unknown")
    message = f"1 of 2 slots failed, more than the 0 allowed: web.1: {failure.message}"
    paused = {"phase": RolloutPhase.PAUSED, "reason": RolloutReason.TASKS_FAILED}
    web = home.service("web", "web:1", "attic desk")
    web = home.roll(web, "web:2", 60, message=message, **paused)
    home.reject(web, failure.reason, failure.message, 9)
    page = service_page(scene(home), "web")
    shown = [
        text
        for sentence in page.says
        for text in (str(sentence), *sentence.details * sentence.is_open)
    ]
    assert 1 == sum("cannot be pulled" in text for text in shown)
    assert "The rollout of web failed and is paused." in shown
    assert ["", ""] == [row.detail for row in page.rows]
    assert page.buttons[0].asks.endswith("What changes: image web:2 → web:1.")
    assert page.buttons[1].asks.startswith("Go on with the rollout? The new version has failed")


def test_several_writers_stay_named_on_the_page():
    home = empty()
    db = home.service("db", "postgres", "", replicas=2, mounts=(DATA,))
    home.task(db, 1, reason=Reason.NO_SUITABLE_NODE)
    home.task(db, 2, "desk")
    page = service_page(scene(home), "db")
    assert str(page.says[1]).startswith("All replicas write to the same files")


def test_a_restart_of_replicas_that_serve_is_not_advised():
    home = empty()
    home.task(home.service("web", "web:1", "attic", replicas=2), 2, "desk", health=Health.UNHEALTHY)
    button = overview(scene(home), Filter()).rows[0].button
    assert ("service-restart", False) == (button.verb, button.is_advised)
    assert button == service_page(scene(home), "web").buttons[0]


def test_a_lost_node_has_one_age():
    home = empty()
    home.service("web", "web:1", "desk")
    home.lose("desk", 33)
    home.nodes["desk"] = evolve(home.nodes["desk"], message="nothing was heard from it for 4 s")
    assert home.ago(33) == host_page(scene(home), "desk").says[0].problem.since_ms
    assert "4 s" not in scene(home).survey.listed[0].detail


def test_a_task_that_is_too_large_is_compared_with_the_largest_node():
    home = empty()
    large = evolve(home.nodes["desk"].description, resources=Resources(memory_bytes=128 << 30))
    home.nodes["desk"] = evolve(home.nodes["desk"], description=large)
    web = home.service("web", "w", "", replicas=1, reservations=Resources(memory_bytes=200 << 30))
    home.task(web, 1, reason=Reason.NO_SUITABLE_NODE)
    said = "it needs 200 GiB of memory; the largest node has 128 GiB"
    assert said == scene(home).survey.listed[0].detail


@pytest.mark.parametrize(
    ("cores", "said"),
    [((2, 2, 2), "overloaded"), ((2, 2), ""), ((2, 1, 2), "")],
)
def test_only_minutes_of_full_load_are_an_overload(cores, said):
    stats = NodeStats(at_ns=0, cpus=2, busy_ns=0, memory_bytes=9, memory_used_bytes=1, tasks={})
    series = tuple(Sample(60_000 * minute, used, 1) for minute, used in enumerate(cores))
    usage = Usage(last={"id-desk": stats}, nodes={"id-desk": series})
    assert said == host_page(evolve(scene(empty()), usage=usage), "desk").host.word


def test_the_curve_of_an_idle_service_is_flat():
    assert "100.0,99.6" == curves_of((Sample(0, 0.001, 1),), 0, 0)[0].points


def test_lists_name_the_program_of_a_script():
    spec = service_spec("web", command=("/usr/bin/python3", "-c", "import os\nos.sync()"))
    assert "python3 …" == short_image(spec.task)


@pytest.mark.browser
async def test_questions_warn_beforehand_and_logs_name_a_silent_node(tmp_path, chromium):
    home = empty(now_ms())
    home.service("db", "postgres", "desk", mounts=(DATA,))
    async with (
        staged(tmp_path) as stage,
        browsing(chromium, stage.backend.settings.http_socket) as page,
    ):
        stage.show(home)
        await page.goto("/ui/services/db")
        warning = page.locator("#sure .note")
        await page.click("main >> text=Scale")
        await expect(warning).to_be_hidden()
        for number, harm in (("0", "db stops serving"), ("2", "write to the same files")):
            await page.fill("#sure input", number)
            await expect(warning).to_contain_text(harm)
        await page.keyboard.press("Escape")
        await page.click("main >> text=Restart")
        await expect(warning).to_have_text("The service is down until a new task is ready.")
        await expect(page.locator(":focus")).to_have_text("Cancel")
        await page.keyboard.press("Escape")
        home.lose("desk", 5)
        stage.show(home)
        await expect(page.locator("#log")).to_contain_text("desk does not answer")
