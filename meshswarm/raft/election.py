"""Hold elections: timers, campaigns and votes (Raft sections 5.2, 5.4.1; pre-vote: thesis 9.6)."""

from collections.abc import Set
from typing import assert_never

from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft import confchange, quorum
from meshswarm.raft.errors import ConfChangeRefused
from meshswarm.raft.messages import RequestVote, TimeoutNow, VoteReply
from meshswarm.raft.progress import Progress
from meshswarm.raft.quorum import VoteResult
from meshswarm.raft.reads import Reads
from meshswarm.raft.state import Campaign, LeaderState, RaftState
from meshswarm.raft.types import ConfState, EntryKind, Role


def tick(state: RaftState) -> None:
    """Count a tick of a node that does not lead, and campaign when the election timeout has
    passed."""
    state.election_elapsed += 1
    if state.election_elapsed < state.election_timeout:
        return
    if state.id in state.conf.removed and not state.removed:  # ask until another member knows
        state.reset_election_timer()
        _ask_for_votes(state, Term(state.term + 1), pre_vote=True)
    else:
        campaign(state)


def doubt_leader(state: RaftState) -> None:
    """Shorten the election timeout to a few heartbeats.

    The connection to the leader broke, as it does when the leader's process ends, or this process
    has just started and heard no leader. A living leader is heard before the timeout ends and keeps
    its role. Until then, this node no longer refuses other candidates for the leader's sake.

    All voters notice the break at the same time, so random timeouts would not keep them from
    splitting the vote. Instead, each waits one tick longer than the voter before it in the list.
    """
    config, others = state.config, [v for v in state.conf.voters if v != state.leader]
    left = state.election_timeout - state.election_elapsed
    soon = config.heartbeat_ticks + 1 + (others.index(state.id) if state.id in others else 0)
    state.election_elapsed = max(state.election_elapsed, config.election_ticks)
    state.election_timeout = state.election_elapsed + min(left, soon)


def campaign(state: RaftState, *, transfer: bool = False) -> None:
    """Start a campaign, if this node may.

    A leadership transfer (`transfer`) needs no pre-vote, except on a blank node: votes that were
    granted before the node was wiped may still arrive, and must not elect a node with an empty log.
    """
    if may_campaign(state):
        asks_first = state.config.pre_vote and (state.blank or not transfer)
        _run(state, pre_vote=asks_first, transfer=transfer)


def may_campaign(state: RaftState) -> bool:
    """Return whether this node may become a candidate.

    It may not while a committed membership change is not applied here. Changes take effect when
    applied, so the node would ask the wrong voters.
    """
    change = state.log.unapplied_conf_change
    return (
        state.is_voter
        and not state.removed
        and state.reign is None
        and state.is_fit
        and not state.recovering
        and not state.log.is_installing
        and (change is None or change > state.log.committed)
    )


def _run(state: RaftState, *, pre_vote: bool, transfer: bool) -> None:
    term = Term(state.term + 1)
    if not pre_vote:
        state.term, state.vote = term, state.id
        state.elections += 1
    state.role = Role.CANDIDATE
    state.leader = None
    state.campaign = Campaign(pre_vote)
    state.reset_election_timer()
    _ask_for_votes(state, term, pre_vote=pre_vote, transfer=transfer)
    own = VoteReply(
        from_=state.id,
        to=state.id,
        term=term,
        granted=True,
        pre_vote=pre_vote,
        forgetful=state.is_forgetful,
    )
    if pre_vote:
        on_vote_reply(state, own)
    else:
        state.send(own)  # its own vote comes back, and counts, once it is durable


def _ask_for_votes(state: RaftState, term: Term, *, pre_vote: bool, transfer: bool = False) -> None:
    """Send vote requests to all members. A learner may have become a voter, and may be the only
    node that knows."""
    for member in state.conf.members:
        if member != state.id:
            state.send(
                RequestVote(
                    from_=state.id,
                    to=member,
                    term=term,
                    last_index=state.log.last_index,
                    last_term=state.log.last_term,
                    pre_vote=pre_vote,
                    leadership_transfer=transfer,
                    commit=state.log.committed,
                    commit_term=state.log.term(state.log.committed),
                )
            )


