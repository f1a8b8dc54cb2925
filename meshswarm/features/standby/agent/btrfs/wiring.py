"""Give an agent its pool."""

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
from meshswarm.features.standby.agent.btrfs.btrfs_pool import BtrfsPool
from meshswarm.features.standby.agent.btrfs.retained_calls import RetainedCalls, RetainingPool
from meshswarm.features.standby.agent.btrfs.system import FULL, use_of
from meshswarm.model.node import NodeDescription
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment
from meshswarm.store.lookups.volumes import name_for, slot_of


def add_pool(agent: Agent, *others: RetainingPool) -> BtrfsPool:
    """Create the pool of an agent that has an engine, and let the agent run and describe it.

    Clients also reach the retained data of the `others`.
    """
    pool = BtrfsPool(
        agent.settings,
        agent.identity,
        partial(labels_of, agent),
        lambda what, size: agent.space.require(what, engine_bytes=size),
        agent.session.describe_again,
    )

    def is_low() -> bool:
        is_full = any(other.health.condition() is FULL for other in others)
        return is_full or bool(pool.facts.low_space or agent.space.low)

    roots = [pool.root, *(other.root for other in others)]
    use = UseSurvey(is_low, partial(use_of, roots), agent.session.describe_again)

    async def described(facts: NodeDescription) -> NodeDescription:
        return evolve(facts, volume_pool=await pool.look(), pool_use=use.found)

    docker = cast(DockerRuntime, agent.runtimes[RuntimeKind.DOCKER])
    docker.volumes.show_group = partial(_show, pool)
    pool.sees_containers = lambda: bool(docker.board.silence) and docker.board.sees_tasks
    agent.symptoms.sources.append(pool.health.condition)
    RetainedCalls(pool, *others).serve(agent.endpoint)
    agent.describers.append(described)
    agent.parts["volume pool"] = pool.run
    agent.parts["pool compaction"] = pool.keep_compacting
    agent.parts["pool use"] = use.run
    return pool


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


async def _show(pool: BtrfsPool, assignment: Assignment) -> None:
    with as_failure():
        await pool.show(
            assignment.volume_group, [str(mount.source) for mount in assignment.spec.mounts]
        )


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
