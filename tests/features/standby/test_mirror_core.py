"""The mirror's core, step by step, with the real sizes. `tests/sim/test_mirror.py` adds chance."""

import errno
import json
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.catch_up import Bitmap
from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.frames import HEADER, header
from meshswarm.features.standby.mirror.interface import (
    IMAGE,
    MIB,
    MirrorRole,
    NotPrimary,
)
from tests.support.mirror_group import BLOCK, LIMITS, PAGE, End, Group, page

# --- flushes --------------------------------------------------------------------------------------


def test_one_server_answers_a_flush_at_once():
    group = Group("")
    assert group.primary.write(0, page("x"))
    group.primary.flush(1)
    group.stores["a"].cut_power()
    assert ({1: True}, {0: page("x")}) == (group.answers, group.images("a")[IMAGE].sectors)


def test_a_flush_waits_for_every_synchronous_standby():
    group = Group("bc").settle()
    group.silent = "c"
    group.primary.write(0, page("x"))
    group.primary.flush(1)
    group.deliver()
    assert {} == group.answers
    group.silent = ""
    group.deliver()
    assert {1: True} == group.answers


def test_a_commit_copies_no_data_and_asks_the_standby_before_the_own_disk():
    group, data = Group().settle(), memoryview(page("x"))
    group.events.clear()
    group.primary.write(0, data)
    assert group.ends[0].payload is data
    group.primary.flush(1)
    assert [frames.FLUSH, "sync"] == group.events


def test_an_idle_group_touches_no_disk_and_its_flushes_need_no_answer():
    group = Group().settle()
    group.events.clear()
    group.tick(50)
    assert {frames.FLUSH, frames.FLUSHED} == set(group.events)
    group.events.clear()
    group.primary.flush(1)
    assert ({1: True}, []) == (group.answers, group.events)


def test_writes_wait_at_the_limit_of_unanswered_bytes():
    group = Group().settle()
    taken = [group.primary.write(0, bytes(MIB)) for _ in range(17)]
    assert [True] * 16 + [False] == taken
    group.deliver()
    assert group.primary.write(0, bytes(MIB))


def test_a_silent_standby_holds_traffic_and_flushes_until_the_log_withdraws_it():
    group = Group().settle()
    group.tick(1)
    group.silent = "b"
    group.primary.write(0, page("x"))
    group.primary.flush(1)
    assert not group.primary.status().holds_traffic
    group.tick(LIMITS.overdue_ticks)
    assert group.primary.status().holds_traffic
    assert (False, False) == (group.copy().is_in_sync, group.copy().should_withdraw)
    group.tick(LIMITS.withdraw_ticks - LIMITS.overdue_ticks)
    assert group.copy().should_withdraw
    group.tick(3 * LIMITS.silent_ticks)
    assert {} == group.answers
    group.decide(synchronous=frozenset())
    assert ({1: True}, False) == (group.answers, group.primary.status().holds_traffic)


def test_a_late_answer_releases_the_traffic():
    group = Group().settle()
    group.silent = "b"
    group.tick(LIMITS.overdue_ticks)
    assert group.primary.status().holds_traffic
    group.silent = ""
    group.deliver()
    assert not group.primary.status().holds_traffic


def test_a_standby_that_the_log_may_still_name_is_awaited_after_a_restart():
    group = Group()
    group.tick()
    assert group.copy().is_in_sync
    group.silent = "b"
    group.restart("a")
    group.primary.flush(1)
    assert {} == group.answers
    group.decide()
    assert {1: True} == group.answers


def test_a_standby_that_is_withdrawn_again_and_again_waits_longer_each_time():
    group, pauses = Group().settle(), []
    for _ in range(3):
        group.decide(synchronous=frozenset())
        pauses.append(0)
        while not group.copy().is_in_sync:
            group.tick()
            pauses[-1] += 1
        group.decide(synchronous=frozenset("b"))
    assert [10, 20, 40] == pauses


# --- takeovers ------------------------------------------------------------------------------------


def test_a_refusal_outlasts_a_restart_with_an_old_word_and_ends_with_a_later_round():
    group = Group().settle()
    old = group.roles
    group.decide(to="b", is_taking_over=True)
    group.restart("b", old)
    group.primary.write(0, page("x"))
    group.primary.flush(1)
    group.tick(10)
    assert {} == group.answers
    group.decide(is_taking_over=False)
    group.tick(2)
    assert {1: True} == group.answers