def on_removed(state: RaftState) -> None:
    """Stop campaigning for good: another member knows that this node was removed."""
    state.removed = True
    state.become_follower(state.term, None)


def is_sticky(state: RaftState) -> bool:
    """Return whether a leader was heard so recently that candidates are ignored (thesis section
    4.2.3)."""
    return (
        state.config.check_quorum
        and state.leader is not None
        and state.election_elapsed < state.config.election_ticks
    )


def on_request_vote(state: RaftState, request: RequestVote) -> None:
    """Grant or refuse a vote. Learners answer too, since they may have become voters unknowingly.

    A request for a real vote has this node's own term here. A pre-vote names the term in which the
    candidate would campaign.
    """
    is_free = (
        state.vote == request.from_
        or (state.vote is None and state.leader is None)
        or (request.pre_vote and request.term > state.term)
    )
    granted = is_free and _is_up_to_date(state, request)
    if granted and not request.pre_vote:
        state.vote = request.from_
        state.election_elapsed = 0
    state.send(
        VoteReply(
            from_=state.id,
            to=request.from_,
            term=request.term if granted else state.term,
            granted=granted,
            pre_vote=request.pre_vote,
            forgetful=granted and state.is_forgetful,
            commit=state.log.committed,
            commit_term=state.log.term(state.log.committed),
        )
    )
    if granted and request.pre_vote and _stands_back_for(state, request):
        state.become_follower(state.term, None)


def _stands_back_for(state: RaftState, request: RequestVote) -> bool:
    """Return whether this node gives up its own pre-vote campaign in favour of this candidate.

    Two nodes that lose their leader at the same instant would grant each other the pre-vote, then
    each vote for itself and wait for another timeout. So the node with the shorter log gives up;
    with equal logs, the one with the greater id. Giving up is safe, because a pre-vote promises
    nothing.
    """
    race, log = state.campaign, state.log
    if race is None or not race.pre_vote or request.term != state.term + 1:
        return False
    holds_more = (request.last_term, request.last_index) > (log.last_term, log.last_index)
    return request.from_ in state.conf.voters and (holds_more or request.from_ < state.id)


def _is_up_to_date(state: RaftState, request: RequestVote) -> bool:
    """Return whether the candidate's log is at least as up to date as ours (Raft section 5.4.1).

    A recovering node compares its committed entries only. Its other entries must not block a
    candidate that all other voters accept.
    """
    log = state.log
    index = log.committed if state.recovering else log.last_index
    return (request.last_term, request.last_index) >= (log.term(index), index)


def learn_commit(state: RaftState, message: RequestVote | VoteReply) -> None:
    """Raise the commit index to the sender's, if this log holds that entry.

    A committed entry stays committed in every term. Without this rule, a membership change that
    only some nodes know to be committed could block elections for ever:

    - A candidate asks the voters from before the change. One of them has a longer log and always
      refuses, but its answer shows that the change is committed. The candidate gives up, applies
      the change, and asks the new voters next time.
    - A node refuses a new voter because of the voter's shorter log, and does not ask it for its
      vote. The voter's own request shows that the change is committed.
    - The old voters are gone, and only a former learner knows of the change. That is why candidates
      ask learners too.
    """
    if state.reign is not None or not state.log.matches(message.commit, message.commit_term):
        return
    state.log.commit_to(message.commit)
    if state.role is Role.CANDIDATE and not may_campaign(state):
        state.become_follower(state.term, None)


def on_vote_reply(state: RaftState, reply: VoteReply) -> None:
    """Count a vote. Votes of another kind or term than the present campaign's do not count."""
    race = state.campaign
    if race is None or race.pre_vote != reply.pre_vote:
        return
    if reply.granted and reply.term != state.term + (1 if race.pre_vote else 0):
        return
    if reply.granted and state.blank and not reply.forgetful:
        return  # granted before this node was wiped: no voter with entries elects an empty log
    if reply.from_ not in race.votes:
        race.votes[reply.from_] = reply.granted
        if reply.forgetful:
            race.forgetful.add(reply.from_)
    result = vote_result(state, race)
    match result:
        case VoteResult.PENDING:
            return
        case VoteResult.LOST:
            state.become_follower(state.term, None)
        case VoteResult.WON:
            state.silent_ticks = 0
            if race.pre_vote:
                _run(state, pre_vote=False, transfer=False)
            else:
                become_leader(state)
        case _:
            assert_never(result)


