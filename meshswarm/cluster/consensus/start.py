"""Read a manager's recovered journal, make its Raft core, and begin the first election."""

import asyncio
import logging
import random
from collections.abc import Callable
from pathlib import Path

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.journal.journal import Journal, Recovered
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.cluster.snapshots.files import here_to_stay, read_slices
from meshswarm.ids import Index, NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.raft.confchange import conf_after
from meshswarm.raft.config import RaftConfig
from meshswarm.raft.core import RaftCore
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_of_slices

log = logging.getLogger("meshswarm.cluster")

LOOK_S = 0.05
"""How often a new process checks which managers it can reach, until it knows a leader."""

APPLY_BYTES = 16 << 10
"""How much is applied without a pause. A lagging manager may have hundreds of entries to apply, and
an entry with 500 commands takes 10 ms."""


def recovered_core(
    node_id: NodeId,
    recovered: Recovered,
    membership: Membership,
    settings: ClusterSettings,
    make_core: Callable[..., RaftCore],
) -> RaftCore:
    """Return the core for this data. If the cluster has begun and there is no data, it was lost:
    the only founder would otherwise elect itself at once, and begin a second history."""
    has_begun = membership.founders == (node_id,) and membership.as_of != (0, 0)
    config = RaftConfig(
        node_id=node_id,
        election_ticks=settings.election_ticks,
        heartbeat_ticks=settings.heartbeat_ticks,
        max_append_bytes=settings.max_append_bytes,
        max_apply_bytes=APPLY_BYTES,
        max_inflight=settings.max_inflight,
        max_uncommitted_bytes=settings.max_uncommitted_bytes,
        thrifty=True,
    )
    snapshot = recovered.snapshot.meta if recovered.snapshot else None
    is_blank = snapshot is None and not recovered.entries
    return make_core(
        config,
        random.SystemRandom(),
        hard_state=recovered.hard_state,
        conf=recovered.conf,
        snapshot=snapshot,
        entries=recovered.entries,
        applied=snapshot.index if snapshot else Index(0),
        recovering=recovered.damage is not None or (is_blank and has_begun),
        blank=is_blank,
    )


async def seek_leader(driver: Driver, membership: Membership, endpoint: Endpoint) -> None:
    """Start an election as soon as enough managers are reachable after a start.

    Otherwise managers that start together would all wait for a full election timeout.
    """
    voters = driver.core.status().conf.voters
    others = [peer for peer in membership.managers if peer.id in voters]
    links = [endpoint.link(peer) for peer in others if peer.id != driver.core.id]
    while driver.core.leader is None:
        if 2 * (1 + sum(link.is_up for link in links)) > len(voters):
            driver.lost_contact(None)
            return
        await asyncio.sleep(LOOK_S)


# --- reading the recovered journal ----------------------------------------------------------------


def log_damage(recovered: Recovered) -> None:
    """Log the damage that the journal had, or its repairs."""
    for note in recovered.notes:
        log.warning("journal: %s", note)
    if recovered.damage is not None:
        log.error("journal: %s (%s)", recovered.damage.what, recovered.damage.where)


def epoch_of(recovered: Recovered) -> int:
    """Return the epoch of a manager's committed log."""
    commit = recovered.hard_state.commit
    snapshot = recovered.snapshot.meta.index if recovered.snapshot else 0
    entries = (entry for entry in recovered.entries if snapshot < entry.index <= commit)
    return conf_after(recovered.conf, entries).epoch


def snapshot_view(journal: Journal, recovered: Recovered) -> View:
    """Return the state in the newest snapshot; an empty one if there is none."""
    if recovered.snapshot is None:
        return View()
    name = recovered.snapshot.name
    slices = read_slices(journal.directory / str(name), name, journal.ring)
    return view_of_slices(here_to_stay(slices))


def last_written_ms(directory: Path) -> int:
    """Return when a file of the journal was last written, by the host's clock; 0 if it has none."""
    files = (path for path in directory.rglob("*") if path.is_file())
    return max((file.stat().st_mtime_ns for file in files), default=0) // 1_000_000
