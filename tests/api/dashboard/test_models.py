"""What the pages say of a view."""

import pytest
from attrs import evolve

from meshswarm.answers import NodeStats, TaskStats
from meshswarm.api.dashboard.models import host_page as maps
from meshswarm.api.dashboard.models import usage as usages
from meshswarm.api.dashboard.models.host_page import host_page
from meshswarm.api.dashboard.models.job_page import job_page
from meshswarm.api.dashboard.models.overview import Filter, flag, overview
from meshswarm.api.dashboard.models.service_page import service_page
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.api.dashboard.models.usage import Usage, curve, with_round
from meshswarm.cli.cluster.summary import summary
from meshswarm.model.autoscale import Autoscale, Metric, Scaling, Step, StepReason, Target
from meshswarm.model.job import Job, Run, RunPhase, Schedule
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.rollout import RolloutPhase, RolloutReason
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import DesiredState, Health, Reason, TaskState
from tests.support.builders import NOW_MS
from tests.support.clusters_shown import LED, LOST, calm, empty, large, troubled, with_jobs
from tests.support.jobs import job_spec
from tests.support.shop import Shop
from tests.support.shop_shown import after_power_cut, shop


def scene(sketch, quorum=LED):
    return Scene(surveyed(sketch.view(), NOW_MS), quorum)


def says(sketch, quorum=LED):
    return [str(sentence) for sentence in overview(scene(sketch, quorum), Filter()).says]


def row(sketch):
    """Condition, cause, detail and command of the first row of the overview."""
    first = overview(scene(sketch), Filter()).rows[0]
    return first.condition, first.cause, first.detail, first.button and first.button.command


def with_web(hosts="attic desk", **fields):
    home = empty()
    return home, home.service("web", "web:1", hosts, **fields)


def crash(home, web, times, state=TaskState.RUNNING, **fields):
    """Let the first replica fail, and give it its next task."""
    home.end(home.live(web)[0], TaskState.FAILED, 3, Reason.EXITED, "exit code 1: no database")
    home.task(web, 1, "attic", state, age_s=1, attempt=times, **fields)


def test_a_cause_is_the_answer_and_the_apps_that_it_has_hit_are_below_it():
    first, second, *others = says(troubled())
    assert first.startswith("Node garage is down, and no further manager may fail. 13 of 14")
    assert second.startswith("media_thumbs is down")
    assert all(other.endswith(" works again.") for other in others)
    assert says(troubled(), LOST)[0].startswith("There is no majority: 1 of 3 managers answers.")
    assert says(troubled(), evolve(LED, leader=None))[0].startswith("The managers have no leader.")


def test_a_lost_host_is_the_answer_if_every_service_runs():
    home = calm()
    home.lose("shed", 30, ["desk"])
    assert "Node shed is down. Every service runs." == says(home)[0]
    assert ("warn", "1 problem") == flag(scene(home))


def test_the_head_counts_the_problems_that_it_leaves_out_and_their_rows_tell_them():
    home = calm()
    for name in home.view().service_ids:
        home.reject(home.rows[f"id-{name}"], Reason.MOUNT_FAILED, "no such path", 9)
    page = overview(scene(home), Filter())
    assert "`meshswarm doctor` lists 9 more problems." == str(page.says[-1])
    assert (14, 5) == (len(page.rows), sum(map(page.tells, page.rows)))


@pytest.mark.parametrize("sketch", [empty, calm, troubled, large, with_jobs, shop, after_power_cut])
@pytest.mark.parametrize("later_s", [0, 7_200, 400_000])
def test_all_is_well_exactly_when_status_says_so(sketch, later_s):
    view, at_ms = sketch().view(), NOW_MS + 1_000 * later_s
    seen = Scene(surveyed(view, at_ms), LED)
    is_well = str(overview(seen, Filter()).says[0]).startswith(("All is well.", "Nothing runs"))
    assert is_well == (summary(view, (), at_ms)[0] == "all is well") == (flag(seen) == ("ok", ""))


def test_a_wait_is_not_a_failure():
    home, web = with_web("", replicas=1)
    home.task(web, 1, "desk", TaskState.PREPARING, reason=Reason.PULLING_IMAGE, message="3 of 9 MB")
    assert ("changing", "Pulls its image", "3 of 9 MB", None) == row(home)
    assert (["web is starting."], ("move", "not ready")) == (says(home), flag(scene(home)))


