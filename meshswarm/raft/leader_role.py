"""Lead: replicate, commit, confirm reads and transfer leadership (Raft sections 5.3, 5.4).

Handlers only change what is known of a peer. `flush`, which runs once before each `Ready`, sends
what is due. So all proposals between two `Ready`s travel in one append, and batches grow with the
load.

A new commit index travels with the next entries, and a single entry goes first to the peers that a
commit needs (`thrifty_sends`). The embedder calls `catch_up` a little later, so that all peers get
both.
"""

from meshswarm.ids import Index, NodeId
from meshswarm.raft import election, quorum, thrifty_sends
from meshswarm.raft.election import enrol_peers
from meshswarm.raft.messages import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    TimeoutNow,
)
from meshswarm.raft.progress import Progress, ProgressState
from meshswarm.raft.state import LeaderState, RaftState
from meshswarm.raft.types import Entry, EntryKind, PeerNews, Snapshot


def tick(state: RaftState, reign: LeaderState) -> None:
    """Count a tick of the leader: check its quorum every election timeout, and send due
    heartbeats."""
    config = state.config
    for progress in reign.peers.values():
        progress.silent_ticks += 1
    state.election_elapsed += 1
    if state.election_elapsed >= config.election_ticks:
        state.election_elapsed = 0
        _check_quorum(state, reign)
        if state.reign is None:
            return
    if reign.transferee is not None:
        reign.transfer_elapsed += 1
        if reign.transfer_elapsed >= config.election_ticks:
            reign.transferee = None
    reign.heartbeat_elapsed += 1
    if reign.heartbeat_elapsed >= config.heartbeat_ticks:
        _broadcast_heartbeat(state, reign)


def _check_quorum(state: RaftState, reign: LeaderState) -> None:
    """Step down unless a majority was heard within the last election timeout (thesis section 6.2).

    All voters together are enough too, even if some of them are recovering (`are_all`).
    """
    _vouch(state, reign)
    active = {peer: True for peer, progress in reign.peers.items() if progress.is_active}
    active[state.id] = True
    heard = {peer for peer, progress in reign.peers.items() if progress.recent_active}
    are_all = election.are_all(state, heard | {state.id}, reign.recovering)
    for progress in reign.peers.values():
        progress.end_round(state.config.snapshot_elections, state.log.committed)
    won = quorum.vote_result(state.conf.voters, active) is quorum.VoteResult.WON
    if won or are_all or not state.config.check_quorum:
        state.silent_ticks = 0
    else:
        state.become_follower(state.term, None)


def _ask_for_reads(state: RaftState, reign: LeaderState) -> None:
    """Send heartbeats by which a majority can confirm that this node leads."""
    if state.config.thrifty:
        thrifty_sends.look_at_reads(reign)
    _broadcast_heartbeat(state, reign, but=reign.unasked)


def _broadcast_heartbeat(
    state: RaftState, reign: LeaderState, *, but: frozenset[NodeId] = thrifty_sends.NOBODY
) -> None:
    """Send a heartbeat with the commit index to every peer, except those in `but`.

    These get theirs when the next regular heartbeat is due.
    """
    if not but:
        reign.heartbeat_elapsed = 0
    _vouch(state, reign)
    position = reign.reads.next_position()
    for peer, progress in reign.peers.items():
        if peer in but:
            continue
        state.send(
            Heartbeat(
                from_=state.id,
                to=peer,
                term=state.term,
                commit=min(progress.match, state.log.committed),
                read_position=position,
                vouched=progress.vouched,
                vouched_at=progress.vouched_at if progress.vouched else Index(0),
            )
        )
    if len(state.conf.voters) == 1:  # there is nobody to answer
        _complete_reads(state, reign)


def flush(state: RaftState, reign: LeaderState) -> None:
    """Send all due appends, and heartbeats for waiting reads."""
    if reign.reads.needs_heartbeat:
        _ask_for_reads(state, reign)
    if state.config.thrifty and reign.looked_at != state.log.last_index:
        thrifty_sends.look(state, reign)
    last, spared = state.log.last_index, reign.spared
    for peer, progress in reign.peers.items():
        if peer in spared and not progress.nudged:
            continue
        while (progress.next <= last or progress.nudged) and not progress.paused:
            if not _send_append(state, peer, progress):
                break


def catch_up(state: RaftState, reign: LeaderState, news: PeerNews) -> bool:
    """Send peers what `flush` has left out. Return whether anything was missing.

    To save messages, `flush` sends to no more peers than a majority needs (`thrifty_sends`). This
    function serves the other peers:

    - If they lack entries up to `news.last`, the next `flush` sends these to all.
    - If reads up to `news.reads` are not confirmed yet, the next `flush` asks all peers.
    - If they have the entries but do not know that `news.commit` is committed, they get an empty
      append now.

    Peers that must answer first or that need a snapshot are skipped.
    """
    log, peers, reads = state.log, reign.peers, reign.reads
    is_unconfirmed = bool(reign.unasked) and reads.waits_for(news.reads)
    if is_unconfirmed:
        reign.unasked = thrifty_sends.NOBODY
        reads.needs_heartbeat = True  # the next flush sends it to all
    is_behind = any(peers[peer].next <= news.last for peer in reign.spared)
    if is_behind:
        reign.spared = thrifty_sends.NOBODY  # the next flush sends the missing entries
    lagging = [
        (peer, progress)
        for peer, progress in peers.items()
        if progress.sent_commit < news.commit
        and progress.wants_commit(log.committed)
        and not progress.paused
        and progress.next > log.offset
        and not (is_behind and progress.next <= log.last_index)
    ]
    for peer, progress in lagging:
        _append(state, peer, progress, ())
    return bool(lagging) or is_behind or is_unconfirmed


