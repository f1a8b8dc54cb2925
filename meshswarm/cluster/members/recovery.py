"""Go on with one manager after most managers were lost for good. Its node must be stopped.

A recovery is one write to the manager's log. It makes the manager the only voter, in a new epoch,
and marks everything in the log as committed. So it happens completely or not at all, and no entry
that the lost managers may have acknowledged together with this one is dropped.
`cluster.members.epochs` keeps the lost managers from going on with the old history.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence

from attrs import frozen

from meshswarm.cluster.journal.journal import Journal, JournalWrite
from meshswarm.cluster.manager_node import Identity, Restored
from meshswarm.cluster.members.membership import Membership
from meshswarm.errors import Denied, NotFound
from meshswarm.ids import Index, NodeId, Term
from meshswarm.model.node import LEFT_OUT
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.raft import confchange
from meshswarm.raft.types import (
    ConfChange,
    ConfChangeKind,
    ConfState,
    Entry,
    EntryKind,
    HardState,
)
from meshswarm.store.apply import advance, apply
from meshswarm.store.commands import Command, encode_command
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.topics.members import SetMemberAddress
from meshswarm.store.topics.nodes import RecordNodeEvent
from meshswarm.store.topics.volume_groups import CancelTakeover, DoubtStreams
from meshswarm.store.view import View

TERM_STEP = 1_000_000
"""How far the term is raised by a recovery.

Agents take the task with the later term for the newer one. So the new term must be later than any
term that the lost managers may have reached without this one.
"""

LOOK_S = 0.1
"""How often to check whether the disk has failed."""

RECOVERED = "recovered"
"""The event in the row of the manager that was recovered."""


@frozen(kw_only=True)
class Survivor:
    """The data of a stopped manager."""

    view: View
    """The state after applying the whole log, including entries that may not have been
    committed."""
    conf: ConfState
    """Raft's membership at the end of the log."""
    hard_state: HardState
    others: tuple[str, ...]
    """The names of the other voters."""


def survivor_of(restored: Restored, identity: Identity, membership: Membership) -> Survivor:
    """Return the manager's data, by applying its whole log.

    :raises NotFound: if there is no data.
    :raises Denied: if the manager was removed from the cluster.
    """
    recovered, view = restored.recovered, restored.view
    later = [entry for entry in recovered.entries if entry.index > view.index]
    conf = confchange.conf_after(recovered.conf, later)
    if recovered.snapshot is None and not recovered.entries:
        raise NotFound(
            f"{identity.name} has no data: there is nothing to go on with",
            where=str(restored.journal.directory),
            hint="use a manager that has its data, or a backup: meshswarm cluster restore --help",
        )
    for entry in later:
        if entry.kind is EntryKind.NORMAL:
            view = apply(view, index=entry.index, term=entry.term, data=entry.data).view
        else:
            view = advance(view, index=entry.index, term=entry.term)
    if identity.node_id not in conf.members:
        raise Denied(f"{identity.name} is no manager of this cluster any more")

    def name_of(voter: NodeId) -> str:
        row = view.members.get(voter) or view.nodes.get(voter) or membership.manager(voter)
        return row.name if row is not None else voter

    others = sorted(name_of(voter) for voter in conf.voters if voter != identity.node_id)
    return Survivor(view=view, conf=conf, hard_state=recovered.hard_state, others=tuple(others))


async def recover(restored: Restored, survivor: Survivor, identity: Identity, address: str) -> None:
    """Make this manager the only voter, with everything in its log. `address` is where others reach
    it now. Raises the error of a disk that fails."""
    now_us = time.time_ns() // 1_000
    entries = tuple(_entries(survivor, identity, address, now_us))
    term = entries[0].term
    write = JournalWrite(
        token=1,
        entries=entries,
        hard_state=HardState(term=term, vote=identity.node_id, commit=entries[-1].index),
    )
    await written(restored.journal, write)
    await restored.journal.mark_healed()  # nobody else has what is missing


async def written(journal: Journal, write: JournalWrite) -> None:
    """Return once the write is durable. Raises the error of a disk that fails."""
    done = asyncio.Event()
    journal.submit(write, done.set)
    while not done.is_set():
        journal.raise_if_failed()
        await wait_at_most(LOOK_S, done.wait())


def _entries(survivor: Survivor, identity: Identity, address: str, now_us: int) -> Iterator[Entry]:
    own, conf, view = identity.node_id, survivor.conf, survivor.view
    term = Term(max(survivor.hard_state.term, view.term) + TERM_STEP)
    epoch = max(now_us, conf.epoch + 1)
    change = ConfChange(ConfChangeKind.RECOVER, own, epoch=epoch)
    index = Index(view.index + 1)
    yield Entry(index, term, confchange.encode(change), EntryKind.CONF_CHANGE)
    what = f"it goes on without {', '.join(survivor.others) or 'anybody'}"
    commands: list[Command] = [RecordNodeEvent(node_id=own, event=RECOVERED, message=what)]
    commands += leaving_out(view, [node_id for node_id in conf.voters if node_id != own])
    member = view.members.get(own)
    if member is not None and address and member.address != address:
        commands.append(SetMemberAddress(node_id=own, address=address))
    for command in commands:
        index = Index(index + 1)
        entry = LogEntry(
            at_ms=max(view.clock_ms, now_us // 1_000),
            by=identity.name,
            request=None,
            command=encode_command(command),
        )
        yield Entry(index, term, entry.encoded())


def leaving_out(view: View, lost: Sequence[NodeId]) -> Iterator[Command]:
    """Yield the commands that make takeovers from the other one of two managers wait for a person.

    Such a manager renews its leases itself. If it is only cut off, its tasks still serve. The
    lost managers may also have decided that a standby is no longer synchronous.
    """
    owned = [row for row in sorted_groups(view) if [row.primary] == list(lost)]
    if owned and lost[0] in view.nodes:
        yield RecordNodeEvent(node_id=lost[0], event=LEFT_OUT, message="its tasks may still serve")
        for row in owned:
            if row.takeover is not None:
                yield CancelTakeover(id=row.id, takeover=row.takeover.number)
    if any(row.policy.streams or row.mirror for row in view.volume_sets.values()):
        yield DoubtStreams()