def test_a_crashed_replica_has_its_last_words_and_its_next_start():
    home, web = with_web()
    crash(home, web, 3, TaskState.READY, desired=DesiredState.READY, not_before_ms=NOW_MS + 4_000)
    detail = "exit code 1: no database; starts in 4 s, as attempt 4"
    assert ("short", "Exited", detail, "meshswarm service restart web") == row(home)


@pytest.mark.parametrize(
    ("times", "answer"),
    [
        (1, "All is well."),
        (4, "web has just started again after 4"),
        (5, "Service web keeps crashing."),
    ],
)
def test_a_replica_that_runs_between_crashes_is_not_well(times, answer):
    home, web = with_web("", replicas=1)
    home.task(web, 1, "attic", age_s=5, attempt=times - 1)
    crash(home, web, times)
    assert says(home)[0].startswith(answer)


def test_an_unhealthy_replica_does_not_serve():
    home, web = with_web("attic", replicas=2)
    home.task(web, 2, "desk", health=Health.UNHEALTHY)
    assert ("short", "Unhealthy", "its health is unhealthy") == row(home)[:3]


def test_replicas_without_capacity_offer_the_number_that_fits():
    home, web = with_web(replicas=3)
    home.task(web, 3, reason=Reason.NO_SUITABLE_NODE, message="5 nodes lack memory")
    command = "meshswarm service scale web=2"
    assert ("short", "No node fits", "5 nodes lack memory", command) == row(home)


def test_a_failed_rollout_offers_the_rollback_and_a_paused_one_goes_on():
    home, web = with_web()
    paused = {"phase": RolloutPhase.PAUSED, "message": "1 task failed"}
    home.roll(web, "web:2", 60, reason=RolloutReason.TASKS_FAILED, **paused)
    command = "meshswarm rollback web --to 1"
    assert ("failing", "Rollout failed", "1 task failed", command) == row(home)
    home.roll(web, "web:2", 60, reason=RolloutReason.BY_HAND, **paused)
    command = "meshswarm service resume web"
    assert ("changing", "Rollout paused", "1 task failed", command) == row(home)
    answer = str(service_page(scene(home), "web").says[0])
    assert "The rollout of web is paused. All 2 replicas serve." == answer


def test_jobs_without_a_run_are_listed_with_the_buttons_that_they_allow():
    home = empty()
    home.rows["a"] = Job(id="a", spec=job_spec("s_new", schedule=None), fired_until_ms=0)
    timed = job_spec("s_timed", is_manual=False)
    home.rows["b"] = Job(id="b", spec=timed, fired_until_ms=0, runs=4, is_paused=True)

    def jobs(**chosen):
        rows = overview(scene(home), Filter(**chosen)).jobs
        return [(job.detail, *(button.command for button in job.buttons)) for job in rows]

    new = ("Has not run yet", "meshswarm job run s_new")
    paused = "Its last run is not kept; paused: `*/10 * * * *` in UTC"
    assert [new, (paused, "meshswarm job resume s_timed")] == jobs()
    assert ([new], [], []) == (jobs(q="NEW"), jobs(stack="other"), jobs(show="down"))
    assert ["All is well. 2 jobs wait for a run."] == says(home)


def test_a_job_has_a_page_before_and_after_its_first_run():
    home = with_jobs()

    def shown(name):
        page = job_page(scene(home), name)
        return str(page.says[0]), [button.label for button in page.buttons], len(page.runs)

    new, paris = home.rows["new"], Schedule(cron="0 3 * * *", timezone="Europe/Paris")
    home.rows["new"] = evolve(
        new, spec=evolve(new.spec, schedule=paris), next_fire_ms=1_800_064_800_000
    )
    answer = "s_report has not run yet. Its next run is at 2027-01-16 02:00 UTC."
    assert (answer, ["Run now", "Pause its schedule"], 0) == shown("s_report")
    answer = "Run 2 of job s_backup failed. Its schedule is paused."
    assert (answer, ["Run again", "Resume its schedule"], 2) == shown("s_backup")
    assert job_page(scene(home), "s_backup-2") is None
    of_run = [str(sentence) for sentence in service_page(scene(home), "s_backup-1").says]
    assert "This is run 1 of the job s_backup. Its schedule is paused." in of_run


