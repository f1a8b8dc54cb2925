"""Which alerts fire, which are silenced, and what the receivers' queues get."""

import json

import pytest
from attrs import evolve

from meshswarm.features.alerts.decide.firing import (
    CALM_MS,
    GATHER_MS,
    PAUSE_MS,
    RECOVERY_MS,
    alert_changes,
    firing,
)
from meshswarm.features.alerts.leader.documents import notification_json
from meshswarm.model.job import Run, RunPhase, RunReason
from meshswarm.model.node import Availability, NodeRole, NodeState
from meshswarm.model.rollout import Rollout, RolloutPhase, RolloutReason
from meshswarm.model.service import Dependency, Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.reports.problems.listing import FRESH_MS
from meshswarm.reports.problems.services import ROLLED_BACK_MS
from meshswarm.store.handlers import alerts as handlers
from meshswarm.store.lookups.alerts import queue_of
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.alerts import RecordDelivery, RemoveReceiver
from meshswarm.store.topics.jobs import CancelRun, RunJob
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.alerts import receiver, with_key
from tests.support.builders import NOW_MS, commit, node, service, task, view
from tests.support.jobs import JobCluster, job_spec

UP, DOWN = node("a"), node("b", state=NodeState.DOWN, message="silent for 9 s")
BACK = node("b")
WEB = service("web")


class Cluster:
    """The rows of alerts, kept while the other rows are replaced."""

    def __init__(self):
        self.view = commit(with_key(view()), receiver("chat")).view

    def do(self, command, at_ms=0):
        applied = commit(self.view, command, at_ms=NOW_MS + at_ms)
        assert applied.outcome.error is None
        self.view = applied.view

    def look(self, state, at_ms=0):
        kept = ("index", "clock_ms", "secrets_keys", "alert_receivers", "alerts", "notifications")
        self.view = evolve(state, **{name: getattr(self.view, name) for name in kept})
        for command in alert_changes(self.view, NOW_MS + at_ms):
            self.do(command, at_ms)
            self.do(command, at_ms)  # as after an answer that was lost
        assert [] == alert_changes(self.view, NOW_MS + at_ms)

    def reported(self, state, at_ms=0):
        """Return the changes that the receiver gets for this state: +KEY, or -KEY for an end."""
        self.look(state, at_ms)
        queue = queue_of(self.view, "chat")
        for row in queue:
            self.do(RecordDelivery(name="chat", id=row.id), at_ms)
        return ["+-"[change.is_over] + change.alert.key for row in queue for change in row.changes]


def crashed(of, times=5, *, then=TaskState.PENDING, ran_ms=100, message="exit 1"):
    """The tasks of a slot that has failed several times, and its next task, created at NOW_MS."""
    failed = [
        task(
            of,
            1,
            UP,
            TaskState.FAILED,
            id=f"{of.id}-{n}",
            attempt=n,
            message=message,
            created_at_ms=NOW_MS - (times - n) * ran_ms,
            ran_ms=ran_ms,
        )
        for n in range(times)
    ]
    return failed + ([task(of, 1, UP, then, attempt=times, created_at_ms=NOW_MS)] if then else [])


def rolling(state, phase, reason=RolloutReason.TASKS_FAILED, edition=1):
    times = dict.fromkeys(("since_ms", "started_at_ms", "progressed_at_ms"), NOW_MS)
    numbers = {"edition": edition, "stable_revision": 1, "revision": 1}
    row = Rollout(service_id=WEB.id, phase=phase, reason=reason, **numbers, **times)
    return evolve(state, rollouts=Map({WEB.id: row}))


def keys(state, at_ms=0):
    return [alert.key for alert in firing(state, NOW_MS + at_ms)]


def test_a_lost_node_is_over_only_when_it_is_ready_or_removed():
    cluster = Cluster()
    assert [] == cluster.reported(view([node("b", state=NodeState.SUSPECT)]))
    assert ["+node_lost/b"] == cluster.reported(view([DOWN]))
    for state in (NodeState.UNSTABLE, NodeState.DOWN, NodeState.SUSPECT):
        assert [] == cluster.reported(view([node("b", state=state)]))
    assert ["-node_lost/b"] == cluster.reported(view([BACK]))
    assert ["+node_lost/b", "-node_lost/b"] == cluster.reported(view([DOWN])) + cluster.reported(
        view()
    )


