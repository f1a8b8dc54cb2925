"""Create the features' parts on a node's agent."""

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.entry.traffic import ANSWERING
from meshswarm.features.autoscale.agent import LoadServer
from meshswarm.features.builds.agent.server import BuildServer
from meshswarm.features.disks.agent.watch import DiskWatch
from meshswarm.features.entry.agent.address import AddressKeeper
from meshswarm.features.entry.agent.feed import EntryFeed
from meshswarm.features.host_paths.agent import serve_paths
from meshswarm.features.standby.agent.datagrams import OverlayDatagrams
from meshswarm.features.standby.agent.keeper import SetKeeper
from meshswarm.features.volume_backups.agent.server import BackupServer
from meshswarm.features.volume_transfers.agent.steps import Fetch
from meshswarm.features.volume_transfers.agent.transfers import Transfers
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.node_links import serve_call
from meshswarm.model.node import NodeDescription
from meshswarm.model.service import RuntimeKind
from meshswarm.model.volume_set import PoolFacts


def add_agent_features(agent: Agent, keys: KeyPair) -> None:
    """Let the agent answer the features' calls, and run their work beside its own parts."""
    BuildServer(agent.settings, agent.data_dir, agent.space).serve(agent.endpoint)
    LoadServer(agent.endpoint, agent.runtime_of)
    serve_paths(agent.endpoint, is_forbidden="bind" in agent.settings.forbid)
    _add_disks(agent)
    _add_images(agent)
    fetch = _add_prefetching(agent)
    _add_volumes(agent, fetch)
    _add_standby(agent, keys, fetch)
    _add_entry(agent)


def _add_disks(agent: Agent) -> None:
    watch = DiskWatch(agent.space, lambda: agent.records, agent.session.describe_again)
    if (docker := agent.runtimes.get(RuntimeKind.DOCKER)) is not None:
        watch.serve(agent.endpoint, docker, agent.settings.docker_host, agent.identity)
    agent.describers.append(watch.described)
    agent.parts["disks"] = watch.run


def _add_images(agent: Agent) -> None:
    # These imports load Docker's SDK, which a node without an engine does not need.
    docker = agent.runtimes.get(RuntimeKind.DOCKER)
    pinned, seeds = getattr(docker, "pinned", None), getattr(docker, "seeds", None)
    if pinned is None or seeds is None:
        return
    from meshswarm.agent.runtimes.docker.images.image_engine import ImageEngine
    from meshswarm.features.images.agent.cluster_calls import ClusterCalls
    from meshswarm.features.images.agent.service import ImageService

    service = ImageService(
        ImageEngine(agent.settings.docker_host),
        ClusterCalls(agent.session, agent.identity.node_id),
        agent.space,
        agent.identity,
        agent.data_dir / "images",
        agent.settings.image_cache_bytes,
    )
    service.serve(agent.endpoint)
    pinned.supply = service.supply
    seeds.fetched = service.archives.fetched
    agent.parts["images"] = service.run


def _add_prefetching(agent: Agent) -> Fetch | None:
    """Let the node get images ahead of their tasks. Return how, or None if it has no engine."""
    docker = agent.runtimes.get(RuntimeKind.DOCKER)
    pinned, registries = getattr(docker, "pinned", None), getattr(docker, "registries", None)
    if pinned is None or registries is None:
        return None
    from meshswarm.features.images.agent.prefetching import Prefetcher

    prefetcher = Prefetcher(pinned, registries)
    prefetcher.serve(agent.endpoint)
    return prefetcher.fetch


def _add_volumes(agent: Agent, fetch: Fetch | None) -> None:
    """Add the backups and the transfers of volumes."""
    me, space = agent.identity, agent.space
    engine = agent.settings.docker_host if RuntimeKind.DOCKER in agent.runtimes else None
    data = VolumeData(engine, me.cluster_id, me.node_id, me.name)
    BackupServer(agent.endpoint, data, space, agent.data_dir, agent.runtime_of, agent.reach)
    transfers = Transfers(
        agent.endpoint,
        data,
        agent.session.propose,
        agent.reach,
        lambda what, size: space.require(what, engine_bytes=size),
        fetch,
    )
    agent.parts["volumes"] = transfers.run


def _add_standby(agent: Agent, keys: KeyPair, fetch: Fetch | None) -> None:
    """Let the node keep volume sets. Without `fetch`, it has no engine."""
    if fetch is None:
        agent.describers.append(_without_pool)
        return
    from meshswarm.features.standby.agent.btrfs.wiring import add_pool

    need_overlay = agent.traffic.need_overlay if agent.traffic else lambda is_needed: None
    datagrams = OverlayDatagrams(keys, agent.data_dir / "standby" / "peers", need_overlay)
    keeper = SetKeeper(agent, add_pool(agent), datagrams, fetch)
    keeper.on_sets = datagrams.take
    agent.parts["datagrams"] = datagrams.run
    agent.supervisor.volume_sets = keeper
    agent.parts["volume sets"] = keeper.run


async def _without_pool(facts: NodeDescription) -> NodeDescription:
    return evolve(facts, volume_pool=PoolFacts(obstacle="the node runs no containers"))


def _add_entry(agent: Agent) -> None:
    feed = EntryFeed(
        agent.endpoint,
        lambda: agent.manager,
        agent.supervisor.entry_records,
        agent.runtimes,
        agent.files_root,
    )
    if agent.traffic is not None:
        agent.traffic.followers.append(feed.follow)
        serve_call(agent.endpoint, ANSWERING, agent.traffic.tell_answering)
        agent.parts["entry"] = feed.run
        keeper = AddressKeeper(
            agent.identity,
            agent.data_dir,
            agent.runtimes.values(),
            agent.session.describe_again,
            agent.traffic.suspects_loss.set,
        )
        agent.traffic.followers.insert(0, keeper.follow)
        agent.describers.append(keeper.described)
        agent.before_shutdown.append(keeper.hand_over)
        agent.before_removal.append(keeper.leave)
        agent.parts["address"] = keeper.run
