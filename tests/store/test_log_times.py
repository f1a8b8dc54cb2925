"""Setting the log's time back corrects dates and schedules, and shortens no deadline."""

from typing import get_args

import pytest
from attrs import evolve

from meshswarm.control.clock import correction
from meshswarm.model.backup import PLAN, BackupPlan
from meshswarm.model.node import Availability, NodeRole
from meshswarm.store.commands import PutConfig, UpdateNode
from meshswarm.store.feed import delta_of, follow
from meshswarm.store.log_times import Kind, event_times, kind_of, rows_in
from meshswarm.store.lookups.backups import newest_first
from meshswarm.store.rows import Row
from meshswarm.store.topics.backups import BeginBackup, EndBackup
from meshswarm.store.topics.cluster import SetClockBack
from meshswarm.store.topics.members import PutJoinToken
from meshswarm.store.view import Table
from tests.support import schema
from tests.support.builders import commit
from tests.support.jobs import FIRST, MINUTE, RUN, START_MS, JobCluster, job_spec

HOUR = 60 * MINUTE
DAY = 24 * HOUR

ATTRIBUTES = {
    Kind.EVENT: """
        Alert.since AlertChange.at Backup.ended_at Backup.started_at BackupPlan.drilled_at
        BackupPlan.since ClusterLock.since Config.created_at Config.updated_at Credential.since
        Conversion.began DeclaredNetwork.created_at DnsReport.failing
        DockerSwarm.created_at DockerSwarm.updated_at Drift.at
        GitEvent.at GitSource.trouble_since GitStack.since HeldVolumes.since Image.pushed_at
        Job.created_at Job.updated_at JoinToken.since KeptSnapshot.at LastWords.kept_at
        Member.removed_at Member.since Mirroring.alone Mirroring.withdrawn
        Node.downs Node.held_since Node.since NodeEvent.at
        NodePool.updated_at Notification.created_at PoolEvent.at PoolNode.idle_since PoolNode.since
        Receiver.delivered_at Receiver.updated_at RegistryLogin.updated_at Restore.ended_at
        Restore.started_at Revision.created_at Rollout.progressed_at Rollout.since
        Rollout.started_at Run.ended_at Run.started_at Scaling.raised_at Scaling.reversed_at
        Secret.created_at Secret.updated_at SecretsKey.created_at Service.created_at
        Service.retried_at Service.updated_at Stack.created_at Stack.updated_at
        StackRevision.created_at Standby.since Step.at Stream.alone Stream.held Switch.at
        Takeover.began Takeover.last_seen Task.created_at VolumeGroup.failed
        VolumeTransfer.advanced_at VolumeTransfer.started_at
    """,
    Kind.OTHER: """
        AddressMove.next_try Alert.held_until Certificate.next_try Credential.expires_at
        Job.fired_until Job.next_fire Job.queued JoinToken.expires_at Member.leaves_by Node.drain_by
        Node.trusted_at Notification.not_before Observation.checked_at Observation.failing_since
        Observation.retry_at Opening.until PoolNode.awaited_until PoolNode.not_before
        PoolState.not_before Receiver.quiet_until Rollout.not_before Run.scheduled
        StackRevision.found_at Switch.drain_by Task.grace_until Task.not_before TaskStatus.since
        TaskStatus.memory_killed_at TaskStatus.started_at
    """,
    None: """
        Archive.gap Archive.until Commit.at Goal.at Issued.not_after Issued.not_before KeptLine.at
        Origin.at Recovery.at Recovery.based Switch.copied
    """,
}
DURATIONS = """
    Node.restart Offer.lacks PoolSpec.idle PoolSpec.join PoolSpec.remove_down Switch.lost
    Takeover.unheard TrialResult.took
"""


def test_each_time_in_the_state_has_its_kind():
    """If a new attribute fails here, check that `log_times` gives it the right kind."""
    classes = {}
    for row in get_args(Row):
        schema._add(row, classes)
    found = {
        f"{holder.__name__}.{name.removesuffix('_ms')}": kind_of(holder, name)
        for holder, names in classes.items()
        for name in names
        if name.endswith("_ms")
    }
    listed = {name: kind for kind, names in ATTRIBUTES.items() for name in names.split()}
    assert listed | dict.fromkeys(DURATIONS.split(), Kind.EVENT) == found


class Shifted(JobCluster):
    """A cluster whose log time is ahead of the true time after `jump`."""

    def __init__(self, *specs):
        super().__init__(*specs)
        self.ahead_ms = 0
        self.change_node(since_ms=START_MS)

    def change_node(self, **changes):
        [node] = self.view.nodes.values()
        self.view = evolve(self.view, nodes=self.view.nodes.set(node.id, evolve(node, **changes)))

    def jump(self, by_ms):
        self.ahead_ms += by_ms
        self.wait(by_ms)

    def wait(self, ms):
        self.at(self.now_ms - START_MS + ms)

    def due(self, has_second_witness=False):
        true_ms = self.now_ms - self.ahead_ms
        return correction(self.view, self.now_ms, true_ms, has_second_witness=has_second_witness)

    def correct(self):
        command = self.due()
        self.now_ms, self.ahead_ms = command.to_ms, 0
        self.propose(command)
        assert self.now_ms == self.view.clock_ms

    def token(self, name, lifetime_ms):
        role, digest = NodeRole.WORKER, bytes(32)
        self.propose(PutJoinToken(token_id=name, role=role, digest=digest, lifetime_ms=lifetime_ms))

    def back_up(self):
        plan = BackupPlan(repository="/r", repository_id="r", series="s", sealed=b"", key_id="key")
        plans = self.view.backup_plans.set(PLAN, plan)
        self.view = evolve(self.view, backup_plans=plans)
        self.propose(BeginBackup())
        newest = newest_first(self.view)[0]
        self.propose(EndBackup(id=newest.id))
        return newest.id