def _send_append(state: RaftState, peer: NodeId, progress: Progress) -> bool:
    """Send one append if anything is due. Returns whether more entries may follow."""
    log, config = state.log, state.config
    if progress.state is ProgressState.SNAPSHOT:
        return False
    if progress.next <= log.offset:
        _request_snapshot(state, peer, progress)
        return False
    entries: tuple[Entry, ...] = ()
    if progress.next <= log.last_index and progress.may_stream:
        entries = log.slice(
            progress.next,
            log.last_index,
            max_entries=config.max_append_entries,
            max_bytes=config.max_append_bytes,
        )
    if entries or progress.nudged:
        _append(state, peer, progress, entries)
    return bool(entries)


def _append(state: RaftState, peer: NodeId, progress: Progress, entries: tuple[Entry, ...]) -> None:
    """Send the commit index and `entries`, which must be the next ones for this peer."""
    log, prev = state.log, Index(progress.next - 1)
    state.send(
        AppendEntries(
            from_=state.id,
            to=peer,
            term=state.term,
            prev_index=prev,
            prev_term=log.term(prev),
            entries=entries,
            commit=log.committed,
        )
    )
    size_bytes = log.size_bytes(prev, Index(prev + len(entries))) if entries else 0
    progress.sent_append(len(entries), size_bytes, log.committed)


def _request_snapshot(state: RaftState, peer: NodeId, progress: Progress) -> None:
    """Ask the embedder for a snapshot, if the peer is active and can take one."""
    progress.nudged = False
    if progress.recent_active:
        progress.become_snapshot(state.log.offset)
        state.snapshot_requests.append(peer)


def send_snapshot(state: RaftState, peer: NodeId, snapshot: Snapshot) -> bool:
    """Send the requested snapshot. Returns False if the peer needs none any more."""
    progress = state.reign.peers.get(peer) if state.reign else None
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return False
    index = snapshot.meta.index
    assert index >= state.log.offset, (
        f"snapshot at {index} does not reach the log, which begins after {state.log.offset}"
    )
    progress.become_snapshot(index)
    state.send(InstallSnapshot(from_=state.id, to=peer, term=state.term, snapshot=snapshot))
    return True


def compact(state: RaftState, index: Index) -> None:
    """Drop the log up to `index`, except for entries that peers need.

    These are the entries after a snapshot that is under way, and entries that were held back from a
    peer (`thrifty_sends`).
    """
    if (reign := state.reign) is not None:
        for peer, progress in reign.peers.items():
            if progress.state is ProgressState.SNAPSHOT:
                index = min(index, progress.pending_snapshot)
            elif peer in reign.spared and progress.state is ProgressState.REPLICATE:
                index = min(index, Index(progress.next - 1))
    state.log.compact(index)


def on_append_reply(state: RaftState, reply: AppendReply) -> None:
    """Note the entries that the peer holds, and commit those that a majority holds."""
    reign = state.reign
    if reign is None or reply.from_ not in reign.peers:
        return
    progress = reign.peers[reply.from_]
    progress.heard()
    has_changed = reply.recovery != progress.recovery
    if has_changed:
        _note_recovery(state, progress, reply.recovery)
        if reign.transferee == reply.from_:
            reign.transferee = None
    log = state.log
    if reply.rejected:
        hint, _ = log.find_conflict_by_term(reply.hint_index, reply.hint_term)
        retry_from = Index(hint + 1)
        if reply.recovery:
            progress.lost_data(min(reply.index, retry_from))
        else:
            progress.rejected(reply.index, retry_from)
        return
    if reply.index > log.last_index:
        return  # cannot be an answer to this leader's appends, so it must not count
    if progress.accepted(reply.index, log.first_index) or has_changed:
        if progress.match > log.committed:
            commit(state)
        _hand_over(state, reign)


def _note_recovery(state: RaftState, progress: Progress, recovery: int) -> None:
    """Note that the peer lost part of its log, or that it has recovered (`recovery` is 0).

    The peer may also have forgotten votes and terms. Another leader may rely on such a vote, or on
    entries that the peer acknowledged. So the peer does not count until a majority of voters,
    without this peer, holds an entry that this leader appended after the loss was reported.

    That is enough. A leader that relies on the peer has a majority of its own, and any two
    majorities share a voter. The shared voter holds the entry, so it knows this term:

    - It no longer follows a leader of an older term.
    - It refuses a candidate of a newer term that lacks the entry.
    - It knew of no newer leader when it accepted the entry.

    Losses are numbered, because the peer may have lost data again since.
    """
    vouched_at = state.append([b""], EntryKind.NOOP) if recovery else Index(0)
    progress.told_recovery(recovery, vouched_at)