def test_a_former_primary_fails_its_flushes_and_loses_its_unanswered_tail():
    group = Group().settle()
    former = group.primary
    former.write(0, page("x"))
    former.flush(1)
    group.deliver()
    former.write(MIB, page("y"))
    former.flush(2)
    group.take_over("b")
    assert {1: True, 2: False} == group.answers
    with pytest.raises(NotPrimary):
        former.write(0, page("z"))
    assert group.settle().images("a") == group.images("b") == {IMAGE: (8 * MIB, {0: page("x")})}


def test_a_new_standby_costs_one_read_of_the_data_however_many_snapshots_there_are():
    group = Group().settle()
    group.decide(standbys=frozenset(), synchronous=frozenset())
    for offset in range(0, 8 * MIB, BLOCK):
        group.primary.write(offset, page("x"))
    for letter in "abcde":
        group.primary.snapshot()
        group.primary.write(3 * MIB, page(letter))
    group.stores["a"].read_bytes = 0
    group.decide(standbys=frozenset("b"))
    assert group.settle().images("a") == group.images("b")
    compared, sent = (8 + 5) * MIB, 8 * MIB + 5 * BLOCK
    assert compared + sent == group.stores["a"].read_bytes


def test_a_former_primary_gives_up_what_the_new_primary_lacks():
    group = Group().settle()
    group.decide(synchronous=frozenset())
    group.primary.write(0, page("x"))
    group.primary.snapshot()
    group.take_over("b")
    assert {IMAGE: (8 * MIB, {})} == group.settle().images("a")


@pytest.mark.parametrize("keeps_record", [False, True])
def test_a_node_that_lost_its_image_neither_serves_nor_offers_to_take_over(keeps_record):
    group = Group().settle()
    for node, store in group.stores.items():
        store.images.clear()
        store.record = store.record if keeps_record else None
        group.restart(node)
    group.decide(is_taking_over=True)
    status = group.primary.status()
    assert (MirrorRole.NONE, 0) == (status.role, status.data_epoch)
    assert "has no copy" in status.fault
    assert not group.mirrors["b"].status().has_refused


# --- catching up ----------------------------------------------------------------------------------


def test_a_thin_terabyte_costs_only_its_data():
    group = Group(size=1 << 40)
    for offset in (0, 5 << 30, (1 << 40) - PAGE):
        group.primary.write(offset, page("x"))
    group.settle()
    assert group.images("a") == group.images("b")
    assert 3 * BLOCK == group.sent[frames.WRITE] == group.copy().sent_bytes
    assert (6 * BLOCK, 0) == (group.stores["a"].read_bytes, group.stores["b"].read_bytes)


@pytest.mark.parametrize(
    ("end", "regions"), [("link", 1), ("standby", 1), ("stop", 1), ("crash", 8)]
)
def test_a_returning_standby_gets_only_changed_blocks(end, regions):
    group = Group()
    for offset in range(0, 8 * MIB, MIB):
        group.primary.write(offset, page("x") * 8)
    group.settle()
    group.primary.write(3 * MIB, page("y"))
    group.ends[1].inbox = b""
    group.sent.clear()
    if end == "link":
        group.primary.closed(group.ends[0])
    elif end == "stop":
        group.primary.stop()
    if end != "link":
        group.restart("b" if end == "standby" else "a")
    group.settle()
    assert group.images("a") == group.images("b")
    assert (BLOCK, regions) == (group.sent[frames.WRITE], group.sent[frames.COMPARE])


