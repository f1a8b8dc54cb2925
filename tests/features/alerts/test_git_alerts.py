"""The messages that a receiver gets about git sources, with a look after every log entry."""

import json

import pytest
from attrs import evolve

from meshswarm.features.alerts.decide.firing import TABLES, alert_changes, firing
from meshswarm.features.alerts.leader.documents import notification_json
from meshswarm.model.alert import Payload
from meshswarm.model.rollout import FailureAction, UpdatePolicy
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import Reason, TaskState
from meshswarm.reports.problems.git import PATIENCE_MS
from meshswarm.store.commands import PutService
from meshswarm.store.topics.alerts import RecordDelivery
from meshswarm.store.topics.git import PauseSource, RemoveSource, SyncSource
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.alerts import receiver, with_key
from tests.support.builders import only
from tests.support.git_world import HOSTILE, GitWorld, spec_of

FAILED, OVER = "+commit_failed/shop", "-commit_failed/shop"


class Alerted(GitWorld):
    def __init__(self, *commits):
        self.sent = []
        super().__init__(*commits)
        self.view = with_key(self.view)
        self.propose(receiver("chat"))

    def propose(self, command, by=""):
        outcome = super().propose(command, by)
        self.look()
        return outcome

    def look(self):
        for change in alert_changes(self.view, self.now_ms):
            super().propose(change)
        for row in self.view.notifications.values():
            self.sent.append(row)
            super().propose(RecordDelivery(name="chat", id=row.id))

    def news(self, after_ms=0):
        """Return +KEY or -KEY for each change since the last call. A new leader looks last."""
        for _ in range(4):
            self.run(1, after_ms // 4)
            self.look()
        self.view = decode_view(encode_view(self.view))
        self.look()
        read = only(self.view, frozenset(TABLES))
        assert firing(read, self.now_ms) == firing(self.view, self.now_ms)
        sent, self.sent = self.sent, []
        return ["+-"[change.is_over] + change.alert.key for row in sent for change in row.changes]


def migration(command):
    spec = spec_of(command, "shop_migrate", mode=Mode.REPLICATED_JOB)
    never = RestartPolicy(condition=RestartCondition.NONE)
    return evolve(spec, task=evolve(spec.task, restart=never))


BREAKS = {
    "paused": lambda bad: [spec_of(bad, update=UpdatePolicy(failure_action=FailureAction.PAUSE))],
    "back": lambda bad: [spec_of(bad, update=UpdatePolicy(failure_action=FailureAction.ROLLBACK))],
    "new service": lambda bad: [spec_of("a"), spec_of(bad, "shop_api")],
    "migration": lambda bad: [spec_of("a"), migration(bad)],
}


@pytest.mark.parametrize("before", ["", "a"], ids=["first", "later"])
@pytest.mark.parametrize("specs", BREAKS.values(), ids=BREAKS)
def test_each_bad_commit_alerts_once_and_a_good_one_resolves(specs, before):
    world = Alerted(*before)
    world.push("b", *specs("bad"))
    assert [FAILED] == world.news(900_000)
    world.push("c", *specs("bad too"))
    assert [FAILED] == world.news()
    world.push("d", spec_of("a"))
    assert [OVER] == world.news(500_000)


def test_another_try_of_a_refused_commit_sends_nothing():
    world = Alerted()
    world.refuse("a")
    world.propose(SyncSource(name="repo", forced=("shop",)))
    world.refuse("a")
    world.propose(RemoveSource(name="repo"))
    assert [FAILED, OVER] == world.news()


def test_a_bad_commit_hides_no_failed_update_by_hand():
    world = Alerted("a", "bad")
    version = world.view.find_service("shop_web").version
    world.propose(PutService(spec=BREAKS["back"]("bad hand")[0], version=version), "eve")
    world.run(30)
    assert [FAILED, "+rollout_failed/shop_web"] == world.news()


def test_a_rollback_that_fails_too_has_its_own_alert():
    world = Alerted("a")
    world.crashes = lambda _: True
    world.push("b")
    world.run(30)
    assert [FAILED, "+rollout_failed/shop_web"] == world.news()


def test_a_bad_commit_hides_no_crashes_after_its_rollback():
    world = Alerted("a", "bad")
    world.run(30)
    world.crashes = lambda _: True
    for task in world.healthy(world.view.find_service("shop_web")):
        world.report(task, TaskState.FAILED, Reason.EXITED)
    world.run(40)
    assert [FAILED, "+crash_loop/shop_web"] == world.news()


@pytest.mark.parametrize("pauses", [False, True])
@pytest.mark.parametrize(
    ("key", "begin"),
    [
        ("git_unreadable/repo", lambda world, n: world.poll(trouble=f"error {n}")),
        ("commit_waits/shop", lambda world, n: world.refuse(f"b{n}", is_refused=False)),
        ("drift/shop", lambda world, n: world.scale(n)),
    ],
)
def test_other_trouble_alerts_once_it_has_lasted(key, begin, pauses):
    world = Alerted("a")
    begin(world, 4)
    assert [] == world.news(PATIENCE_MS - 4)
    assert [f"+{key}"] == world.news(4)
    begin(world, 5)
    assert [] == world.news()
    if pauses:
        world.propose(PauseSource(name="repo"))
    else:
        world.push("c")
    assert [f"-{key}"] == world.news(PATIENCE_MS)


def test_a_rollback_by_hand_and_a_long_build_do_not_alert():
    world = Alerted("a", "b")
    world.propose(RollBackStack(name="shop", to=1, builds_on=2), "eve")
    world.run(20)
    world.poll("c")
    assert world.row.drift
    assert [] == world.news(2 * PATIENCE_MS)


def test_a_commit_stays_text_in_a_chat_and_leaves_space_for_the_reason():
    world = Alerted()
    world.refuse("a", f"{HOSTILE}; no image\nhunter2", author=HOSTILE * 9, subject=HOSTILE * 9)
    text = json.loads(notification_json("prod", world.sent[0], Payload.SLACK))["text"]
    assert text.startswith(
        "[prod] FIRING: the last commit of stack shop does not run: commit a by &lt;!channel&gt;"
    )
    assert text.endswith("; no image; try `meshswarm why shop`")
    assert (True, False) == (text.isprintable(), "<" in text)
