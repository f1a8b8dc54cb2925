"""Derive from a node's settings file what its manager and its agent need."""

from attrs import asdict

from meshswarm.agent.devices import offers_of
from meshswarm.agent.network.settings import NetworkSettings
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.cluster.manager_node import Identity
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.nodes.liveness import FENCE_SLACK_MS, LivenessPolicy
from meshswarm.errors import Invalid
from meshswarm.mesh.keys import KeyPair, load
from meshswarm.node.start import NodeStart
from meshswarm.settings import Settings


def own_keys(settings: Settings) -> KeyPair:
    """Return this node's key pair, after checking that the other nodes know it."""
    keys = load(settings.key_file)
    if keys.public != settings.me.public_key:
        raise Invalid(
            f"the key is not that of node {settings.node.name!r} in [[peers]]",
            where=str(settings.key_file),
            hint="use the key file that was written together with this settings file",
        )
    return keys


def identity_of(settings: Settings) -> Identity:
    """Return the ids and names of this node's manager."""
    me = settings.me
    return Identity(
        cluster_id=settings.cluster.id,
        node_id=me.id,
        name=me.name,
        cluster_name=settings.cluster.name,
    )


def membership_of(start: NodeStart) -> Membership:
    """Return the members that the node knows when it starts."""
    return Membership.of(start.peers, start.founders, start.moved, start.as_of)


def cluster_settings_of(settings: Settings) -> ClusterSettings:
    """Return the settings for the node's manager."""
    raft, liveness = settings.raft, settings.liveness
    return ClusterSettings(
        heartbeat_ms=raft.heartbeat_ms,
        election_timeout_ms=raft.election_timeout_ms,
        max_append_bytes=raft.max_append_bytes,
        max_inflight=raft.max_inflight,
        max_uncommitted_bytes=raft.max_uncommitted_bytes,
        snapshot_entries=raft.snapshot_entries,
        trailing_entries=raft.trailing_entries,
        snapshot_bytes_per_s=raft.snapshot_bytes_per_s,
        min_free_bytes=settings.store.min_free_bytes,
        beat_ms=liveness.beat_ms,
        restart_ms=liveness.restart_ms,
        liveness=LivenessPolicy(
            suspect_ms=liveness.suspect_ms,
            down_ms=liveness.down_ms,
            storm_percent=liveness.storm_percent,
            storm_after_ms=liveness.storm_after_ms,
            storm_pause_ms=liveness.storm_pause_ms,
            flap_downs=liveness.flap_downs,
            flap_window_ms=liveness.flap_window_ms,
            flap_first_ms=liveness.flap_first_ms,
            flap_max_ms=liveness.flap_max_ms,
            fence_ms=2 * raft.election_timeout_ms + FENCE_SLACK_MS,
        ),
        forget_ms=settings.liveness.forget_ms,
        rebalance=settings.scheduling.rebalance,
        standby_by_default=settings.node.standby_by_default,
        is_witness=settings.node.witness,
    )


def agent_settings_of(settings: Settings) -> AgentSettings:
    """Return the settings for the node's agent."""
    return AgentSettings(
        runtimes=settings.agent.runtimes,
        devices=offers_of(settings.agent.devices),
        forbid=settings.agent.forbid,
        docker_host=settings.agent.docker_host,
        max_parallel_starts=settings.agent.max_parallel_starts,
        build_cache_bytes=settings.agent.build_cache_bytes,
        build_memory_bytes=settings.agent.build_memory_bytes,
        image_cache_bytes=settings.agent.image_cache_bytes,
        log_bytes_max=settings.agent.log_bytes_max,
        low_disk_bytes=settings.agent.low_disk_bytes,
        low_disk_percent=settings.agent.low_disk_percent,
        files_dir=settings.agent.files_dir,
        volume_pool_dir=settings.agent.volume_pool_dir,
        volume_pool_device=settings.agent.volume_pool_device,
        volume_pool_max_bytes=settings.agent.volume_pool_max_bytes,
        beat_ms=settings.liveness.beat_ms,
    )


def network_settings_of(settings: Settings) -> NetworkSettings:
    """Return the settings for the node's network."""
    return NetworkSettings(**asdict(settings.network))


def agent_identity_of(settings: Settings, start: NodeStart, incarnation: int) -> AgentIdentity:
    """Return the ids, names and labels of this node's agent."""
    me = settings.me
    return AgentIdentity(
        cluster_id=settings.cluster.id,
        node_id=me.id,
        name=me.name,
        role=start.role,
        address=me.address,
        labels=settings.node.labels,
        incarnation=incarnation,
        is_witness=settings.node.witness,
    )
