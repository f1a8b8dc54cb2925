"""Apply membership changes of a single server to a configuration (thesis section 4.1).

A change adds or removes at most one voter, so the majorities before and after it overlap. Only a
recovery from a lost quorum breaks this rule, and begins a new epoch.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import assert_never

from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.raft import quorum
from meshswarm.raft.errors import ConfChangeRefused
from meshswarm.raft.state import LeaderState, RaftState
from meshswarm.raft.types import ConfChange, ConfChangeKind, ConfState, Entry, EntryKind

MAX_REMOVED = 10_000
"""How many removed members the configuration remembers. After that, none can be removed."""


def changed(conf: ConfState, change: ConfChange) -> ConfState:
    """Return the configuration after `change`.

    Raises `ConfChangeRefused` if the change has no effect, leaves no voter, or brings back a
    removed node.
    """
    node = change.node
    voters, learners, removed = set(conf.voters), set(conf.learners), set(conf.removed)
    _refuse_if(
        node in removed,
        f"`{node}` was removed and can never return",
        hint="let the host join again, under a new identity",
    )
    match change.kind:
        case ConfChangeKind.ADD_LEARNER:
            _refuse_if(node in learners, f"`{node}` is a learner already")
            _refuse_if(node in voters, f"`{node}` is a voter already")
            learners.add(node)
        case ConfChangeKind.ADD_VOTER:
            _refuse_if(node in voters, f"`{node}` is a voter already")
            voters.add(node)
            learners.discard(node)
        case ConfChangeKind.DEMOTE:
            _refuse_if(node not in voters, f"`{node}` is not a voter")
            voters.discard(node)
            learners.add(node)
        case ConfChangeKind.REMOVE:
            _refuse_if(node not in voters | learners, f"`{node}` is not a member")
            _refuse_if(len(removed) >= MAX_REMOVED, f"{MAX_REMOVED} members were removed already")
            voters.discard(node)
            learners.discard(node)
            removed.add(node)
        case ConfChangeKind.DISMISS:
            _refuse_if(node not in learners, f"`{node}` is not a learner")
            learners.discard(node)
        case ConfChangeKind.RECOVER:
            _refuse_if(node not in voters | learners, f"`{node}` is not a member")
            _refuse_if(change.epoch <= conf.epoch, f"epoch {change.epoch} follows {conf.epoch}")
            return ConfState((node,), (), tuple(removed), epoch=change.epoch)
        case _:
            assert_never(change.kind)
    _refuse_if(not voters, f"`{node}` is the last voter")
    has_founders = conf.has_founders and voters == set(conf.voters)
    return ConfState(tuple(voters), tuple(learners), tuple(removed), has_founders, conf.epoch)


def conf_after(conf: ConfState, entries: Iterable[Entry]) -> ConfState:
    """Return the configuration after these entries. A change that does not fit has no effect."""
    for entry in entries:
        if entry.kind is EntryKind.CONF_CHANGE:
            with suppress(ConfChangeRefused):
                conf = changed(conf, decode(entry.data))
    return conf


def encode(change: ConfChange) -> bytes:
    """Return `change` as the data of a log entry."""
    return codec.encode(change)


def decode(data: bytes) -> ConfChange:
    """Return the change in a log entry. Raises `Undecodable`."""
    return codec.decode(data, ConfChange)


def _refuse_if(
    refused: bool, reason: str, *, hint: str = "see the members with `meshswarm node ls`"
) -> None:
    if refused:
        raise ConfChangeRefused(reason, hint=hint)


# --- refusing changes that Raft allows, but that may make the cluster unavailable -----------------


def refuse_newcomer(reign: LeaderState, change: ConfChange) -> None:
    """Raise `ConfChangeRefused` if the change promotes a node that is not ready to be a voter.

    A new voter begins as a learner. It is ready once it holds all entries that were committed when
    it joined, and all that were committed one election timeout ago (thesis section 4.2.1). Earlier,
    it would count in every quorum without helping to reach one: a node with an empty log does not
    even vote.
    """
    if change.kind is ConfChangeKind.RECOVER:
        raise ConfChangeRefused("only a stopped node can be recovered")
    if change.kind is not ConfChangeKind.ADD_VOTER:
        return
    progress = reign.peers.get(change.node)
    if progress is None:
        raise ConfChangeRefused(f"`{change.node}` must be a learner first, and catch up")
    if not progress.has_caught_up:
        raise ConfChangeRefused(
            f"`{change.node}` holds the log up to {progress.match}, and must hold it up to "
            f"{progress.goal}"
        )
    if progress.recovery:
        raise ConfChangeRefused(f"`{change.node}` is recovering lost data")


def refuse_without_quorum(state: RaftState, reign: LeaderState, after: ConfState) -> None:
    """Raise `ConfChangeRefused` if fewer than a quorum of the voters in `after` answer.

    Nothing could be committed after such a change, not even a change that undoes it.
    """
    answering = [voter for voter in after.voters if _answers(state, reign, voter)]
    needed = quorum.majority_of(len(after.voters))
    if len(answering) < needed:
        raise ConfChangeRefused(
            f"after this change only {len(answering)} of {len(after.voters)} voters would answer, "
            f"and a quorum needs {needed}",
            hint="see which managers answer with `meshswarm cluster status`",
        )


def _answers(state: RaftState, reign: LeaderState, voter: NodeId) -> bool:
    """Return whether the voter was heard within the last election timeout and is not recovering."""
    if voter == state.id:
        return True
    progress = reign.peers.get(voter)
    if progress is None or progress.recovery:
        return False
    return progress.silent_ticks < state.config.election_ticks
