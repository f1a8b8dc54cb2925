"""Mistakes in what is durable before it is told."""

from collections.abc import Iterator
from typing import Any

import pytest
from attrs import evolve

from meshswarm.cluster import manager_node
from meshswarm.cluster.snapshots import schedule as snapshot_schedule
from meshswarm.forecast.clock import EventLoop, Work
from meshswarm.forecast.disk import Disk, Write
from meshswarm.ids import Index
from meshswarm.raft import ready
from meshswarm.raft.core import RaftCore
from meshswarm.raft.log import RaftLog
from meshswarm.raft.messages import AppendReply, Message, RequestVote, VoteReply
from meshswarm.raft.ready import Ready
from meshswarm.raft.types import SnapshotMeta
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_slices


def sends_early(patch: pytest.MonkeyPatch, kind: type[Message]) -> None:
    right = ready.waits_for_disk
    wrong = lambda message: right(message) and not isinstance(message, kind)  # noqa: E731
    patch.setattr(ready, "waits_for_disk", wrong)


def tells_its_vote_early(patch: pytest.MonkeyPatch) -> None:
    """A vote is told before it is durable."""
    sends_early(patch, VoteReply)


def runs_early(patch: pytest.MonkeyPatch) -> None:
    """A candidate asks for votes before its own is durable."""
    sends_early(patch, RequestVote)


def acknowledges_early(patch: pytest.MonkeyPatch) -> None:
    """A follower acknowledges entries before they are durable."""
    sends_early(patch, AppendReply)


def forgets_its_vote(patch: pytest.MonkeyPatch) -> None:
    """The vote is not saved with the term."""
    right = RaftCore.ready

    def ready(core: RaftCore) -> Ready:
        made = right(core)
        hard = made.hard_state
        return made if hard is None else evolve(made, hard_state=evolve(hard, vote=None))

    patch.setattr(RaftCore, "ready", ready)


def does_not_sync(patch: pytest.MonkeyPatch) -> None:
    """Writes are acknowledged as soon as the kernel has them."""
    right = Disk.submit

    def submit(disk: Disk, loop: EventLoop, write: Write, done: Work) -> None:
        right(disk, loop, write, lambda: None)
        loop.after(0, done)

    patch.setattr(Disk, "submit", submit)


def counts_itself_early(patch: pytest.MonkeyPatch) -> None:
    """A leader counts its own entries before its disk has them."""
    durable = property(lambda log: log.last_index, lambda log, value: None)
    patch.setattr(RaftLog, "durable", durable, raising=False)


def votes_although_it_lost(patch: pytest.MonkeyPatch) -> None:
    """A node whose log was damaged goes on voting and running as if nothing was missing."""
    right = manager_node.recovered_core

    def sound(*arguments: Any, **options: Any) -> RaftCore:
        core = right(*arguments, **options)
        core._state.recovery = 0
        return core

    patch.setattr(manager_node, "recovered_core", sound)


def votes_although_it_is_blank(patch: pytest.MonkeyPatch) -> None:
    """A node whose disk was wiped votes like a new one."""
    right = manager_node.recovered_core

    def seasoned(*arguments: Any, **options: Any) -> RaftCore:
        core = right(*arguments, **options)
        core._state.blank = False
        return core

    patch.setattr(manager_node, "recovered_core", seasoned)


def leaves_members_out(patch: pytest.MonkeyPatch) -> None:
    """A snapshot has the founders for members, whoever they are by now."""
    right = RaftCore.snapshot_meta
    founders: dict[int, SnapshotMeta] = {}

    def snapshot_meta(core: RaftCore) -> SnapshotMeta:
        meta = right(core)
        conf = founders.setdefault(0, meta).conf
        return evolve(meta, conf=conf)

    patch.setattr(RaftCore, "snapshot_meta", snapshot_meta)


def leaves_requests_out(patch: pytest.MonkeyPatch) -> None:
    """A snapshot does not hold which requests were carried out."""

    def slices(view: View) -> Iterator[bytes]:
        return view_slices(evolve(view, clients=Map()))

    patch.setattr(snapshot_schedule, "view_slices", slices)


def takes_an_older_state(patch: pytest.MonkeyPatch) -> None:
    """A snapshot holds the state of one entry before the one that it names."""

    def slices(view: View) -> Iterator[bytes]:
        return view_slices(evolve(view, index=Index(view.index - 1)))

    patch.setattr(snapshot_schedule, "view_slices", slices)