def test_dates_after_the_jump_are_corrected_and_earlier_ones_stay():
    cluster = Shifted()
    cluster.propose(PutConfig(name="before", data=b""))
    cluster.wait(HOUR)
    cluster.jump(40 * DAY)
    cluster.propose(PutConfig(name="after", data=b""))
    cluster.wait(DAY)
    versions = {key: getattr(row, "version", 0) for key, row in rows_in(cluster.view)}
    cluster.correct()
    dates = {name: row.created_at_ms - START_MS for name, row in cluster.view.configs.items()}
    assert {"before": 0, "after": HOUR} == dates
    assert versions == {key: getattr(row, "version", 0) for key, row in rows_in(cluster.view)}


def test_a_deadline_keeps_the_time_that_it_had_left():
    cluster = Shifted()
    [node] = cluster.view.nodes.values()
    cluster.jump(3 * HOUR)
    drain = UpdateNode(node_id=node.id, availability=Availability.DRAIN, drain_s=600.0)
    cluster.propose(drain)
    cluster.wait(MINUTE)
    cluster.correct()
    assert 9 * MINUTE == cluster.view.nodes[node.id].drain_by_ms - cluster.now_ms


def test_a_token_lives_as_long_as_it_was_meant_to():
    cluster = Shifted()
    cluster.token("long", 90 * DAY)
    cluster.jump(40 * DAY)
    cluster.token("later", DAY)
    cluster.correct()
    left = {key: row.expires_at_ms - START_MS for key, row in cluster.view.join_tokens.items()}
    assert {"long": 90 * DAY, "later": DAY} == left


def test_a_job_runs_at_its_true_times_again():
    cluster = Shifted(job_spec(keep_complete=50))
    cluster.jump(HOUR)
    cluster.end()
    cluster.correct()
    for minute in range(FIRST, FIRST + 60, 10):
        cluster.at(minute * MINUTE - 1)
        cluster.at(minute * MINUTE)
        cluster.end()
    early, *later = cluster.verdicts()
    assert [(minute, RUN) for minute in range(FIRST, FIRST + 60, 10)] == later
    assert early == later[-1]
    assert 7 == len(cluster.runs())


def test_a_small_correction_does_not_repeat_a_run():
    cluster = Shifted(job_spec())
    cluster.wait(FIRST * MINUTE - 20_000)
    cluster.jump(20_000)
    cluster.end()
    cluster.correct()
    cluster.wait(MINUTE)
    assert [(FIRST, RUN)] == cluster.verdicts()


def test_backups_keep_their_order_and_their_names():
    cluster = Shifted()
    made = [cluster.back_up()]
    cluster.jump(3 * HOUR)
    made.append(cluster.back_up())
    cluster.wait(HOUR)
    cluster.correct()
    for _ in range(3):  # the third has the date in the name of the backup that was early
        made.append(cluster.back_up())
        cluster.wait(HOUR)
    assert made == [row.id for row in reversed(newest_first(cluster.view))]


def test_a_small_shift_of_long_ago_keeps_all_events_in_order():
    cluster = Shifted()
    cluster.jump(3 * HOUR)
    for number, pause_h in enumerate((1, 9, 1, 5, 2, 1)):
        cluster.propose(PutConfig(name=f"c{number}", data=b""))
        cluster.wait(pause_h * HOUR)
    cluster.correct()
    hours = [
        (row.created_at_ms - START_MS) // HOUR for _, row in sorted(cluster.view.configs.items())
    ]
    assert [3, 4, 13, 14, 16, 18] == hours
    assert max(event_times(cluster.view)) <= cluster.now_ms


def test_one_clock_alone_cannot_set_the_time_back_to_before_the_cluster():
    cluster = Shifted(job_spec())
    cluster.wait(MINUTE)
    cluster.ahead_ms = 3_000 * DAY
    assert cluster.due() is None
    assert START_MS == cluster.due(has_second_witness=True).since_ms


def test_a_watcher_follows_the_correction():
    cluster = Shifted(job_spec())
    cluster.jump(DAY)
    before = cluster.view
    applied = commit(before, cluster.due(), by="n1")
    copy = follow(before, delta_of(applied.view, applied.changed, frozenset(Table)))
    assert applied.view == copy
    [event] = applied.view.node_named("n1").events
    assert (START_MS, "clock set") == (event.at_ms, event.event)
    assert event.message.endswith("set back by 24 h")


@pytest.mark.parametrize("to_ms", [0, START_MS + 1])
def test_the_command_moves_the_time_only_back(to_ms):
    command = SetClockBack(from_ms=START_MS, to_ms=to_ms, since_ms=0)
    assert (
        "only set the cluster's time back" in commit(Shifted().view, command).outcome.error.message
    )