def test_an_autoscaled_service_shows_its_limits_and_steps_and_is_not_advised_to_scale():
    home, web = with_web("attic", replicas=2)
    setting = Autoscale(min=2, max=10, targets=(Target(metric=Metric.CPU, value=70),))
    web = home.rows[web.id] = evolve(web, spec=evolve(web.spec, autoscale=setting))
    step = Step(number=1, at_ms=NOW_MS, before=1, after=2, reason=StepReason.LOAD, message="cpu")
    home.rows["steps"] = Scaling(service_id=web.id, steps=(step,))
    home.task(web, 2, age_s=130, reason=Reason.NO_SUITABLE_NODE, message="no room")
    page = service_page(scene(home), "web")
    assert ["2 to 10 replicas", "cpu 70%"] in [fact.values for fact in page.facts]
    assert "autoscaled: from 1 to 2: cpu" == page.events[0].words
    (scale,) = (button for button in page.buttons if button.verb == "service-scale")
    assert scale.asks.endswith("Autoscaling goes on from there, with 2 to 10 replicas.")
    assert ("short", None) == row(home)[::3]


def test_a_reason_does_not_say_twice_that_the_host_is_down():
    home, _ = with_web("attic", lost_after_s=30)
    home.nodes["attic"] = evolve(home.nodes["attic"], state=NodeState.DOWN, message="it is silent")
    assert ("It ran on attic", "it is replaced after 30 s of silence") == row(home)[1:3]


def test_a_job_is_quiet_unless_its_run_has_failed():
    home, job = with_web("attic", mode=Mode.REPLICATED_JOB)
    home.rows["run"] = run = Run(service_id=job.id, started_at_ms=NOW_MS)
    assert ("quiet", "", "running", None) == row(home)
    home.rows["run"] = evolve(run, phase=RunPhase.FAILED, message="2 slots failed")
    assert ("failing", "Job failed", "2 slots failed") == row(home)[:3]
    assert ["Job web failed."] == says(home)


@pytest.mark.parametrize(
    ("chosen", "names"),
    [
        (Filter(show="down"), ["media_thumbs"]),
        (Filter(q=" POSTGRES"), ["media_photos-db", "shop_db"]),
        (Filter(q="shed", stack="edge"), ["edge_dns", "edge_proxy"]),
        (Filter(stack="-"), []),
        (Filter(page=2), []),
    ],
)
def test_filters_choose_by_condition_stack_name_image_and_host(chosen, names):
    assert names == [state.name for state in overview(scene(troubled()), chosen).rows]


def test_many_quiet_services_are_counted_and_can_be_paged_through():
    racks = scene(large())
    first = overview(racks, Filter())
    assert (6, 294) == (len(first.rows), sum(count for _, count in first.stacks))
    assert [True] + [False] * 5 == [state.button.is_advised for state in first.rows]
    pages = [overview(racks, Filter(show="quiet", page=number)) for number in (1, 2, 3)]
    assert [(100, 194), (100, 94), (94, 0)] == [(len(page.rows), page.more) for page in pages]


def test_a_survey_keeps_the_states_of_services_that_have_not_changed():
    home = calm()
    before = surveyed(home.view(), NOW_MS)
    home.lose("garage", 5)
    after = surveyed(home.view(), NOW_MS, before)
    judged = {state.name for state in after.listed if state is not before.states[state.service.id]}
    assert {"edge_metrics", "home_mqtt", "media_photos", "shop_api", "shop_cache"} == judged


def test_trouble_keeps_its_beginning_when_its_first_tasks_are_forgotten():
    home, web = with_web("attic")
    home.reject(web, Reason.PULL_FAILED, "timed out", 600)
    before = surveyed(home.view(), NOW_MS)
    home, web = with_web("attic")
    home.reject(web, Reason.PULL_FAILED, "timed out", 30)
    assert home.ago(600) == surveyed(home.view(), NOW_MS, before).listed[0].since_ms
    assert home.ago(30) == surveyed(home.view(), NOW_MS + 60_000, before).listed[0].since_ms


def test_a_service_whose_task_has_ended_for_good_does_not_claim_to_serve():
    home, web = with_web("attic", restart=RestartPolicy(condition=RestartCondition.NONE))
    home.end(home.live()[0], TaskState.COMPLETE, 5, Reason.COMPLETED)
    assert ("quiet", "", "completed", None) == row(home)
    assert "web has completed." == str(service_page(scene(home), web.spec.name).says[0])


def test_a_survey_that_follows_real_rollouts_equals_a_new_one():
    shop, survey, seen = Shop(), None, set()

    def compare():
        nonlocal survey
        survey = surveyed(shop.view, shop.view.clock_ms, survey)
        pages = [
            (str(page.says), page.rows, page.progress, page.buttons, page.events, dict(other.tiles))
            for other in (survey, surveyed(shop.view, shop.view.clock_ms))
            if (page := service_page(Scene(other, LED), shop.web.spec.name))
        ]
        assert pages[0] == pages[1]
        seen.add(survey.listed[0].condition)
        return False

    shop.deploy("1")
    shop.until(lambda: compare() or shop.running() == [1, 1, 1])
    shop.deploy("2")
    shop.until(lambda: compare() or shop.is_at(RolloutPhase.COMPLETED))
    assert {"changing", "quiet"} == seen


