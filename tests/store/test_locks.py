"""A cluster has one lock at most, and nobody replaces it by accident."""

import pytest

from meshswarm.errors import Conflict
from meshswarm.store.commands import Command
from meshswarm.store.topics.cluster import LockCluster, UnlockCluster
from meshswarm.store.view import View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import NOW_MS, commit


def after(view: View, *commands: Command) -> View:
    for command in commands:
        done = commit(view, command, at_ms=NOW_MS)
        if done.outcome.error is not None:
            raise done.outcome.error
        view = done.view
    return view


def test_a_lock_is_set_once_and_replaced_by_who_knows_it() -> None:
    first, again = LockCluster(key_id="k1"), LockCluster(key_id="k2")
    locked = after(View(), first, first)
    assert [("k1", NOW_MS)] == [(row.key_id, row.since_ms) for row in locked.cluster_locks.values()]
    assert decode_view(encode_view(locked)) == locked
    with pytest.raises(Conflict, match="locked already") as refused:
        after(locked, again)
    assert "cluster lock --rotate" in (refused.value.hint or "")
    rekeyed = after(locked, LockCluster(key_id="k2", replaces="k1"))
    assert ["k2"] == [*rekeyed.cluster_locks]
    with pytest.raises(Conflict, match="locked already"):
        after(rekeyed, LockCluster(key_id="k3", replaces="k1"))


def test_an_unlocked_cluster_has_no_lock() -> None:
    locked = after(View(), LockCluster(key_id="k1"))
    assert {} == dict(after(locked, UnlockCluster(), UnlockCluster()).cluster_locks)
