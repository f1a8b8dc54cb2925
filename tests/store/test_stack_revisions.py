"""The contents of a stack's revisions, their limits, and the rights to read and restore them."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid
from meshswarm.ids import Index, Term
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.disk_use import images_of
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.service import RuntimeKind
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote, RevisionOutcome
from meshswarm.store.apply import apply, apply_command
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutConfig, PutStack, RemoveConfig, RemoveStack, encode_command
from meshswarm.store.feed import delta_of, follow
from meshswarm.store.guards.variables import HIDDEN, readable_delta, readable_view
from meshswarm.store.handlers.stack_revisions import KEPT_BYTES, KEPT_REVISIONS
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.lookups.disks import Needs
from meshswarm.store.lookups.images import pinned_digests
from meshswarm.store.lookups.stack_revisions import latest_revision, revisions_of
from meshswarm.store.topics.stack_revisions import RevertStack, RollBackStack, SettleRevision
from meshswarm.store.view import Table, View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.fake_cluster import service, then

PAGE = FileUse(kind=FileKind.CONFIG, source="shop_page", target="page")
NOTE = RevisionNote()


def put(name="shop_web", *, note=NOTE, configs=(), priority=0, **task):
    spec = service(name, 1)
    spec = evolve(spec, priority=priority, task=evolve(spec.task, **task))
    return PutStack(spec=StackSpec(name=spec.stack, services=(spec,), configs=configs), note=note)


def succeeded(view):
    version = latest_revision(view, "shop").version
    done = SettleRevision(name="shop", version=version, outcome=RevisionOutcome.SUCCEEDED)
    return then(view, done)


def numbers(view):
    return [row.number for row in revisions_of(view, "shop")]


def refusal(view, command):
    return apply_command(view, command).outcome.error


def with_a_page_that_only_revision_1_has(configs=("shop_page",)):
    page = PutConfig(name="shop_page", data=b"old")
    return then(View(), page, put(files=(PAGE,), configs=configs), put("shop_other"))


def test_a_revision_names_the_client_that_the_log_entry_names():
    entry = LogEntry(at_ms=5, by="ci", request=None, command=encode_command(put()))
    view = apply(View(), index=Index(1), term=Term(1), data=entry.encoded()).view
    assert latest_revision(view, "shop").by == "ci"


def test_the_last_good_revision_outlives_the_limit():
    view = succeeded(then(View(), put()))
    view = then(view, *(put(command=(str(n),)) for n in range(KEPT_REVISIONS + 2)))
    assert numbers(view) == [1, *range(4, KEPT_REVISIONS + 4)]


def test_large_revisions_are_forgotten_sooner():
    large = (put(command=(str(n), "x" * (KEPT_BYTES // 3))) for n in range(4))
    assert numbers(then(View(), *large)) == [3, 4]


def test_a_long_message_is_refused():
    assert isinstance(refusal(View(), put(note=RevisionNote(message="x" * 1_001))), Invalid)


def test_a_revision_keeps_a_removed_config_through_snapshots_and_deltas():
    view = with_a_page_that_only_revision_1_has()
    assert "shop_page" not in view.configs
    assert decode_view(encode_view(view)) == view
    back = apply_command(evolve(view, index=Index(9)), RollBackStack(name="shop", to=1))
    assert back.view.configs["shop_page"].data == b"old"
    assert follow(view, delta_of(back.view, back.changed, frozenset(Table))) == back.view
    gone = then(back.view, RemoveStack(name="shop"))
    assert not any((gone.stack_revisions, gone.kept_files, gone.pins))


def test_a_rollback_is_refused_once_a_user_has_removed_its_config():
    view = then(with_a_page_that_only_revision_1_has(configs=()), RemoveConfig(name="shop_page"))
    assert "which was removed" in refusal(view, RollBackStack(name="shop", to=1)).message


def test_a_revision_keeps_the_image_of_a_removed_service():
    digest = "sha256:" + "a" * 64
    first = put(runtime=RuntimeKind.DOCKER, image="app:1", image_digest=digest)
    view = then(View(), first, put("shop_other"))
    assert pinned_digests(view) == {digest}
    keys = images_of(first.spec.services[0].task)
    assert Needs(view)._images == {key: {"a rollback of stack shop"} for key in keys}


def test_a_rollback_by_the_cluster_happens_once_and_has_no_fallback():
    guarded = put(command=("new",), note=RevisionNote(rollback_on_failure=True))
    view = then(succeeded(then(View(), put())), guarded)
    revert = RevertStack(name="shop", version=latest_revision(view, "shop").version, reason="bad")
    view = then(view, revert)
    back = latest_revision(view, "shop")
    assert (back.number, back.restores, back.fallback) == (3, 1, 0)
    assert isinstance(refusal(view, revert), Conflict)


def test_clients_read_only_what_their_access_allows():
    view = then(View(), put(environment={"PASSWORD": "x"}), put("blog_web"))
    keys = [(Table.STACK_REVISIONS, key) for key in view.stack_revisions]
    delta = delta_of(view, keys, frozenset(Table))
    limited = Access(role=AccessRole.DEPLOY, stacks=("blog",))
    assert list(readable_view(view, limited).stack_revisions) == ["blog/1"]
    assert [row.key for row in readable_delta(delta, view, limited).stack_revisions] == ["blog/1"]
    seen = readable_view(view, Access(role=AccessRole.VIEW)).stack_revisions["shop/1"]
    assert seen.spec.services[0].task.environment == {"PASSWORD": HIDDEN}


@pytest.mark.parametrize(
    "command", [RollBackStack(name="shop", to=1), put(note=RevisionNote(rollback_on_failure=True))]
)
def test_a_limited_key_regains_no_privilege_by_a_rollback(command):
    view = then(succeeded(then(View(), put(priority=5))), put())
    with pytest.raises(Denied, match="priority 5"):
        check_command(command, "ci", Access(role=AccessRole.DEPLOY, stacks=("shop",)), view)