def become_leader(state: RaftState) -> None:
    """Start to lead: probe every peer, and append the entry with which older ones commit."""
    assert state.vote == state.id, f"`{state.id}` leads term {state.term}, voted {state.vote}"
    answered = state.campaign.votes if state.campaign is not None else {}
    state.role = Role.LEADER
    state.leader = state.id
    state.campaign = None
    state.election_elapsed = 0
    state.reign = LeaderState(Reads(state.id))
    state.blank = False
    enrol_peers(state)
    for peer in answered:
        if peer in state.reign.peers:
            state.reign.peers[peer].silent_ticks = 0  # its vote has just arrived
    state.append([b""], EntryKind.NOOP)  # Raft section 5.4.2, 8


def enrol_peers(state: RaftState) -> None:
    """Track the progress of all other members. Members that were tracked already keep their
    progress."""
    reign, config = state.reign, state.config
    assert reign is not None, f"`{state.id}` does not lead"
    old = reign.peers

    def progress_of(node: NodeId) -> Progress:
        if node in old:
            return old[node]
        following = Index(state.log.last_index + 1)
        progress = Progress(following, config.max_inflight, config.max_inflight_bytes)
        progress.recent_active = True  # assumed until the next check of the quorum
        return progress

    reign.peers = {node: progress_of(node) for node in state.conf.members if node != state.id}


def on_timeout_now(state: RaftState, request: TimeoutNow) -> None:
    """Campaign at once, because the leader transfers its leadership (thesis section 3.10)."""
    if request.from_ == state.leader:
        campaign(state, transfer=True)


# --- voters that may have forgotten their promises ------------------------------------------------
# Such a voter has an empty log, or knows that it lost data. A node with an empty log cannot know
# whether it is new or was wiped. It may have voted in any term, and acknowledged entries on which
# another leader relies. So it counts for no majority until a leader vouches for it (`leader_role`).
#
# But if *all* voters agree, they all count, because nobody is left who could rely on a forgotten
# promise. A leader of a newer term would be one of the voters, and would refuse. If the candidate
# lacked a committed entry, a voter that remembers the entry would refuse. This is how new clusters
# start: all founders have empty logs, and all vote for one of them.


def are_all(state: RaftState, said: Set[NodeId], forgetful: Set[NodeId]) -> bool:
    """Return whether the agreement of the nodes in `said` is enough, although some may be
    `forgetful`.

    Forgetful nodes may have forgotten earlier promises. While nothing is committed, all founders
    must agree. Later all voters must agree, including those of a membership change that this log
    holds. Fewer than a majority of them may then be forgetful.

    That is not enough if the voters have changed since the founding. The forgetful nodes may have
    been a majority earlier. What they did then, or their late messages, may contradict.
    """
    confs = _possible_confs(state)
    if not all(said >= set(conf.voters) for conf in confs):
        return False
    return state.log.committed == 0 or (
        state.conf.has_founders
        and all(
            len(forgetful & set(conf.voters)) < quorum.majority_of(len(conf.voters))
            for conf in confs
        )
    )


def _possible_confs(state: RaftState) -> list[ConfState]:
    """Return the present membership, and the one after the next change in this log, if there is
    any."""
    index = state.log.unapplied_conf_change
    if index is None:
        return [state.conf]
    (entry,) = state.log.slice(index, index, max_entries=1, max_bytes=1)
    try:
        return [state.conf, confchange.changed(state.conf, confchange.decode(entry.data))]
    except ConfChangeRefused:
        return [state.conf]  # the change will have no effect


def vote_result(state: RaftState, race: Campaign) -> VoteResult:
    """Return whether the votes decide the election.

    That takes a majority of voters that have forgotten nothing, or all voters.
    """
    votes, forgetful = race.votes, race.forgetful
    refused = {node for node in votes if not votes[node]}
    if are_all(state, votes.keys() - refused, forgetful):
        return VoteResult.WON
    undecided = forgetful if not refused else set()  # all voters may still agree
    counted = {
        node: votes[node] and node not in forgetful for node in votes if node not in undecided
    }
    return quorum.vote_result(state.conf.voters, counted)
