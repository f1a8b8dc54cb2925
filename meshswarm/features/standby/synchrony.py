"""Decide for which standbys PostgreSQL waits, and which one the log may call synchronous. Pure.

*Invariant:* the server waits for the standby that the log calls synchronous, and for any standby
that a report of this round could still make synchronous. So the server begins to wait before the
primary reports a standby, and it stops only after the log has begun a later round without it.
"""

from collections.abc import Collection, Mapping

from attrs import Factory, frozen

from meshswarm.ids import NodeId
from meshswarm.model.volume_group import CopyState, VolumeGroup

MIB = 1 << 20

CLOSE_BYTES, REPLAY_BYTES = 16 * MIB, 256 * MIB
"""The most WAL that a joining standby may lack, and the most that it may have left to replay."""

LEAST_KEPT_BYTES = 256 * MIB
"""How much WAL a server keeps beyond its own needs, even if nobody lags."""


@frozen(kw_only=True)
class Link:
    """A standby's connection, as the primary sees it."""

    flushed: int
    replayed: int
    rank: int = 0
    """Its place among the standbys for which commits wait, from 1; 0 if it is not among them."""
    reply: str = ""
    """Changes with each message of the standby."""


@frozen(kw_only=True)
class Sight:
    """One look at the primary."""

    position: int
    links: Mapping[str, Link] = Factory(dict)
    unsafe: str = ""
    """Why the server may confirm commits that no standby has; empty if its setup is safe."""


@frozen(kw_only=True)
class Waiting:
    """The standbys for which commits wait, as stored on disk. A joining standby comes first."""

    round: int = 0
    names: tuple[str, ...] = ()


@frozen
class Name:
    """The step that ends the round, and names the synchronous standby."""

    sync: NodeId | None


@frozen
class Settle:
    """The step that notes a position after which all commits wait as `Waiting` says."""


def link_name(row: VolumeGroup, node_id: NodeId) -> str:
    """Return the name of a standby's connection. A copy of other data has another name."""
    return f"meshswarm_{row.revision}_{node_id}"


def next_step(
    row: VolumeGroup,
    waiting: Waiting,
    sight: Sight | None,
    stalled: Collection[str],
    settled: int | None,
) -> Waiting | Name | Settle | None:
    """Return the primary's next step. `settled` is the result of `Settle` for this `waiting`."""
    stream = row.stream
    own = (link_name(row, stream.sync),) if stream.sync else ()
    is_unsafe = sight is not None and bool(sight.unsafe)
    if stream.round < waiting.round:  # the row comes from a manager that lags
        return None
    if not {*own} <= {*waiting.names}:
        return Name(None)
    if stream.round > waiting.round:
        return Waiting(round=stream.round, names=own)
    if row.takeover is not None:
        return None
    if (is_unsafe and waiting.names) or any(name in stalled for name in own):
        return Name(None)
    if waiting.names != own:
        return _join(row, waiting, sight, stalled, settled)
    if sight is None or is_unsafe or (best := _candidate(row, sight, stalled)) is None:
        return None
    return Waiting(round=stream.round, names=(best, *own))


def _candidate(row: VolumeGroup, sight: Sight, stalled: Collection[str]) -> str | None:
    """Return the standby that should join: `candidate`, or any while none is synchronous."""
    stream = row.stream
    for standby in sorted(row.standbys, key=lambda standby: standby.node_id != stream.candidate):
        link = sight.links.get(name := link_name(row, standby.node_id))
        is_wanted = stream.sync is None or stream.sync != standby.node_id == stream.candidate
        if is_wanted and link and name not in stalled and standby.state is not CopyState.COPYING:
            lacking, unreplayed = sight.position - link.flushed, link.flushed - link.replayed
            if lacking <= CLOSE_BYTES and unreplayed <= REPLAY_BYTES:
                return name
    return None


def _join(
    row: VolumeGroup,
    waiting: Waiting,
    sight: Sight | None,
    stalled: Collection[str],
    settled: int | None,
) -> Name | Settle | None:
    name = waiting.names[0]
    joining = next((x.node_id for x in row.standbys if link_name(row, x.node_id) == name), None)
    if joining is None or name in stalled:
        return Name(row.stream.sync)
    if sight is None or not is_in_force(waiting, sight):
        return None
    if settled is None:
        return Settle()
    return Name(joining) if sight.links[name].flushed >= settled else None


def is_in_force(waiting: Waiting, sight: Sight) -> bool:
    """Return whether the sender of each standby has read the setting. Any of them can confirm."""
    ranks = {name: link.rank for name, link in sight.links.items() if link.rank}
    return ranks == {name: rank for rank, name in enumerate(waiting.names, 1)}


def advancing(before: Sight | None, now: Sight) -> list[str]:
    """Return the standbys that flushed more WAL since `before`, or are caught up and reply."""

    def advances(name: str, link: Link) -> bool:
        if before is None or (was := before.links.get(name)) is None:
            return before is None or link.flushed >= before.position
        is_level = link.flushed >= before.position and link.reply != was.reply
        return link.flushed > was.flushed or is_level

    return [name for name, link in now.links.items() if advances(name, link)]


def wal_to_keep(lag_bytes: int | None, budget_bytes: int) -> int:
    """Return how many bytes of WAL a server keeps for a reader with this lag, or an unknown one.

    That is at most a quarter of the space for WAL, so that no reader fills the disk. The result is
    a power of two, so it rarely changes.
    """
    most = 1 << (max(budget_bytes // 4, 32 * MIB).bit_length() - 1)
    if lag_bytes is None:
        return most
    return min(most, max(LEAST_KEPT_BYTES, 2 << max(0, lag_bytes).bit_length()))
