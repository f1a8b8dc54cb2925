"""Give an agent its pools."""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import cast

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.disk_space import UseSurvey
from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.standby.agent.mirrored.mirror_pool import MirrorPool
from meshswarm.features.standby.agent.old_pool.btrfs_pool import BtrfsPool
from meshswarm.features.standby.agent.pools.health import FULL, use_of
from meshswarm.features.standby.agent.pools.retained_calls import RetainedCalls, RetainingPool
from meshswarm.mesh.keys import KeyPair
from meshswarm.model.node import NodeDescription
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Reason
from meshswarm.model.volume_group import PoolFacts
from meshswarm.store.assignments import Assignment
from meshswarm.store.lookups.volumes import name_for, slot_of


def add_pools(agent: Agent, keys: KeyPair, *others: RetainingPool) -> tuple[BtrfsPool, MirrorPool]:
    """Create the pools of an agent that has an engine, and let the agent run and describe them.

    Clients also reach the retained data of the `others`.
    """
    settings, me, on_facts = agent.settings, agent.identity, agent.session.describe_again

    async def require(what: str, size: int) -> None:
        await agent.space.require(what, engine_bytes=size)

    labels = partial(labels_of, agent)
    pool = BtrfsPool(settings, me, labels, require, on_facts)
    mirrors = MirrorPool(settings, me, agent.data_dir, keys, labels, require, on_facts)

    def is_low() -> bool:
        is_full = any(other.health.condition() is FULL for other in others)
        return is_full or bool(pool.facts.low_space or mirrors.facts.low_space or agent.space.low)

    def measure() -> dict[str, int]:
        return dict(Counter(use_of(x.root for x in (pool, *others))) + Counter(mirrors.use()))

    use = UseSurvey(is_low, measure, on_facts)

    async def described(description: NodeDescription) -> NodeDescription:
        lack = await mirrors.lack()
        facts = PoolFacts(
            obstacle=lack or await pool.obstacle(),
            low_space=pool.facts.low_space or mirrors.facts.low_space,
            stream_obstacle=lack,
            mirror_obstacle=lack or await mirrors.obstacle(),
        )
        return evolve(description, volume_pool=facts, pool_use=use.found)

    docker = cast(DockerRuntime, agent.runtimes[RuntimeKind.DOCKER])
    docker.volumes.show_group = partial(_show, pool, mirrors)
    for each in (pool, mirrors):
        each.sees_containers = lambda: bool(docker.board.silence) and docker.board.sees_tasks
        agent.symptoms.sources.append(each.health.condition)
    RetainedCalls(pool, mirrors, *others).serve(agent.endpoint)
    agent.describers.append(described)
    agent.parts["volume pool"] = pool.run
    agent.parts["mirrors"] = mirrors.run
    agent.parts["pool compaction"] = pool.keep_compacting
    agent.parts["pool use"] = use.run
    return pool, mirrors


def labels_of(agent: Agent, volume: str) -> Mapping[str, str]:
    """Return the labels with which the engine would create the volume for this node's tasks."""
    for assignment in filter(None, (record.assignment for record in agent.records.values())):
        for mount in assignment.spec.mounts:
            if (
                name_for(mount.source or "", assignment.task.service_name, slot_of(assignment.task))
                == volume
            ):
                return mount.labels
    return {}


async def _show(pool: BtrfsPool, mirrors: MirrorPool, assignment: Assignment) -> None:
    group_id, names = assignment.volume_group, [str(x.source) for x in assignment.spec.mounts]
    with as_failure():
        await (mirrors if mirrors.has(group_id) else pool).show(group_id, names)


@contextmanager
def as_failure() -> Iterator[None]:
    """Raise the errors of a pool as failures of the task that needs it."""
    try:
        yield
    except MeshswarmError as error:
        reason = (
            Reason.RUNTIME_UNAVAILABLE if isinstance(error, Unavailable) else Reason.MOUNT_FAILED
        )
        raise RuntimeFailure(
            reason, "; ".join(filter(None, (error.message, error.hint)))
        ) from error
