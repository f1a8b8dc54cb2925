"""Provide `RaftCore`, the interface to consensus on one node: inputs in, `Ready` out."""

from collections.abc import Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.errors import Invalid
from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft import confchange, dispatch, election, follower_role, leader_role
from meshswarm.raft.config import RaftConfig, Rng
from meshswarm.raft.errors import ConfChangeRefused, NotLeader, ProposalRefused
from meshswarm.raft.log import ENTRY_OVERHEAD_BYTES, RaftLog
from meshswarm.raft.messages import InstallSnapshot, Message
from meshswarm.raft.progress import Progress, ProgressState
from meshswarm.raft.ready import Ready, SoftState
from meshswarm.raft.state import LeaderState, RaftState
from meshswarm.raft.status import RaftStatus, peer_statuses
from meshswarm.raft.types import (
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    PeerNews,
    Role,
    Snapshot,
    SnapshotMeta,
)


class RaftCore:
    """One node of a Raft cluster, created from what was durable.

    `entries` follow the newest `snapshot`, or begin before it: older entries are kept for lagging
    peers. The embedder's state machine has applied everything up to `applied`, where the membership
    was `conf`. If nothing is applied, `conf` names the founders, even on a node that joins later.

    `recovering`: entries may have been lost here. `blank`: no entry was ever stored here, or all
    were wiped. Such a node may have forgotten votes and acknowledgements, so it counts for no
    majority until a leader has vouched for it (`election.are_all` has the one exception).

    Raises `Corrupt` if the parts do not fit together, and `Invalid` if `conf` has no voter.
    """

    def __init__(
        self,
        config: RaftConfig,
        rng: Rng,
        *,
        hard_state: HardState,
        conf: ConfState,
        snapshot: SnapshotMeta | None,
        entries: Sequence[Entry],
        applied: Index,
        recovering: bool = False,
        blank: bool = False,
    ) -> None:
        if not conf.voters:
            raise Invalid(
                "a membership without voters: a node that joins starts with that of the founders"
            )
        if snapshot is None:
            conf = evolve(conf, has_founders=True)
        stored_to = max(entries[-1].index if entries else 0, snapshot.index if snapshot else 0)
        committed = min(hard_state.commit, stored_to) if recovering else hard_state.commit
        log = RaftLog(
            snapshot=snapshot, entries=entries, committed=Index(committed), applied=applied
        )
        self._state = RaftState(
            config,
            rng,
            hard_state=hard_state,
            conf=conf,
            log=log,
            recovering=recovering,
            blank=blank,
        )
        self._saved = HardState(hard_state.term, hard_state.vote, log.committed)
        self._reported = SoftState(None, self._state.reported_role)

    # Inputs

    def tick(self) -> None:
        """Advance the logical time by one tick."""
        state = self._state
        state.silent_ticks += 1
        if state.reign is not None:
            leader_role.tick(state, state.reign)
        else:
            election.tick(state)

    def step(self, message: Message) -> None:
        """Process a message. Stale and repeated messages do no harm, nor do those of unknown
        nodes."""
        assert message.to == self._state.id, f"message for `{message.to}` at `{self._state.id}`"
        dispatch.step(self._state, message)

    def propose(self, datas: Sequence[bytes]) -> tuple[Term, Index]:
        """Append `datas` as consecutive entries. Returns their term and the index of the first one.

        They are committed if, and only if, entries of this term are applied at these indexes.
        Raises `NotLeader`, `ProposalRefused` (nothing was appended, and a retry may work), or
        `Invalid` if an entry is larger than an append may be.
        """
        assert datas, "an empty batch was proposed"
        self._writable_reign()
        state = self._state
        limit = state.config.max_append_bytes
        size = 0
        for data in datas:
            if len(data) > limit:
                raise Invalid(
                    f"a proposal of {len(data)} bytes is more than one log entry may hold ({limit})"
                )
            size += len(data) + ENTRY_OVERHEAD_BYTES
        waiting = state.log.uncommitted_bytes
        if waiting and waiting + size > state.config.max_uncommitted_bytes:
            raise ProposalRefused(
                f"{waiting} bytes wait for a quorum, the limit is "
                f"{state.config.max_uncommitted_bytes}",
                hint="see which managers answer with `meshswarm cluster status`",
            )
        return state.term, state.append(datas, EntryKind.NORMAL)

    def propose_conf_change(self, change: ConfChange, *, force: bool = False) -> tuple[Term, Index]:
        """Append a membership change, which takes effect when applied. Returns its term and index.

        Raises `NotLeader`. Raises `ConfChangeRefused` if another change is not applied yet, if the
        leader has not committed in its term (Ongaro's correction of 2015), if the change does not
        fit, if it promotes a node that has not caught up, or, without `force`, if no quorum would
        answer.
        """
        reign = self._writable_reign()
        state = self._state
        pending = state.log.unapplied_conf_change
        if pending is not None:
            raise ConfChangeRefused(f"the membership change at index {pending} is under way")
        if state.log.term(state.log.committed) != state.term:
            raise ConfChangeRefused(f"nothing is committed yet in term {state.term}")
        conf = confchange.changed(state.conf, change)
        confchange.refuse_newcomer(reign, change)
        if not force:
            confchange.refuse_without_quorum(state, reign, conf)
        return state.term, state.append([confchange.encode(change)], EntryKind.CONF_CHANGE)

    def read_index(self, context: object) -> None:
        """Request a linearizable read; `context` will be in `read_states` or `rejected_reads`.

        Raises `NotLeader`, or `ProposalRefused` if too many reads wait.
        """
        reign = self._own_reign()
        state = self._state
        if len(reign.reads) >= state.config.max_pending_reads:
            raise ProposalRefused(f"{len(reign.reads)} reads wait already")
        if state.log.term(state.log.committed) == state.term:
            reign.reads.add(context, state.log.committed)
        else:
            reign.reads.hold(context)

    def transfer_leadership(self, to: NodeId | None) -> None:
        """Transfer leadership to the voter `to`, or to the best one. Gives up after one election
        timeout, and takes no proposals until then.

        Raises `NotLeader`, or `ProposalRefused` if `to` is not a voter or recovers, or no voter
        answers.
        """
        reign = self._own_reign()
        state = self._state
        target = leader_role.best_transferee(state, reign) if to is None else to
        if target is None:
            raise ProposalRefused("no other voter answers, so leadership cannot be handed over")
        if target not in state.conf.voters:
            raise ProposalRefused(
                f"`{target}` is not a voter", hint="list voters with `meshswarm cluster status`"
            )
        if target in reign.peers and reign.peers[target].recovery:
            raise ProposalRefused(
                f"`{target}` is recovering lost data and cannot lead yet",
                hint="see when it has recovered with `meshswarm cluster status`",
            )
        if target not in (state.id, reign.transferee):
            leader_role.transfer_to(state, reign, target)

    def abdicate(self) -> None:
        """Step down at once, in favour of the best voter that answers; do nothing if not leading.

        This is for a leader that cannot do its work, or cannot know whether it still leads. Its
        successor may or may not commit the entries that are uncommitted now.
        """
        if self._state.reign is not None:
            leader_role.abdicate(self._state, self._state.reign)

    def set_fit(self, fit: bool) -> None:
        """Set whether this node may lead. An unfit node abdicates and does not campaign. It still
        follows, acknowledges and votes."""
        self._state.is_fit = fit
        if not fit:
            self.abdicate()
            if self._state.campaign is not None:
                self._state.become_follower(self._state.term, None)

    def set_last_choices(self, voters: frozenset[NodeId]) -> None:
        """Set the voters that a transfer without a target chooses only if no other one answers."""
        self._state.last_choices = voters

    def unreachable(self, peer: NodeId) -> None:
        """Note that a message to `peer` was lost, so its log must be probed again."""
        progress = self._progress(peer)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def lost_contact(self, peer: NodeId | None) -> None:
        """Note that the connection to `peer` broke.

        If `peer` leads and stays silent, this node soon campaigns. With None, a new node reports
        that it reaches a majority but knows no leader. It then waits only a few heartbeats for one.
        In both cases a majority must agree before an election begins.
        """
        state = self._state
        if peer == state.leader and state.role is Role.FOLLOWER:
            election.doubt_leader(state)

    def send_snapshot(self, peer: NodeId, snapshot: Snapshot) -> bool:
        """Send a snapshot for `Ready.snapshot_requests`. Returns False if `peer` no longer needs
        one."""
        return leader_role.send_snapshot(self._state, peer, snapshot)

    def awaits_snapshot(self, peer: NodeId, index: Index) -> bool:
        """Return whether the snapshot at `index` is still on its way to `peer`, as far as is
        known."""
        progress = self._progress(peer)
        return progress is not None and progress.pending_snapshot == index > 0

    def snapshot_moved(self, peer: NodeId) -> None:
        """Note progress in a snapshot's transfer to `peer`, so that it does not count as lost."""
        progress = self._progress(peer)
        if progress is not None:
            progress.snapshot_rounds = 0

    def wants_snapshot(self, message: InstallSnapshot) -> bool:
        """Return whether `step` would install the snapshot. Its state must have arrived by then."""
        return follower_role.wants_snapshot(self._state, message)

    def snapshot_sent(self, peer: NodeId, ok: bool) -> None:
        """Note that a snapshot's transfer ended: `peer`'s core has the snapshot (`ok`), or it
        failed."""
        progress = self._progress(peer)
        if progress is not None and progress.state is ProgressState.SNAPSHOT:
            if ok:
                progress.snapshot_delivered()
            else:
                progress.snapshot_failed()

    def catch_up(self, news: PeerNews) -> bool:
        """Send peers the `news` that they do not know yet.

        Returns whether any peer lacked some of it. Call this a little after the news was seen
        (`RaftConfig.thrifty`).
        """
        state = self._state
        return state.reign is not None and leader_role.catch_up(state, state.reign, news)

    # Outputs

    def has_ready(self) -> bool:
        """Return whether `ready` would return any work."""
        state = self._state
        if state.reign is not None:
            leader_role.flush(state, state.reign)
        log = state.log
        return bool(
            not state.outbox.is_empty
            or log.submitted < log.last_index
            or log.applying < log.committed
            or state.read_states
            or log.snapshot is not None
            or self._must_save
            or self._has_news_of_role
            or state.rejected_reads
            or state.snapshot_requests
        )

    def ready(self) -> Ready:
        """Return all work that is due now. `ready.py` lists the embedder's duties."""
        state, log, config = self._state, self._state.log, self._state.config
        if state.reign is not None:
            leader_role.flush(state, state.reign)
        snapshot, entries = log.take_unwritten()
        token, messages = state.outbox.take(
            writes=bool(entries) or snapshot is not None or self._must_save
        )
        hard_state = None
        if token is not None:
            log.write_submitted(token)
            hard_state = self._saved = HardState(state.term, state.vote, log.committed)
        return Ready(
            token=token,
            soft_state=self._news_of_role(),
            hard_state=hard_state,
            entries=entries,
            snapshot=snapshot,
            messages=messages,
            committed=log.take_committed(
                max_entries=config.max_append_entries, max_bytes=config.max_apply_bytes
            ),
            read_states=_taken(state.read_states) if state.read_states else (),
            rejected_reads=_taken(state.rejected_reads) if state.rejected_reads else (),
            snapshot_requests=_taken(state.snapshot_requests) if state.snapshot_requests else (),
        )

    @property
    def term(self) -> Term:
        """The current term of this node."""
        return self._state.term

    @property
    def commit(self) -> Index:
        """The index of the last entry that is known to be committed."""
        return self._state.log.committed

    @property
    def news(self) -> PeerNews:
        """The news that a leader's peers should get soon, but not at once."""
        log, reign = self._state.log, self._state.reign
        return PeerNews(log.committed, log.last_index, reign.reads.position if reign else 0)

    @property
    def is_settled(self) -> bool:
        """Whether the embedder may call `ready` without waiting for more messages: the whole log is
        committed and not handed out yet, or reads are confirmed."""
        state, log = self._state, self._state.log
        return log.applying < log.committed == log.last_index or bool(state.read_states)

    def persisted(self, token: int) -> tuple[Message, ...]:
        """Note that the writes up to `token` are durable. Returns the messages to send now."""
        state = self._state
        state.log.write_completed(token)
        released = state.outbox.persisted(token)
        leader_role.commit(state)
        if follower_role.finish_repair(state):
            follower_role.tell_repaired(state)
        for message in released:
            if message.to == state.id:
                self.step(message)
        return tuple(message for message in released if message.to != state.id)

    def applied(self, index: Index) -> None:
        """Note that everything up to `index` is applied. Membership changes in it take effect."""
        state = self._state
        for entry in state.log.applied_to(index):
            # A change that does not fit has no effect, and every node decides that alike.
            with suppress(ConfChangeRefused):
                state.conf = confchange.changed(state.conf, confchange.decode(entry.data))
            if state.reign is not None:
                leader_role.on_conf_changed(state, state.reign)

    def compact(self, snapshot: SnapshotMeta, keep: int) -> None:
        """Drop the log before a stored `snapshot`. Keep the last `keep` entries, and more while a
        snapshot is on its way to a peer."""
        leader_role.compact(self._state, Index(max(snapshot.index - keep, 0)))

    # Queries

    def snapshot_meta(self) -> SnapshotMeta:
        """Return the index, term and membership of a snapshot of the state applied now."""
        state = self._state
        assert not state.log.is_installing, "a snapshot from the leader is not applied yet"
        return SnapshotMeta(state.log.applied, state.log.term(state.log.applied), state.conf)

    def entries_within(self, index: Index, max_entries: int, max_bytes: int) -> int:
        """Return how many of the kept entries up to `index` fit within both limits."""
        return index - self._state.log.first_within(index, max_entries, max_bytes)

    def bytes_since(self, index: Index) -> int:
        """Return the size of the applied entries after `index` that are still kept."""
        log = self._state.log
        return log.size_bytes(max(index, log.offset), max(log.applied, log.offset))

    @property
    def id(self) -> NodeId:
        """The id of this node."""
        return self._state.id

    @property
    def leader(self) -> NodeId | None:
        """The current leader, as far as this node knows."""
        return self._state.leader

    @property
    def leads(self) -> bool:
        """Whether this node leads, as far as it knows."""
        return self._state.reign is not None

    @property
    def is_disconnected(self) -> bool:
        """Whether neither a leader nor a quorum was heard for one maximal election timeout."""
        return self._state.is_disconnected

    @property
    def is_recovering(self) -> bool:
        """Whether this node lost entries that the leader has not restored yet."""
        return self._state.recovering

    def status(self) -> RaftStatus:
        """Return the present status of this node."""
        state, log = self._state, self._state.log
        return RaftStatus(
            id=state.id,
            role=state.reported_role,
            leader=state.leader,
            term=state.term,
            vote=state.vote,
            first_index=log.first_index,
            last_index=log.last_index,
            durable_index=log.durable,
            commit=log.committed,
            applied=log.applied,
            conf=state.conf,
            peers=peer_statuses(state.reign),
            election_elapsed=state.election_elapsed,
            disconnected=state.is_disconnected,
            recovering=state.recovering,
            removed=state.removed,
            transferee=state.reign.transferee if state.reign else None,
            is_fit=state.is_fit,
            elections=state.elections,
            is_changing=log.unapplied_conf_change is not None,
            last_choices=state.last_choices,
        )

    # Helpers

    @property
    def _must_save(self) -> bool:
        """Whether the hard state needs a write of its own.

        A new commit index needs one only if it makes a membership change take effect. A node that
        forgot such a change would ask voters that may be gone for good.
        """
        state, saved = self._state, self._saved
        if state.term != saved.term or state.vote != saved.vote:
            return True
        change = state.log.unapplied_conf_change
        return change is not None and saved.commit < change <= state.log.committed

    def _news_of_role(self) -> SoftState | None:
        """Return the leader and role if they differ from those returned last."""
        state = self._state
        if not self._has_news_of_role:
            return None
        self._reported = SoftState(state.leader, state.reported_role, state.removed)
        return self._reported

    @property
    def _has_news_of_role(self) -> bool:
        state, reported = self._state, self._reported
        return (
            state.leader != reported.leader
            or state.reported_role is not reported.role
            or state.removed is not reported.removed
        )

    def _own_reign(self) -> LeaderState:
        if self._state.reign is None:
            raise NotLeader(leader=self._state.leader)
        return self._state.reign

    def _writable_reign(self) -> LeaderState:
        reign = self._own_reign()
        if reign.transferee is not None:
            raise ProposalRefused(f"leadership is being handed over to `{reign.transferee}`")
        return reign

    def _progress(self, peer: NodeId) -> Progress | None:
        return self._state.reign.peers.get(peer) if self._state.reign else None


def _taken[T](items: list[T]) -> tuple[T, ...]:
    """Return the content of the list, and empty the list."""
    taken = tuple(items)
    items.clear()
    return taken
