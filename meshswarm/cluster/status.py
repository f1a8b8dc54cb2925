"""Report the status of a manager for `cluster status`. This works without a quorum."""

import shutil
from collections.abc import Mapping

from attrs import asdict

from meshswarm import __version__
from meshswarm.cluster.agents.sessions import AgentSessions
from meshswarm.cluster.consensus.divergence import Divergence
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.journal.journal import Journal
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.nodes.states import tell_mass_outage
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.store.view import View


def manager_status(
    name: str,
    settings: ClusterSettings,
    driver: Driver,
    sessions: AgentSessions,
    divergence: Divergence,
    journal: Journal,
    endpoint: Endpoint,
    membership: Membership,
    clock_ms: int,
    unlock_key: str | None,
) -> dict[str, object]:
    """Return this manager's report. Its keys are stable, and times are in ms."""
    status = driver.core.status()
    stats = journal.stats()

    def name_of(node_id: NodeId) -> str:
        peer = membership.manager(node_id)
        return peer.name if peer else node_id

    def known_as(node_id: NodeId) -> str:
        node = driver.feed.view.nodes.get(node_id)  # the settings may not name a lost manager
        return node.name if node else name_of(node_id)

    return {
        "name": name,
        "id": status.id,
        "version": __version__,
        "raft_state": status.role.value,
        "leader": name_of(status.leader) if status.leader else None,
        "leader_id": status.leader,
        "term": status.term,
        "last_index": status.last_index,
        "commit_index": status.commit,
        "applied_index": status.applied,
        "heartbeat_ms": settings.heartbeat_ms,
        "election_timeout_ms": settings.election_timeout_ms,
        "liveness": asdict(settings.liveness) | {"restart_ms": settings.restart_ms},
        "unfit_because": journal.disk.trouble or driver.fitness.unfit_because,
        "recovering": status.recovering,
        "voters": {voter: known_as(voter) for voter in status.conf.voters},
        "differing": {name_of(peer): at for peer, at in sorted(divergence.differing.items())},
        "metrics": _metrics(driver, status.elections, stats, endpoint),
        "peers": [
            {
                "name": name_of(peer.id),
                "id": peer.id,
                "match": peer.match,
                "next": peer.next,
                "lag": max(0, status.last_index - peer.match),
                "state": peer.state.value,
                "active": peer.recent_active,
            }
            for peer in status.peers
            if peer.id != status.id
        ],
        "sessions": len(sessions.serving),
        "brake": tell_mass_outage(driver.feed.view),
        "journal": stats,
        "mesh": dict(endpoint.counters()),
        "clock_ms": clock_ms,
        "unlock_key": unlock_key,
        "unreached": _unreached(endpoint, membership),
        "git_programs": {} if settings.is_witness else git_programs(driver.feed.view),
    }


def git_programs(view: View) -> dict[str, bool]:
    """Return the programs that the git sources need, and whether this host has each."""
    logins = [source.spec.login for source in view.git_sources.values()]
    names = ["git", "setpriv"] if logins else []
    names += ["ssh"] if any(login and login.deploy_key for login in logins) else []
    return {name: shutil.which(name) is not None for name in names}


def _unreached(endpoint: Endpoint, membership: Membership) -> dict[str, str]:
    """Return the other managers to which this one has no connection, with the reasons."""
    others = [peer for peer in membership.managers if peer.id != endpoint.id]
    links = {peer.name: endpoint.link(peer) for peer in others}
    return {
        name: link.last_error or "it has not answered yet"
        for name, link in sorted(links.items())
        if not link.is_up
    }


def _metrics(
    driver: Driver, elections: int, journal: Mapping[str, object], endpoint: Endpoint
) -> dict[str, object]:
    """Return `metrics` of `cluster status -o json`; `cli.cluster.status_tables` explains the
    keys."""
    timed = driver.metrics
    commit_ms, lag_ms = timed.commit_ms.quantiles(), timed.loop_lag_ms.recent.quantiles()
    return {
        "fsync_p50_ms": journal["fsync_p50_ms"],
        "fsync_p99_ms": journal["fsync_p99_ms"],
        "commit_p50_ms": commit_ms.p50,
        "commit_p99_ms": commit_ms.p99,
        "loop_lag_p99_ms": lag_ms.p99,
        "loop_lag_max_ms": round(timed.loop_lag_ms.max, 3),
        "elections": elections,
        "leader_changes": timed.leader_changes,
        "snapshot_index": journal["snapshot_index"],
        "journal_bytes": journal["bytes"],
        "free_bytes": journal["free_bytes"],
        "dropped": dict(endpoint.dropped()),
    }
