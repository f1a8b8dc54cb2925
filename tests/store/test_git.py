"""The order of commits, their outcomes, drift, and rollbacks by hand."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.autoscale import Autoscale, Metric, Target
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.git import Commit, Folder, Reading, SyncOutcome
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote, RevisionOutcome
from meshswarm.store import commands
from meshswarm.store.apply import apply
from meshswarm.store.command_access import check_command
from meshswarm.store.guards.variables import readable_view
from meshswarm.store.handlers.stack_revisions import KEPT_REVISIONS
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.lookups.git import is_mended
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.lookups.stopped import stopped
from meshswarm.store.topics import git
from meshswarm.store.topics.stack_revisions import RevertStack, RollBackStack, SettleRevision
from meshswarm.store.view import View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.fake_cluster import service
from tests.support.following import source_spec

FILES = tuple(FileUse(kind=FileKind.CONFIG, source=n, target=n) for n in ("shop_page", "external"))


def web(version, **fields):
    spec = service("shop_web", 1)
    return evolve(spec, task=evolve(spec.task, command=(version,), files=FILES), **fields)


def put(spec, attempt=0):
    stack = StackSpec(name="shop", services=(spec,), configs=("shop_page",))
    note = RevisionNote(rollback_on_failure=True)
    return commands.PutStack(spec=stack, note=note, git_attempt=attempt)


class Log:
    """A cluster whose stack `shop` has deployed the commits `a` and `b`."""

    def __init__(self, **fields):
        self.view = View()
        self.do(*(commands.PutConfig(name=use.source, data=b"old") for use in FILES))
        self.do(git.PutSource(spec=source_spec("shop", mends=True)))
        for name in "ab":
            self.deploy(name, **fields)
            self.end(SettleRevision, outcome=RevisionOutcome.SUCCEEDED)
        self.id = self.view.service_ids["shop_web"]

    def do(self, *some, by="ada"):
        for command in some:
            entry = LogEntry(at_ms=5, by=by, request=None, command=commands.encode_command(command))
            done = apply(self.view, index=self.view.index + 1, term=1, data=entry.encoded())
            self.view = done.view
            if done.outcome.error:
                raise done.outcome.error

    @property
    def row(self):
        return self.view.git_stacks["shop"]

    @property
    def drift(self):
        return {part: (drift.what, drift.by) for part, drift in self.row.drift.items()}

    def poll(self, name, content=None):
        readings = {"shop": Reading(fingerprint=(content or name).encode())}
        found = git.Found(branch="main", commit=Commit(id=name), readings=readings)
        edition = self.view.git_sources["repo"].edition
        return git.RecordPoll(name="repo", edition=edition, asked=0, found=found)

    def deploy(self, name, **fields):
        self.do(self.poll(name), by="")
        self.do(put(web(name, **fields), self.row.attempt), by="git@repo")

    def end(self, kind, **fields):
        version = latest_revision(self.view, "shop").version
        self.do(kind(name="shop", version=version, **fields), by="")

    def rotate(self, name, data):
        newest = commands.UseNewest(kind=FileKind.CONFIG, name=name)
        self.do(commands.PutConfig(name=name, data=data), newest)


def test_the_late_poll_of_a_former_leader_is_refused():
    log = Log()
    late = log.poll("c")
    log.do(log.poll("d"))
    with pytest.raises(Conflict):
        log.do(late)
    assert log.row.commit.id == "d"
    assert decode_view(encode_view(log.view)) == log.view


@pytest.mark.parametrize(
    "meanwhile",
    [
        lambda log: log.poll("d"),
        lambda log: put(web("c"), log.row.attempt),
        lambda _: git.PauseSource(name="repo"),
        lambda _: git.RemoveSource(name="repo"),
        lambda _: git.PutSource(spec=source_spec("shop", branch="other")),
    ],
)
def test_a_late_or_repeated_deploy_is_refused(meanwhile):
    log = Log()
    log.do(log.poll("c"))
    late = put(web("late"), log.row.attempt)
    log.do(meanwhile(log), by="git@repo")
    before = log.view.services
    with pytest.raises(Conflict, match="no longer due"):
        log.do(late, by="git@repo")
    assert log.view.services == before


def test_no_user_deploys_in_the_name_of_a_commit():
    log = Log()
    log.do(log.poll("c"))
    with pytest.raises(Conflict, match="only git source"):
        log.do(put(web("c"), log.row.attempt))


def test_a_bad_commit_is_undone_and_tried_again_only_by_force():
    log = Log()
    log.deploy("c")
    log.end(RevertStack, reason="it crashes")
    row = log.row
    assert (row.outcome, row.reason) == (SyncOutcome.ROLLED_BACK, "it crashes")
    assert (row.commit.id, row.applied.id, row.baseline, row.drift) == ("c", "b", 4, {})
    log.do(log.poll("d", content="c"))
    assert log.row == row
    assert not is_mended(log.view, row)
    log.do(git.SyncSource(name="repo", forced=("shop",)))
    log.do(log.poll("d", content="c"))
    assert (log.row.outcome, log.row.commit.id) == (SyncOutcome.PENDING, "c")


@pytest.mark.parametrize(
    "ending",
    [
        lambda log: log.poll("e"),
        lambda log: git.ReportAttempt(stack="shop", attempt=log.row.attempt, is_refused=True),
        lambda _: git.PauseSource(name="repo"),
        lambda _: git.RemoveSource(name="repo"),
    ],
)
def test_the_files_of_commits_that_never_ran_are_taken_back(ending):
    log = Log()
    log.rotate("shop_page", b"by hand")
    for name in "cd":
        log.do(log.poll(name), by="")
        log.do(commands.PutConfig(name="shop_page", data=name.encode()), by="git@repo")
    log.do(ending(log), by="")
    assert log.view.configs["shop_page"].data == b"by hand"


def test_a_late_file_of_a_former_leader_is_taken_back_but_not_that_of_a_user():
    log = Log()
    stored = commands.PutConfig(name="shop_page", data=b"from git")
    log.do(stored, by="git@repo")
    assert (log.view.configs["shop_page"].data, log.drift) == (b"old", {})
    log.do(log.poll("c"), stored, by="git@repo")
    log.rotate("shop_page", b"by hand")
    log.do(log.poll("d"), by="")
    assert log.view.configs["shop_page"].data == b"by hand"


def test_a_hold_outlasts_a_bad_commit_its_revert_and_a_failed_reading():
    log = Log()
    log.do(commands.RollBackService(service_id=log.id, revision=1))
    held = log.drift
    log.do(log.poll("c"), commands.PutConfig(name="shop_page", data=b"c"), by="git@repo")
    log.deploy("c")
    log.end(RevertStack, reason="it crashes")
    log.do(log.poll("d", content="b"), by="")
    unread = git.Found(branch="main", commit=Commit(), readings={"shop": Reading(fingerprint=b"")})
    log.do(evolve(log.poll("e"), found=unread), by="")
    assert log.view.services[log.id].spec.task.command == ("a",)
    assert log.view.configs["shop_page"].data == b"old"
    assert (log.row.held_by, log.drift, log.row.outcome) == ("ada", held, SyncOutcome.SUPERSEDED)
    assert decode_view(encode_view(log.view)) == log.view


def test_a_change_of_the_source_ends_no_hold():
    log = Log()
    log.do(RollBackStack(name="shop", to=1), log.poll("c"))
    log.do(git.PutSource(spec=source_spec("shop", branch="other")))
    log.do(log.poll("d", content="b"))
    assert (log.row.held_by, log.row.outcome) == ("ada", SyncOutcome.SUPERSEDED)


def test_a_viewer_gets_no_details_of_a_refusal():
    log = Log()
    log.do(log.poll("c"))
    log.do(git.ReportAttempt(stack="shop", attempt=log.row.attempt, reason="1 error\nhunter2"))
    row = readable_view(log.view, Access(role=AccessRole.VIEW)).git_stacks["shop"]
    assert (row.reason, "hunter2" in repr(row)) == ("1 error", False)


def test_drift_names_each_part_with_its_author_until_it_is_undone():
    log = Log()
    log.do(commands.PutService(spec=web("x", replicas=3)))
    log.do(commands.PutService(spec=service("shop_more", 1)), by="bob")
    log.do(commands.PutConfig(name="external", data=b"new"), by="bob")
    log.do(commands.UseNewest(kind=FileKind.CONFIG, name="external"), by="bob")
    added = {"service shop_more": ("added", "bob")}
    assert log.drift == {"service shop_web": ("changed command, replicas", "ada"), **added}
    log.do(commands.PutService(spec=stopped(web("b"))))
    assert log.drift["service shop_web"] == ("stopped", "ada")
    log.do(commands.PutService(spec=web("b")))
    assert log.drift == added
    log.do(commands.RemoveStack(name="shop"))
    assert log.drift == {"stack shop": ("removed", "ada")}


def test_autoscaled_replicas_restarts_and_external_files_are_no_drift():
    log = Log(autoscale=Autoscale(min=1, max=5, targets=(Target(metric=Metric.CPU, value=1),)))
    log.do(commands.ScaleService(service_id=log.id, replicas=4))
    log.do(commands.RestartService(service_id=log.id))
    log.rotate("external", b"new")
    assert log.drift == {}


def test_an_own_file_is_drift_while_it_has_another_content():
    log = Log()
    log.rotate("shop_page", b"new")
    assert sorted(log.drift) == ["config shop_page", "service shop_web"]
    log.rotate("shop_page", b"old")
    assert log.drift == {}


def test_drift_is_known_after_any_number_of_deploys_by_hand():
    log = Log()
    for number in range(KEPT_REVISIONS + 1):
        log.do(put(web(str(number))))
        log.end(SettleRevision, outcome=RevisionOutcome.SUCCEEDED)
    assert (log.drift, log.row.applied.id) == ({"service shop_web": ("changed command", "ada")}, "")


@pytest.mark.parametrize("is_whole", [True, False])
def test_a_rollback_by_hand_holds_until_a_commit_changes_the_stack(is_whole):
    log = Log()
    single = commands.RollBackService(service_id=log.id, revision=1)
    log.do(RollBackStack(name="shop", to=1) if is_whole else single)
    log.do(log.poll("c", content="b"))
    assert (log.row.held_by, log.row.outcome) == ("ada", SyncOutcome.SUCCEEDED)
    with pytest.raises(Conflict):
        log.do(git.MendDrift(stack="shop", version=log.row.version))
    log.deploy("d")
    assert (log.row.held_by, log.drift, log.row.applied.id) == ("", {}, "d")


def test_a_rollback_by_hand_stops_a_mend_that_has_begun():
    log = Log()
    log.do(commands.ScaleService(service_id=log.id, replicas=4))
    log.do(git.MendDrift(stack="shop", version=log.row.version), RollBackStack(name="shop", to=1))
    with pytest.raises(Conflict):
        log.do(put(web("b"), log.row.attempt), by="git@repo")


@pytest.mark.parametrize(
    "fields",
    [
        *({"folders": (Folder(stack="a", path=path),)} for path in ("/a", "../a", "a/../..", "")),
        {"folders": ()},
        {"name": "../x"},
        {"poll_s": 0.0},
        {"url": "http://a/\x1b[2J"},
        {"access": Access(role=AccessRole.VIEW)},
        {"access": Access(role=AccessRole.DEPLOY, stacks=("other",))},
    ],
)
def test_a_wrong_source_is_refused(fields):
    with pytest.raises(Invalid):
        Log().do(git.PutSource(spec=source_spec("a", **fields)))


def test_of_two_changes_of_a_source_at_the_same_time_the_second_is_refused():
    log = Log()
    seen = (log.view.git_sources["repo"].spec,)
    log.do(git.PutSource(spec=source_spec("shop", "blog"), replaces=seen))
    for replaces in (seen, ()):
        with pytest.raises(Conflict, match="meanwhile"):
            log.do(git.PutSource(spec=source_spec("shop", "wiki"), replaces=replaces))


def test_a_stack_follows_one_source():
    with pytest.raises(Conflict, match="follows the git source repo"):
        Log().do(git.PutSource(spec=source_spec("shop", name="second")))


def test_a_limited_key_only_syncs_and_pauses_the_sources_of_its_stacks():
    view = Log().view
    own, other = (Access(role=AccessRole.DEPLOY, stacks=(name,)) for name in ("shop", "blog"))
    for command in (git.SyncSource(name="repo"), git.PauseSource(name="repo")):
        check_command(command, "ci", own, view)
        with pytest.raises(Denied):
            check_command(command, "ci", other, view)
    with pytest.raises(Denied):
        check_command(git.PutSource(spec=source_spec("shop")), "ci", own, view)
