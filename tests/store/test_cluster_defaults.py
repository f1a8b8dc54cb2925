"""The cluster's defaults are off at first, are the same for all, and outlast a restore."""

import pytest

from meshswarm.errors import Denied
from meshswarm.model.access import Access, AccessRole
from meshswarm.store.command_access import check_command
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.lookups.volume_groups import protects_by_default
from meshswarm.store.topics.cluster import SetDefaults
from meshswarm.store.topics.members import BeginAnew
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.store.test_restored import FIRST, OLD, after

ON = after(OLD, SetDefaults(standby=True))


def test_the_default_is_off_until_it_is_set():
    off = after(ON, SetDefaults(standby=False))
    assert [False, True, False] == [*map(protects_by_default, (OLD, ON, off))]


def test_a_restored_cluster_keeps_the_default():
    assert protects_by_default(after(decode_view(encode_view(ON)), BeginAnew(manager=FIRST)))


def test_a_limited_key_reads_the_default_and_cannot_change_it():
    access = Access(role=AccessRole.DEPLOY, stacks=("shop",), hides_others=True)
    assert protects_by_default(own_view(ON, access))
    with pytest.raises(Denied, match="admin"):
        check_command(SetDefaults(standby=False), "ci", Access(role=AccessRole.DEPLOY), ON)