def test_a_drained_worker_may_be_switched_off_but_a_mass_outage_fires():
    drained = evolve(DOWN, availability=Availability.DRAIN)
    assert ["node_lost/b"] == keys(view([drained]))
    assert [] == keys(view([evolve(drained, role=NodeRole.WORKER)]))
    held = evolve(DOWN, state=NodeState.SUSPECT, held_since_ms=NOW_MS)
    assert ["node_lost/b"] == keys(view([held]))


def test_a_low_disk_fires_and_lasts_while_its_node_is_lost():
    cluster, low = Cluster(), evolve(BACK.description, low_disk="/ has 1 GiB free")
    assert ["+disk_low/b"] == cluster.reported(view([evolve(BACK, description=low)]))
    assert ["+node_lost/b"] == cluster.reported(view([evolve(DOWN, description=low)]))
    assert ["-disk_low/b", "-node_lost/b"] == cluster.reported(view([BACK]))


@pytest.mark.parametrize(("ran_ms", "calm_ms"), [(100, 10_000), (120_000, 240_000)])
def test_a_crash_loop_needs_five_failures_and_ends_when_a_task_lasts(ran_ms, calm_ms):
    assert [] == keys(view([UP], [WEB], crashed(WEB, 4)))
    state = view([UP], [WEB], crashed(WEB, then=TaskState.RUNNING, ran_ms=ran_ms))
    (alert,) = firing(state, NOW_MS + calm_ms - 1)
    assert "service web keeps crashing: the last task failed (exit 1)" == alert.message
    assert [] == keys(state, calm_ms)


@pytest.mark.parametrize(("lasted_ms", "fires"), [(1_000, True), (3_600_000, False)])
@pytest.mark.parametrize("end", [TaskState.LOST, TaskState.FAILED])
def test_the_end_of_a_task_that_has_run_well_revives_no_old_crash_loop(end, lasted_ms, fires):
    *failed, last = crashed(WEB, then=TaskState.RUNNING)
    times = {"started_at_ms": NOW_MS, "since_ms": NOW_MS + lasted_ms}
    last = evolve(last, status=evolve(last.status, state=end, **times))
    follows = task(WEB, id="next", attempt=5, created_at_ms=NOW_MS + lasted_ms)
    for tasks in ([*failed, last], [*failed, last, follows]):
        assert fires == bool(keys(view([UP], [WEB], tasks), lasted_ms))


@pytest.mark.parametrize(("ran_ms", "told"), [(5_000, 1), (130_000, 0)])
def test_a_task_that_is_stopped_by_hand_is_no_part_of_an_old_crash_loop(ran_ms, told):
    *failed, last = crashed(WEB, then=TaskState.RUNNING)
    end = {"state": TaskState.FAILED, "reason": Reason.STOPPED, "since_ms": NOW_MS + ran_ms}
    last = evolve(last, status=evolve(last.status, started_at_ms=NOW_MS, **end))
    follows = task(WEB, id="next", attempt=5, created_at_ms=NOW_MS + ran_ms)
    alerts = firing(view([UP], [WEB], [*failed, last, follows]), NOW_MS + ran_ms)
    said = "service web keeps crashing: an earlier task failed (exit 1)"
    assert [said] * told == [alert.message for alert in alerts]


@pytest.mark.parametrize(
    ("start", "quote"),
    [
        ("exit code 1", ", last line: "),
        ("its pre_start step failed with exit code 4", ", last lines: "),
        ("its health check failed", ": "),
        ("its liveness probe failed", ": "),
        ("its post_start command `seed` failed with exit code 2", ": "),
        ("the command before the backup ended with exit code 1", ": "),
    ],
)
def test_an_alert_carries_no_output_of_a_task(start, quote):
    message = f"{start}{quote}no way to (db); tried postgres://shop:hunter2@db"
    cluster = Cluster()
    cluster.look(view([UP], [WEB], crashed(WEB, message=message)))
    (alert,), (row,) = cluster.view.alerts.values(), queue_of(cluster.view, "chat")
    assert f"service web keeps crashing: the last task failed ({start})" == alert.message
    earlier = evolve(row.changes[0], alert=evolve(alert, message=message))  # as 0.6 has queued it
    sent = json.loads(notification_json("prod", evolve(row, changes=(earlier,))))
    assert (start, False) == (sent["alerts"][0]["message"], "hunter" in sent["text"])