def _vouch(state: RaftState, reign: LeaderState) -> None:
    """Vouch for recovering peers, if enough other voters hold the entries that `_may_vouch`
    requires."""
    for progress in reign.peers.values():
        if progress.recovery != progress.vouched and _may_vouch(state, reign, progress):
            progress.vouched = progress.recovery


def _may_vouch(state: RaftState, reign: LeaderState, forgetful: Progress) -> bool:
    """Return whether enough voters hold the entry that was appended after this peer's loss.

    Either the entry is committed, for which recovering voters do not count, or all other voters
    hold it, recovering or not (`are_all`).
    """
    log, index = state.log, forgetful.vouched_at
    if index <= log.committed:
        return True
    holding = {
        peer
        for peer, progress in reign.peers.items()
        if progress.match >= index or progress is forgetful
    }
    if index <= log.durable:
        holding.add(state.id)
    return election.are_all(state, holding, reign.recovering)


def on_heartbeat_reply(state: RaftState, reply: HeartbeatReply) -> None:
    """Note that the peer still follows: confirm reads, and resume appends if it lags.

    A transferee is told again to campaign. It ignores that until it has applied all committed
    membership changes.
    """
    reign = state.reign
    if reign is None or reply.from_ not in reign.peers:
        return
    progress = reign.peers[reply.from_]
    progress.heartbeat_answered(state.log.last_index)
    reign.reads.confirm(reply.from_, reply.read_position)
    _complete_reads(state, reign)
    if reign.transferee == reply.from_:
        _hand_over(state, reign)


def commit(state: RaftState) -> None:
    """Commit the entries that a majority of voters have made durable. Recovering voters do not
    count.

    Only entries of the leader's own term are committed by counting; older ones commit with them
    (Raft section 5.4.2). The leader counts itself up to the last entry on its own disk (thesis
    section 10.2.1).

    The voters before a membership change commit the change, and the voters after it commit later
    entries. So nothing after a change commits before the change is applied.
    """
    reign, log = state.reign, state.log
    if reign is None:
        return
    index = Index(
        quorum.majority_value(
            [
                log.durable if voter == state.id else reign.peers[voter].counted
                for voter in state.conf.voters
            ]
        )
    )
    if index <= log.committed or log.term(index) != state.term:
        return
    change = log.unapplied_conf_change
    if log.commit_to(index if change is None else min(index, change)):
        if log.committed == index:  # else it stopped before this leader's own term
            reign.reads.release(log.committed)
        if state.config.thrifty:
            thrifty_sends.note_quick(state, reign)
        if change == log.committed:
            # Tell the peers now: a leader that the change removes steps down when it applies it.
            catch_up(state, reign, PeerNews(log.committed, log.last_index, reads=0))


def _complete_reads(state: RaftState, reign: LeaderState) -> None:
    if confirmed := reign.reads.take_confirmed(state.conf.voters):
        state.read_states += confirmed
        if state.config.thrifty:
            thrifty_sends.note_confirmed(reign)


def transfer_to(state: RaftState, reign: LeaderState, target: NodeId) -> None:
    """Begin to transfer leadership. The target is brought up to date first (thesis section
    3.10)."""
    reign.transferee = target
    reign.transfer_elapsed = 0
    _hand_over(state, reign)


def best_transferee(state: RaftState, reign: LeaderState) -> NodeId | None:
    """Return the voter with the longest log among those that answer and are not recovering."""
    able = [
        peer
        for peer, progress in reign.peers.items()
        if progress.silent_ticks < state.config.election_ticks
        and not progress.recovery
        and peer in state.conf.voters
    ]
    preferred = [peer for peer in able if peer not in state.last_choices]
    return max(preferred or able, key=lambda peer: reign.peers[peer].match, default=None)


def abdicate(state: RaftState, reign: LeaderState) -> None:
    """Step down now, and tell the best voter to campaign, so that nobody waits for a timeout.

    The voter is told even if it lacks the end of the log. It cannot be elected without the
    committed entries.
    """
    target = best_transferee(state, reign)
    if target is not None:
        state.send(TimeoutNow(from_=state.id, to=target, term=state.term))
    state.become_follower(state.term, None)


def _hand_over(state: RaftState, reign: LeaderState) -> None:
    """Tell the transferee to campaign once it holds the whole log."""
    target = reign.transferee
    if target is None:
        return
    if reign.peers[target].match == state.log.last_index:
        state.send(TimeoutNow(from_=state.id, to=target, term=state.term))
    else:
        reign.peers[target].nudged = True


def on_conf_changed(state: RaftState, reign: LeaderState) -> None:
    """Adapt to a new membership: step down if no longer a voter, else count commits and reads
    anew."""
    enrol_peers(state)
    thrifty_sends.forget(reign)
    if reign.transferee is not None and reign.transferee not in state.conf.voters:
        reign.transferee = None
    if not state.is_voter:
        state.become_follower(state.term, None)
        return
    commit(state)
    _complete_reads(state, reign)