def test_a_new_standby_gets_the_snapshots_oldest_first_and_reports_its_progress():
    group, names, made, progress = Group(), [], [], []
    for index in range(11):
        group.primary.write(index * MIB // 2, page("x"))
        names.append(group.primary.snapshot())
    group.primary.grow(9 * MIB)
    group.stores["b"].on_image = made.append
    while group.step():
        progress.append(group.copy().progress)
    assert [*names, IMAGE] == [name for name in made if name != "staging"]
    assert names == group.mirrors["b"].snapshots()
    assert group.images("a") == group.images("b")
    assert 11 * BLOCK == group.sent[frames.WRITE]
    assert sorted(progress) == progress
    assert (0, 1) == (progress[0], progress[-1])
    assert len(set(progress)) > 11


def test_a_long_catch_up_syncs_as_it_goes_so_that_the_switch_is_short():
    group, unsynced = Group(size=40 * MIB), []
    for offset in range(0, 40 * MIB, MIB):
        group.primary.write(offset, page("x"))
    group.step()
    group.step()
    while group.step() and "staging" in group.stores["b"].images:
        group.primary.tick()
        unsynced.append(len(group.stores["b"].images["staging"].earlier) * PAGE)
    assert len(unsynced) > 10
    assert max(unsynced) <= LIMITS.open_regions * BLOCK


def test_a_snapshot_that_a_standby_has_lost_is_sent_again_complete():
    group = Group().settle()
    group.primary.write(0, page("x"))
    name = group.primary.snapshot()
    group.primary.write(0, page("y"))
    group.tick(5)
    del group.stores["b"].images[name]
    group.restart("b")
    assert group.settle().images("a") == group.images("b")


def test_a_standby_that_falls_silent_while_it_catches_up_soon_stops_slowing_the_writer():
    group = Group()
    group.primary.write(0, page("x"))
    group.step()
    group.step()
    group.silent = "b"
    assert [True] * 16 + [False] == [group.primary.write(MIB, page("y") * 256) for _ in range(17)]
    group.tick(LIMITS.overdue_ticks)
    assert all(group.primary.write(2 * MIB, page("z") * 256) for _ in range(20))
    group.primary.flush(1)
    assert ({1: True}, 16 * MIB) == (group.answers, group.sent[frames.WRITE])
    group.silent = ""
    assert group.settle().images("a") == group.images("b")


@given(st.lists(st.tuples(st.integers(0, 99), st.integers(1, 30))), st.integers(0, 30))
def test_the_bitmap_is_a_volume_group_of_regions(ranges, first):
    bitmap = Bitmap(4)
    for offset, length in ranges:
        bitmap.add(offset, length)
    bitmap.remove_before(4 * first)
    touched = {byte // 4 for offset, length in ranges for byte in range(offset, offset + length)}
    pairs = zip(bitmap.edges[::2], bitmap.edges[1::2], strict=True)
    held = [region for start, end in pairs for region in range(start // 4, end // 4)]
    assert sorted(region for region in touched if region >= first) == held
    assert sorted(set(bitmap.edges)) == bitmap.edges


# --- disks ----------------------------------------------------------------------------------------


def test_a_full_disk_of_the_primary_makes_writes_wait_and_keeps_the_copy_equal():
    group = Group().settle()
    group.stores["a"].error = errno.ENOSPC
    assert not group.primary.write(0, page("x") * 8)
    assert "full" in group.primary.status().fault
    with pytest.raises(OSError, match="ENOSPC"):
        group.primary.snapshot()
    group.tick(5)
    assert 0 < len(group.images("a")[IMAGE].sectors) < 8
    assert group.images("a") == group.images("b")
    group.stores["a"].error = 0
    assert group.primary.write(0, page("x") * 8)
    assert ("", True) == (group.primary.status().fault, group.copy().is_in_sync)


def test_a_primary_whose_disk_fails_confirms_nothing_more():
    group = Group().settle()
    group.primary.write(0, page("x"))
    group.stores["a"].error = errno.EIO
    group.primary.flush(1)
    group.stores["a"].error = 0
    group.decide()
    group.tick(5)
    assert ({1: False}, MirrorRole.NONE) == (group.answers, group.primary.status().role)
    with pytest.raises(NotPrimary, match="the disk has failed"):
        group.primary.flush(2)


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_a_standby_whose_disk_refuses_answers_nothing_and_tries_again_later(error):
    group = Group().settle()
    group.stores["b"].error = error
    group.primary.write(0, page("x"))
    group.primary.flush(1)
    group.tick(LIMITS.withdraw_ticks)
    assert ({}, True) == (group.answers, group.copy().should_withdraw)
    assert errno.errorcode[error] in group.mirrors["b"].status().fault
    group.stores["b"].error = 0
    group.tick(LIMITS.rest_ticks)
    assert ({1: True}, "") == (group.answers, group.mirrors["b"].status().fault)


# --- bad input ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("node", "data", "reason"),
    [
        ("b", HEADER.pack(2, frames.FLUSH, 0, 0, 0), "version 2"),
        ("b", header(99), "kind 99"),
        ("b", header(frames.WRITE, 0, 0, MIB + 1), "1048577 bytes"),
        ("b", frames.frame(frames.FLUSH, 0, b"x"), "payload of 1 bytes"),
        ("b", frames.frame(frames.WRITE, 8 * MIB, page("x")), "not within"),
        ("b", header(frames.DISCARD, MIB, 8 * MIB), "not within"),
        ("b", header(frames.RESIZE, MIB), "cannot get a size"),
        ("b", header(frames.RESIZE, 1 << 60), "cannot get a size"),
        ("b", header(frames.SNAPSHOT, 0), "cannot add"),
        ("b", header(frames.SWITCH), "expects no frame"),
        ("b", header(frames.COMPARE), "expects no frame"),
        ("a", header(frames.FLUSHED, 77), "no flush"),
        ("a", header(frames.HOLDING, 1), "expects no frame"),
        ("a", frames.frame(frames.WRITE, 0, page("x")), "expects no frame"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_frame_ends_its_link_and_changes_nothing(node, data, reason):
    group = Group().settle()
    end, before = group.ends[node == "b"], group.images(node)
    end.inbox = data + frames.frame(frames.WRITE, 0, page("x"))
    group.deliver()
    assert (True, before) == (end.is_closed, group.images(node))
    assert reason in group.mirrors[node].status().link_fault
    group.settle()


@pytest.mark.parametrize(
    ("sender", "data"),
    [
        ("c", header(frames.HELLO, 1, frames.geometry(LIMITS))),
        ("a", header(frames.HELLO, 2, frames.geometry(LIMITS))),
        ("a", header(frames.HELLO, 1, 0)),
        ("a", header(frames.BEGIN)),
    ],
    ids=["another node", "another epoch", "other sizes", "no greeting"],
)
def test_a_standby_takes_only_a_link_of_its_primary(sender, data):
    group = Group().settle()
    end = End(group, "b")
    end.other = End(group, sender)
    group.mirrors["b"].accept(end, sender)
    group.mirrors["b"].receive(end, memoryview(data))
    assert (True, b"") == (end.is_closed, end.other.inbox)


@given(
    st.sampled_from("ab"),
    st.integers(0, 4),
    st.lists(
        st.builds(
            lambda kind, first, second, data: header(kind, first, second, len(data)) + data,
            st.integers(0, 14),
            st.sampled_from([0, 1, PAGE, MIB, (1 << 64) - 1]),
            st.sampled_from([0, PAGE, (1 << 64) - 1]),
            st.sampled_from([b"", b"x", b"x" * 8, b"x" * 64, b"x" * 1024]),
        ),
        max_size=4,
    ),
)
def test_no_frame_raises_at_any_step_of_a_link(node, steps, sent):
    group = Group()
    group.primary.write(0, page("x"))
    for _ in range(steps):
        group.step()
    data = memoryview(b"".join(sent))
    assert len(data) == group.mirrors[node].receive(group.ends[node == "b"], data)


@pytest.mark.parametrize(
    "request_",
    [
        lambda mirror: mirror.write(8 * MIB, b"x"),
        lambda mirror: mirror.write(-1, b"x"),
        lambda mirror: mirror.write(0, bytes(MIB + 1)),
        lambda mirror: mirror.discard(0, 9 * MIB),
        lambda mirror: mirror.grow(MIB),
        lambda mirror: mirror.grow(8 * MIB + 1),
        lambda mirror: mirror.create(8 * MIB),
    ],
)
def test_a_bad_request_is_refused(request_):
    group = Group("")
    with pytest.raises(ValueError):
        request_(group.primary)
    assert {IMAGE: (8 * MIB, {})} == group.images("a")


def test_a_record_of_a_later_release_is_refused():
    store = Group("").stores["a"]
    store.record = json.dumps({**json.loads(store.record), "version": 2}).encode()
    with pytest.raises(ValueError, match="later release"):
        Mirror("a", store, None)


def test_the_core_loads_no_library():
    code = "import sys, meshswarm.features.standby.mirror.core; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert set() == {"attrs", "cattrs", "cbor2", "asyncio", "meshswarm.model"}.intersection(loaded)