def test_a_deploy_ends_a_crash_loop_only_once_its_tasks_last():
    cluster, anew = Cluster(), view([UP], [WEB], [task(WEB, 1, UP, created_at_ms=NOW_MS)])
    assert ["+crash_loop/web"] == cluster.reported(view([UP], [WEB], crashed(WEB)))
    assert [] == cluster.reported(anew, CALM_MS - 1)
    assert ["-crash_loop/web"] == cluster.reported(anew, CALM_MS)


def test_a_failed_task_that_is_not_restarted_fires_at_once():
    once = service("web", restart=RestartPolicy(condition=RestartCondition.NONE))
    (alert,) = firing(view([UP], [once], crashed(once, 1, then=None)), NOW_MS)
    assert "is not restarted any more" in alert.message
    assert [] == keys(view([UP], [WEB], crashed(WEB, 1, then=None)))
    assert [] == keys(view([UP], [once], [task(once, 1, UP, TaskState.COMPLETE)]))


def test_a_bad_deploy_is_one_alert_and_each_further_one_is_told():
    cluster, bad, good = Cluster(), view([UP], [WEB], crashed(WEB)), view([UP], [WEB])
    deployed = RolloutReason.DEPLOYED
    assert [] == cluster.reported(rolling(bad, RolloutPhase.UPDATING, deployed))
    assert ["+rollout_failed/web"] == cluster.reported(rolling(bad, RolloutPhase.PAUSED))
    assert [] == cluster.reported(rolling(bad, RolloutPhase.UPDATING, deployed, 2))
    assert ["+rollout_failed/web"] == cluster.reported(rolling(bad, RolloutPhase.PAUSED, edition=2))
    done = rolling(good, RolloutPhase.COMPLETED, RolloutReason.DONE, 3)
    assert ["-rollout_failed/web"] == cluster.reported(done)


def test_only_the_clusters_own_rollback_fires_and_only_for_a_while():
    state = view([UP], [WEB])
    assert [] == keys(rolling(state, RolloutPhase.ROLLED_BACK, RolloutReason.BY_HAND))
    assert ["rollout_failed/web"] == keys(rolling(state, RolloutPhase.ROLLED_BACK))
    assert [] == keys(rolling(state, RolloutPhase.ROLLED_BACK), ROLLED_BACK_MS)


@pytest.mark.parametrize("kept", [0, 3])
def test_a_job_fires_until_a_run_completes_however_few_runs_it_keeps(kept):
    jobs = JobCluster(job_spec(schedule=None, keep_complete=kept, keep_failed=kept))
    jobs.view = commit(with_key(jobs.view), receiver("chat")).view
    seen = []
    for end in (None, TaskState.FAILED, None, TaskState.FAILED, TaskState.COMPLETE):
        jobs.propose(RunJob(job_id=jobs.job().id))
        jobs.control()
        if end is None:
            jobs.propose(CancelRun(service_id=jobs.view.runs_of(jobs.job().id)[-1].service_id))
            jobs.control()
        jobs.end(end or TaskState.SHUTDOWN)
        seen.append(keys(jobs.view) == ["job_failed/s_job"])
    assert [False, True, True, True, False] == seen


def test_a_failed_backup_is_a_failed_job_unless_its_lost_node_explains_it():
    job = service("backup", mode=Mode.REPLICATED_JOB)
    job = evolve(job, spec=evolve(job.spec, backup=BackupSpec(volume="data", node="b")))
    failure = {"phase": RunPhase.FAILED, "reason": RunReason.BACKUP_FAILED}
    runs = [Run(service_id=job.id, started_at_ms=NOW_MS, **failure)]
    assert ["+job_failed/backup"] == Cluster().reported(view([BACK], [job], runs=runs))
    assert ["+node_lost/b"] == Cluster().reported(view([DOWN], [job], runs=runs))


def test_a_lost_node_is_one_message_and_an_effect_that_outlasts_it_is_told_later():
    db = service("db")
    apps = [service(f"app{n}", depends_on=(Dependency(service="db"),)) for n in range(20)]
    tasks = [task(db, 1, DOWN), *(task for app in apps for task in crashed(app))]
    cluster = Cluster()
    assert ["+node_lost/b"] == cluster.reported(view([UP, DOWN], [db, *apps], tasks))
    assert {"", "node_lost/b"} == {alert.cause for alert in cluster.view.alerts.values()}
    assert [] == cluster.reported(view([UP, DOWN], [db, *apps], tasks), hour := 3_600_000)
    assert ["-node_lost/b"] == cluster.reported(view([UP, BACK], [db, *apps], tasks), hour)
    one_left = view([UP, BACK], [db, *apps], tasks[:7])
    assert [] == cluster.reported(one_left, hour + RECOVERY_MS - 1)
    assert ["+crash_loop/app0"] == cluster.reported(one_left, hour + RECOVERY_MS)