def test_the_page_of_a_service_has_its_rollout_replicas_and_buttons():
    page = service_page(scene(troubled()), "shop_web")
    assert ["done", "done", "now", "later"] == [kind for kind, _ in page.progress.steps]
    assert [("2", "7 → 8"), ("1", "8"), ("3", "7"), ("4", "8")] == [
        (row.replica.name, row.revision) for row in page.rows
    ]
    assert 7 == page.rows[0].running.revision
    assert ["Pause", "Scale", "Restart", "Stop", "Roll back to 3.8.0", "Remove"] == [
        b.label for b in page.buttons
    ]


def test_a_service_does_not_show_its_environment():
    home, _ = with_web(environment={"PASSWORD": "hunter2"})
    assert "hunter2" not in str(service_page(scene(home), "web").facts)


def test_a_lost_host_shows_where_its_tasks_went_and_which_wait():
    home = calm()
    home.lose("garage", 30, ["desk"])
    home.lose("cellar", 9)
    columns = {column.host.node.name: column for column in maps.host_map(scene(home)).groups[0][1]}
    assert {"→ desk"} == {tile.note for tile, _ in columns["garage"].tiles}
    assert {"waits"} == {tile.note for tile, _ in columns["cellar"].tiles}
    assert "Node cellar is down. 6 tasks wait." == str(host_page(scene(home), "cellar").says[0])


def test_a_crowded_map_keeps_trouble_and_what_is_searched(monkeypatch):
    monkeypatch.setattr(maps, "MAX_HOSTS", 3)
    monkeypatch.setattr(maps, "MAX_CELLS", 6)
    racks = scene(large())
    drawn = maps.host_map(racks)
    columns = [column for _, some in drawn.groups for column in some]
    assert ["rack1-02", "rack2-07", "rack2-08"] == [column.host.node.name for column in columns]
    assert (57, ["warn", "ok"]) == (drawn.more, [tile.tone for tile, _ in columns[0].tiles])
    assert "rack3-20" == maps.host_map(racks, "rack3-20").groups[-1][1][0].host.node.name


@pytest.mark.parametrize(
    ("change", "answer", "verbs"),
    [
        ({}, "desk is well.", ["pause", "drain"]),
        ({"availability": Availability.PAUSE}, "desk is paused.", ["activate", "drain"]),
        (
            {"availability": Availability.DRAIN},
            "Node desk is drained, but still runs web.",
            ["activate"],
        ),
        ({"state": NodeState.SUSPECT}, "Node desk is silent.", ["pause", "drain"]),
        ({"state": NodeState.SUSPECT, "restart_ms": 9}, "Node desk restarts.", ["pause", "drain"]),
    ],
)
def test_the_page_of_a_host_says_its_state_and_offers_the_other_ones(change, answer, verbs):
    home, _ = with_web()
    home.nodes["desk"] = evolve(home.nodes["desk"], **change)
    page = host_page(scene(home), "desk")
    assert f"{answer} It has 1 task." == str(page.says[0])
    assert [f"node-{verb}" for verb in verbs] == [button.verb for button in page.buttons]


def test_curves_come_from_pairs_of_measurements_and_keep_one_hour():
    home, web = with_web("desk")
    view, task_id, usage = home.view(), home.live()[0].id, Usage()
    for second in range(0, 4_000, 10):
        used = TaskStats(cpu_ns=second * 10**9 // 2, memory_bytes=70, pids=1)
        stats = NodeStats(
            at_ns=second * 10**9,
            cpus=8,
            busy_ns=2 * second * 10**9,
            memory_bytes=1_000,
            memory_used_bytes=400,
            tasks={task_id: used},
        )
        usage = with_round(usage, view, {"id-desk": stats}, [web.id], second * 1_000)
    series = usage.services[web.id]
    assert ((0.25, 0.4), (None, None)) == (usage.shares("id-desk"), usage.shares("id-shed"))
    assert (usages.MAX_SAMPLES, (3_990_000, 0.5, 70)) == (len(series), series[-1])
    assert 390_000 <= series[0].at_ms < 450_000


def test_a_young_curve_begins_at_the_right_and_stays_below_its_limit():
    assert "50.0,75.0 100.0,0.0" == curve("", "", [(0, 1), (30_000, 9)], limit=4).points
