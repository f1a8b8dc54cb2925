"""Checks that managers keep the rules of Raft: those of Figure 3 of the paper, and durable votes.

The checker records what it sees, and raises `Violation` when something later contradicts a record.
"""

from collections.abc import Iterable, Sequence

from attrs import define, field

from meshswarm.cluster.journal.files import JournalWrite
from meshswarm.forecast.clock import Violation
from meshswarm.forecast.disk import Disk
from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft import confchange
from meshswarm.raft.errors import ConfChangeRefused
from meshswarm.raft.messages import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from meshswarm.raft.quorum import majority_of
from meshswarm.raft.ready import ReadState, Ready
from meshswarm.raft.status import RaftStatus
from meshswarm.raft.types import ConfChange, ConfState, Entry, EntryKind, HardState, Role


@define(eq=False)
class RaftChecker:
    """Checks elections, logs, commits and what is durable before a message is sent."""

    confs: list[tuple[Index, ConfState]]
    """The members from each index on, according to the committed entries."""
    leader_of: dict[Term, NodeId] = field(factory=dict)
    committed: dict[Index, tuple[Term, bytes]] = field(factory=dict)
    _reached: dict[Term, Index] = field(factory=dict)
    """The highest index committed in each term."""
    _voted: dict[tuple[NodeId, Term], NodeId] = field(factory=dict)
    _forgotten: set[tuple[NodeId, Term, NodeId]] = field(factory=set)
    """Votes of managers whose disks were wiped later. They still count, but no longer bind the
    voter."""
    _entry_at: dict[tuple[Index, Term], tuple[bytes, Term]] = field(factory=dict)
    """The content of each entry, and the term of the entry before it."""
    _logs: dict[NodeId, dict[Index, Term]] = field(factory=dict)
    _starts: dict[NodeId, tuple[Index, Term]] = field(factory=dict)
    """The index and term of the snapshot from which each log continues."""
    _commits: dict[NodeId, Index] = field(factory=dict)
    _durable: dict[NodeId, dict[Index, Term]] = field(factory=dict)
    """The entries that each node has ever made durable, also those replaced by a snapshot."""
    _lost: dict[NodeId, dict[Index, Term]] = field(factory=dict)
    """The entries that a disk held before it was damaged. A leader may still count them."""
    _snapshots: dict[NodeId, Index] = field(factory=dict)
    """The index of the last snapshot that each node received from a leader."""
    _acked: dict[tuple[Term, NodeId, NodeId], Index] = field(factory=dict)
    """The highest index that each peer has acknowledged to a leader, as (term, leader, peer)."""
    _checked_terms: set[Term] = field(factory=set)
    """Terms whose leader was checked when it was elected."""
    _changes: dict[tuple[Index, Term], ConfChange] = field(factory=dict)
    """Membership changes that were in any log."""
    _hard: dict[NodeId, HardState] = field(factory=dict)
    _event_number: int = 0
    """Numbers the events in the next two dicts, so that their order is known."""
    _followed: dict[tuple[Term, NodeId, NodeId], int] = field(factory=dict)
    """When each peer last confirmed that it follows a leader, as (term, leader, peer)."""
    _asked: dict[tuple[NodeId, object], tuple[Term, int, int]] = field(factory=dict)
    """For each read that waits for confirmation: the leader's term, when it was asked, and how many
    entries were committed then."""

    @property
    def conf(self) -> ConfState:
        """The current members, according to the committed entries."""
        return self.confs[-1][1]

    def _has_conf(self, node: NodeId, conf: ConfState, applied: Index) -> None:
        """Check that a node has the right members for its applied index."""
        right = next(conf for index, conf in reversed(self.confs) if index <= applied)
        if conf != right:
            raise Violation(f"{node} has the members {conf} at {applied}, right is {right}")

    def possible_confs(self) -> list[ConfState]:
        """Return the committed membership, and those that would follow from one more pending
        change."""
        pending = [c for (index, _), c in self._changes.items() if index > len(self.committed)]
        return [self.conf, *(_changed(self.conf, change) for change in pending)]

    # --- messages -----------------------------------------------------------------------------

    def sent(self, message: Message, disk: Disk) -> None:
        """Check a message that leaves a node whose disk is `disk`."""
        match message:
            case HeartbeatReply(from_=peer, to=leader, term=term) if message.read_position:
                self._event_number += 1
                self._followed[term, leader, peer] = self._event_number
            case Heartbeat() | AppendEntries() | InstallSnapshot() | TimeoutNow():
                self._leads(message.from_, message.term)
            case VoteReply(granted=True, pre_vote=False, from_=voter, term=term, to=candidate):
                self._votes(voter, term, candidate, disk)
            case RequestVote(pre_vote=False, from_=candidate, term=term):
                self._votes(candidate, term, candidate, disk)
            case VoteReply(pre_vote=False):
                self._knows_term(message, disk)
            case AppendReply():
                self._knows_term(message, disk)
                if not message.rejected:
                    self._acknowledges(message, disk)
            case _:
                pass

    def _knows_term(self, message: AppendReply | VoteReply, disk: Disk) -> None:
        if disk.hard_state.term < message.term:
            raise Violation(
                f"{message.from_} answers in term {message.term}; durable is {disk.hard_state}"
            )

    def _acknowledges(self, reply: AppendReply, disk: Disk) -> None:
        """Check that an acknowledged entry is durable and equals the leader's (Raft 5.3).

        On a slow disk, the node may be in a later term by now, with other entries at that index.
        The acknowledgement still counts, because the node had the entries in its log when it voted
        in that term.
        """
        node, index = reply.from_, reply.index
        has_moved_on = disk.hard_state.term > reply.term
        if disk.last_index < index and not has_moved_on:
            raise Violation(
                f"{node} acknowledges entry {index} in term {reply.term}; durable are "
                f"{disk.last_index} and term {disk.hard_state.term}"
            )
        held, wanted = disk.term_at(index), self._logs[reply.to].get(index)
        leads = self.leader_of.get(reply.term) == reply.to and not has_moved_on
        if leads and None not in (held, wanted) and held != wanted:
            raise Violation(f"{node} acknowledges {index}/{held}, the leader holds term {wanted}")
        said = reply.term, reply.to, node
        self._acked[said] = max(index, self._acked.get(said, index))

    def _votes(self, voter: NodeId, term: Term, candidate: NodeId, disk: Disk) -> None:
        """Check that a vote is durable before it is sent, and that a node votes once a term (Raft
        5.2)."""
        other = self._voted.setdefault((voter, term), candidate)
        if other != candidate:
            raise Violation(f"{voter} votes for {other} and {candidate} in term {term}")
        saved = disk.hard_state
        if saved.term < term or (saved.term == term and saved.vote != candidate):
            raise Violation(f"{voter} tells its vote in term {term}; durable is {saved}")

    # --- reads --------------------------------------------------------------------------------

    def asked(self, node: NodeId, term: Term, context: object) -> None:
        """Note that a leader is asked to confirm a read."""
        self._event_number += 1
        self._asked[node, context] = term, self._event_number, len(self.committed)

    def confirms(self, node: NodeId, voters: Sequence[NodeId], read: ReadState) -> None:
        """Check a confirmed read.

        A majority must have confirmed the leader after the read was asked for (thesis, section
        6.4), and the read must include everything committed before. The leader may be in a later
        term by now.
        """
        term, asked, committed = self._asked.pop((node, read.context))
        if read.index < committed:
            raise Violation(
                f"{node} confirms a read at {read.index}; {committed} were committed before"
            )
        since = [v for v in voters if v == node or self._followed.get((term, node, v), 0) > asked]
        if len(since) < majority_of(len(voters)):
            raise Violation(f"{node} confirms a read in term {term}: of {voters} only {since} did")

    # --- leaders ------------------------------------------------------------------------------

    def _leads(self, node: NodeId, term: Term) -> None:
        """Check Election Safety: each term has at most one leader."""
        other = self.leader_of.setdefault(term, node)
        if other != node:
            raise Violation(f"{other} and {node} lead term {term}")

    def _wins(self, status: RaftStatus) -> None:
        """Check that a new leader has the votes of a majority, and all committed entries."""
        node, term = status.id, status.term
        self._leads(node, term)
        self._checked_terms.add(term)
        voters = status.conf.voters
        votes = sum(
            self._voted.get((voter, term)) == node or (voter, term, node) in self._forgotten
            for voter in voters
        )
        if votes < majority_of(len(voters)) and voters != (node,):
            raise Violation(f"{node} leads term {term} by {votes} of {len(voters)} votes")
        self._is_complete(node, term)

    def _is_complete(self, node: NodeId, term: Term) -> None:
        """Check Leader Completeness: a new leader has all entries committed in its term or an
        earlier one.

        Later terms don't count: a node may learn late that it was elected, when others have led
        since.
        """
        log, (start, _) = self._logs[node], self._starts[node]
        last = max((index for before, index in self._reached.items() if before <= term), default=0)
        for index in range(last, start, -1):
            wanted = self.committed[Index(index)][0]
            if log.get(Index(index)) != wanted:
                raise Violation(f"{node} leads term {term} without committed {index}/{wanted}")

    def _is_justified(self, status: RaftStatus) -> None:
        """Check that a majority holds the entry that a leader commits."""
        index, term = status.commit, self._logs[status.id].get(status.commit)
        if term is None:
            return
        voters = status.conf.voters
        durable = [v for v in voters if self._holds(v, index, term)]
        if len(durable) < majority_of(len(voters)):
            raise Violation(
                f"{status.id} commits {index}/{term}, which of {voters} only {durable} hold"
            )

    def believes(self, leader: NodeId, term: Term, peer: NodeId, match: Index) -> None:
        """Check that a leader assumes no more of a peer's log than the peer has acknowledged in
        this term.

        `_acknowledges` checks that acknowledged entries are durable.
        """
        known = self._acked.get((term, leader, peer), Index(0))
        if match > known:
            raise Violation(
                f"{leader} believes that {peer} holds {match} in term {term}, and was told {known}"
            )

    def _stops_at_changes(self, status: RaftStatus) -> None:
        """Check that a leader applies a membership change before it commits later entries.

        The new members decide on these entries.
        """
        log = self._logs[status.id]
        for index, term in self._changes:
            if status.applied < index < status.commit and log.get(index) == term:
                raise Violation(
                    f"leader {status.id} commits {status.commit} past the change at {index}, "
                    f"and has applied {status.applied}"
                )

    def _holds(self, node: NodeId, index: Index, term: Term) -> bool:
        held, lost = self._durable.get(node, {}), self._lost.get(node, {})
        return term in (held.get(index), lost.get(index)) or self._snapshots.get(node, 0) >= index

    # --- logs ---------------------------------------------------------------------------------

    def ready(self, status: RaftStatus, ready: Ready) -> None:
        """Check the entries and snapshots that a core hands out."""
        node = status.id
        if ready.snapshot is not None:
            meta = ready.snapshot.meta
            if self.committed.get(meta.index, (None,))[0] != meta.term:
                raise Violation(f"{node} installs {meta}, which was never committed")
            self._has_conf(node, meta.conf, meta.index)
            self._logs[node].clear()
            self._starts[node] = (meta.index, meta.term)
        if ready.entries:
            self._append(status, ready.entries)
            if status.role is Role.LEADER and status.term not in self._checked_terms:
                self._wins(status)
        if ready.snapshot is None:
            self._has_conf(node, status.conf, status.applied)
        known = len(self.committed)
        for entry in ready.committed:
            self._commit(node, status.term, entry)
        self._see_commit(status, known)

    def _append(self, status: RaftStatus, entries: tuple[Entry, ...]) -> None:
        node, log, first = status.id, self._logs[status.id], entries[0].index
        if first in log:
            if status.role is Role.LEADER and entries[0].term == status.term:
                raise Violation(f"leader {node} rewrites its entry {first}")
            for index in [index for index in log if index >= first]:
                del log[index]
        self._enter(node, entries)

    def _enter(self, node: NodeId, entries: Iterable[Entry]) -> None:
        """Check Log Matching: entries with the same index and term have the same content and
        predecessor."""
        log, (start, start_term) = self._logs[node], self._starts[node]
        for entry in entries:
            before = Index(entry.index - 1)
            previous = start_term if before == start else log[before]
            seen = (entry.data, previous)
            known = self._entry_at.setdefault((entry.index, entry.term), seen)
            if known != seen:
                raise Violation(f"{node} has another entry {entry.index}/{entry.term} than others")
            log[entry.index] = entry.term
            if entry.kind is EntryKind.CONF_CHANGE:
                self._changes[entry.index, entry.term] = confchange.decode(entry.data)

    def _commit(self, node: NodeId, term: Term, entry: Entry) -> None:
        """Check State Machine Safety: all nodes commit the same entry at an index."""
        known = self.committed.get(entry.index)
        if known is None:
            if entry.index != len(self.committed) + 1:
                raise Violation(f"{node} commits {entry.index} after {len(self.committed)}")
            self.committed[entry.index] = (entry.term, entry.data)
            self._reached[term] = entry.index
            if entry.kind is EntryKind.CONF_CHANGE:
                conf = _changed(self.conf, confchange.decode(entry.data))
                self.confs.append((entry.index, conf))
        elif known != (entry.term, entry.data):
            raise Violation(
                f"{node} commits {entry.index} of term {entry.term}, another did of {known[0]}"
            )

    def _see_commit(self, status: RaftStatus, known: int) -> None:
        """Check that the commit index never falls, and how a leader raises it (Raft 5.4.2).

        A leader commits by counting only in its own term. There are two exceptions: it stops at a
        membership change of any term, and it may know from its voters what others have committed
        (`known`).
        """
        node, before = status.id, self._commits.get(status.id, 0)
        if status.commit == before:
            return
        if not before < status.commit <= status.last_index:
            raise Violation(f"{node}: commit index {before} becomes {status.commit}: {status}")
        self._commits[node] = status.commit
        term = self._logs[node].get(status.commit)
        if status.role is not Role.LEADER:
            return
        self._is_justified(status)
        self._stops_at_changes(status)
        is_stop = term is not None and (status.commit, term) in self._changes
        if term != status.term and not is_stop and status.commit > known:
            raise Violation(f"leader {node} of term {status.term} commits an entry of {term}")

    # --- disks --------------------------------------------------------------------------------

    def wrote(self, node: NodeId, write: JournalWrite) -> None:
        """Check a write that has become durable."""
        assert write.hard_state is not None, f"nothing was written of {write}"
        self._promises(node, write.hard_state)
        if write.snapshot is not None:
            self._snapshots[node] = write.snapshot.meta.index
        if write.entries:
            self._keeps_committed(node, write.entries)
        for entry in write.entries:
            if entry.kind is EntryKind.CONF_CHANGE:
                self._knows_earlier_change(node, entry.index, write.hard_state)

    def _keeps_committed(self, node: NodeId, entries: Sequence[Entry]) -> None:
        """Check that a write to the log replaces no committed entry."""
        held, first = self._durable.setdefault(node, {}), entries[0].index
        written = {entry.index: entry.term for entry in entries}
        index = first
        while (term := held.pop(index, None)) is not None:
            if self.committed.get(index, (None,))[0] == term != written.get(index):
                raise Violation(f"{node} drops {index}/{term}, which is committed")
            index = Index(index + 1)
        held.update(written)

    def _promises(self, node: NodeId, hard: HardState) -> None:
        """Check that a durable term never falls, and that a vote never changes within a term."""
        before = self._hard.get(node, HardState())
        revoked = before.vote is not None and before.vote != hard.vote
        if hard.term < before.term or (hard.term == before.term and revoked):
            raise Violation(f"{node} had {before} durable, and now {hard}")
        self._hard[node] = hard

    def _knows_earlier_change(self, node: NodeId, index: Index, hard: HardState) -> None:
        """Check that a node with a membership change on its disk knows that the previous one is
        committed.

        Otherwise it could ask former voters for their vote after a crash.
        """
        log = self._logs[node]
        earlier = [at for at, term in self._changes if at < index and log.get(at) == term]
        if earlier and hard.commit < max(earlier):
            raise Violation(
                f"{node} holds change {index}, and not that {max(earlier)} is committed: {hard}"
            )

    def lost(self, node: NodeId, *, term_and_vote: bool) -> None:
        """Note that a node lost its log.

        With `term_and_vote` it also forgot these, though others know them.
        """
        self._lost[node] = self._lost.get(node, {}) | self._durable.pop(node, {})
        if term_and_vote:
            del self._hard[node]
            for voter, term in [vote for vote in self._voted if vote[0] == node]:
                self._forgotten.add((voter, term, self._voted.pop((voter, term))))

    def started(self, node: NodeId, disk: Disk) -> None:
        """Check the log with which a node starts."""
        self._promises(node, disk.hard_state)
        self._logs[node] = {}
        meta = disk.meta
        if meta is not None:
            self._has_conf(node, meta.conf, meta.index)
            self._snapshots[node] = max(meta.index, self._snapshots.get(node, Index(0)))
        self._commits[node] = max(disk.hard_state.commit, meta.index if meta else Index(0))
        self._starts[node] = (meta.index, meta.term) if meta else (Index(0), Term(0))
        if disk.entries:
            first = disk.entries[0]
            before = Index(first.index - 1)
            self._starts[node] = (before, self._entry_at[first.index, first.term][1])
            self._enter(node, disk.entries)
            # The last write may have become durable just before the crash, without being checked.
            self._keeps_committed(node, disk.entries)


def _changed(conf: ConfState, change: ConfChange) -> ConfState:
    """Return the members after a change. A change that is not possible has no effect."""
    try:
        return confchange.changed(conf, change)
    except ConfChangeRefused:
        return conf