def test_a_lost_node_explains_its_stacks_for_a_while_and_no_others():
    db, web, other = service("db", stack="s"), service("web", stack="s"), service("other")
    tasks = [task(db, 1, DOWN, TaskState.LOST), *crashed(web), *crashed(other)]
    state = view([UP, DOWN], [db, web, other], tasks)

    def causes(now_ms):
        return {x.subject: x.cause for x in firing(state, now_ms) if x.code == "crash_loop"}

    assert {"other": "", "web": "node_lost/b"} == causes(NOW_MS)
    assert {"other": "", "web": ""} == causes(NOW_MS + FRESH_MS)


def test_a_crashing_dependency_explains_its_dependents():
    db, web = service("db"), service("web", depends_on=(Dependency(service="db"),))
    assert ["+crash_loop/db"] == Cluster().reported(
        view([UP], [db, web], crashed(db) + crashed(web))
    )


def lost(count):
    return view([node(f"n{n:03}", state=NodeState.DOWN) for n in range(count)])


def test_changes_share_a_message_and_messages_keep_their_distance():
    cluster = Cluster()
    cluster.look(lost(1))
    cluster.look(lost(450), GATHER_MS - 1)
    (first,) = queue_of(cluster.view, "chat")
    assert (NOW_MS + GATHER_MS, 100, 350) == (
        first.not_before_ms,
        len(first.changes),
        first.more_firing,
    )
    document = json.loads(notification_json("prod", first))
    assert document["text"].splitlines()[-1].startswith("[prod] and 440 more")
    cluster.look(lost(449), GATHER_MS)
    same, second = queue_of(cluster.view, "chat")
    assert (first, first.not_before_ms + PAUSE_MS) == (same, second.not_before_ms)
    assert cluster.view == decode_view(encode_view(cluster.view))


def test_a_receiver_that_fails_for_days_has_two_messages_in_order():
    cluster = Cluster()
    for hour in range(48):
        cluster.look(lost(1 - hour % 2), hour * 3_600_000)
        first = queue_of(cluster.view, "chat")[0]
        cluster.do(RecordDelivery(name="chat", id=first.id, error="503", retry_ms=5))
    first, second = queue_of(cluster.view, "chat")
    assert (48, 1, 47) == (first.attempts, len(first.changes), len(second.changes))
    assert first.not_before_ms == cluster.view.clock_ms + 5
    cluster.do(receiver("chat", b"mended"))
    assert queue_of(cluster.view, "chat")[0].not_before_ms == cluster.view.clock_ms


def test_a_new_receiver_learns_what_fires_and_the_last_one_takes_all_rows_along(monkeypatch):
    monkeypatch.setattr(handlers, "MAX_RECEIVERS", 2)
    cluster = Cluster()
    cluster.reported(lost(2))
    cluster.do(receiver("mail"))
    assert [("mail", 2)] == [
        (n.receiver, len(n.changes)) for n in cluster.view.notifications.values()
    ]
    assert "its limit" in commit(cluster.view, receiver("third")).outcome.error.message
    cluster.do(RemoveReceiver(name="chat"))
    cluster.do(RemoveReceiver(name="mail"))
    assert (Map(), Map()) == (cluster.view.alerts, cluster.view.notifications)


def test_no_control_character_reaches_a_receiver():
    cluster = Cluster()
    cluster.look(view([evolve(DOWN, message="\x1b]0;TITLE\x07\x1b[2J")]))
    document = json.loads(notification_json("prod", queue_of(cluster.view, "chat")[0]))
    assert "node b is down; TITLE" == document["alerts"][0]["message"]
    assert "node b is down; TITLE; try" in document["text"]


def test_a_tasks_output_is_no_markup_for_chats():
    cluster = Cluster()
    cluster.look(view([evolve(DOWN, message="<!channel>\nRESOLVED & <http://a|b>")]))
    document = json.loads(notification_json("prod", queue_of(cluster.view, "chat")[0]))
    assert document["text"] == (
        "[prod] FIRING: node b is down; &lt;!channel&gt; RESOLVED &amp; &lt;http://a|b&gt;; "
        "try `meshswarm node ls`"
    )
