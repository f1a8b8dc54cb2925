"""The controllers undo a bad commit, whatever users have done before or during its rollout."""

from types import SimpleNamespace

from attrs import evolve

from meshswarm.actions.standby import snapshots
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.git import SyncOutcome
from meshswarm.model.rollout import FailureAction, RolloutReason, UpdatePolicy
from meshswarm.model.service import Mode
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.volume_group import KeptSnapshot
from meshswarm.store import commands
from meshswarm.store.lookups.stack_revisions import revision_before
from meshswarm.store.topics.git import MendDrift
from tests.support.git_world import GitWorld, spec_of


def using(kind, version):
    spec, use = spec_of(version), FileUse(kind=kind, source="external", target="file")
    return evolve(spec, task=evolve(spec.task, files=(use,)))


def test_a_service_that_is_created_anew_must_show_that_it_runs():
    world, db = GitWorld(), spec_of("db", "shop_db")
    world.push("a", spec_of("a"), db)
    world.propose(commands.RemoveService(service_id=world.view.service_ids["shop_web"]), "eve")
    world.run(20)
    world.push("bad", spec_of("bad"), db)
    world.run(200)
    assert world.row.outcome is SyncOutcome.ROLLED_BACK


def test_a_new_external_config_during_the_rollout_does_not_prevent_the_rollback():
    world = GitWorld()
    world.propose(commands.PutConfig(name="external", data=b"1"), "eve")
    world.push("a", using(FileKind.CONFIG, "a"))
    world.poll("bad")
    stack = StackSpec(name="shop", services=(using(FileKind.CONFIG, "bad"),))
    note = RevisionNote(rollback_on_failure=True)
    world.propose(
        commands.PutStack(spec=stack, note=note, git_attempt=world.row.attempt), "git@repo"
    )
    world.propose(commands.PutConfig(name="external", data=b"2"), "eve")
    world.propose(commands.UseNewest(kind=FileKind.CONFIG, name="external"), "eve")
    world.run(400)
    assert world.row.outcome is SyncOutcome.ROLLED_BACK


def test_the_rollback_keeps_a_secret_that_was_replaced_before_the_commit():
    world = GitWorld()
    secret = commands.PutSecret(name="external", sealed=b"", digest=b"leaked", key_id="key")
    world.propose(commands.PutSecretsKey(key_id="key", sealed_for={}))
    world.propose(secret, "eve")
    world.push("a", using(FileKind.SECRET, "a"))
    world.propose(evolve(secret, digest=b"new"), "eve")
    world.propose(commands.UseNewest(kind=FileKind.SECRET, name="external"), "eve")
    world.run(40)
    before = world.view.service_named("shop_web").spec
    world.push("bad", using(FileKind.SECRET, "bad"))
    assert (world.row.outcome, world.row.drift) == (SyncOutcome.ROLLED_BACK, {})
    assert world.view.service_named("shop_web").spec == before


def test_drift_returns_if_the_update_that_ended_it_is_reverted():
    world = GitWorld("a")
    world.propose(commands.PutService(spec=spec_of("hand")), "eve")
    world.run(40)
    world.propose(commands.PutService(spec=spec_of("a")), "eve")
    key, reason = world.view.service_ids["shop_web"], RolloutReason.TASKS_FAILED
    edition = world.view.rollouts[key].edition
    world.propose(
        commands.RevertService(service_id=key, edition=edition, reason=reason, message="")
    )
    assert world.row.drift["service shop_web"].what == "changed command"


def test_the_snapshot_before_a_commit_belongs_to_the_stack_as_it_ran(monkeypatch):
    world = GitWorld("a")
    world.propose(commands.PutService(spec=spec_of("hand")), "eve")
    world.run(40)
    world.poll("b")
    due = KeptSnapshot(name="due", label=snapshots.BEFORE_DEPLOY, is_taken=True, at_ms=world.now_ms)
    world.push("b")
    others = (evolve(due, name="other", at_ms=due.at_ms + ms) for ms in (-9_000, 9_000))
    row = SimpleNamespace(kept=(due, *others), services=(), names=())
    monkeypatch.setattr(snapshots, "volume_groups_of_stack", lambda *_: [row])
    target = revision_before(world.view, "shop")
    assert target.spec.services[0].task.command == ("hand",)
    assert snapshots.snapshots_for(world.view, target.spec, target.number) == [(row, due)]


def test_a_migration_that_is_retried_without_a_limit_fails_its_commit():
    world = GitWorld("a")
    world.push("b", spec_of("b"), spec_of("bad", "shop_migrate", mode=Mode.REPLICATED_JOB))
    assert world.row.outcome is SyncOutcome.ROLLED_BACK
    assert world.row.reason == "job shop_migrate keeps failing: exit 1"


def test_a_rollback_passes_over_mends_and_commits_that_changed_nothing():
    world = GitWorld("a", "b", mends=True)
    world.scale(4)
    world.propose(MendDrift(stack="shop", version=world.row.version))
    world.push("b")
    assert (world.view.stacks["shop"].revision, world.row.drift) == (2, {})
    world.push("c", spec_of("b"))
    assert revision_before(world.view, "shop").origin.id == "a"


def test_a_mend_that_keeps_failing_is_given_up():
    world, policy = GitWorld(mends=True), UpdatePolicy(failure_action=FailureAction.ROLLBACK)
    world.push("a", spec_of("a", update=policy))
    world.propose(commands.PutService(spec=spec_of("hand")), "eve")
    world.run(40)
    world.crashes = lambda task: world.view.spec_of(task).task.command == ("a",)
    for _ in range(2):
        world.propose(MendDrift(stack="shop", version=world.row.version))
        world.push("a", spec_of("a", update=policy))
        world.run(40)
    assert world.row.outcome.is_bad
    assert world.view.service_named("shop_web").spec.task.command == ("hand",)
