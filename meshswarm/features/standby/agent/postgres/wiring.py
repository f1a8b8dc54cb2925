"""Give an agent its PostgreSQL servers."""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import cast

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.standby.agent.btrfs.wiring import as_failure
from meshswarm.features.standby.agent.postgres.examination import examine
from meshswarm.features.standby.agent.postgres.servers import PostgresServers
from meshswarm.features.standby.launch import launch_of
from meshswarm.formats import codec
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.postgres import EXAMINE, Examination
from meshswarm.model.service import RuntimeKind
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

Rows = Callable[[], Mapping[str, VolumeGroup]]


def add_servers(agent: Agent, servers: PostgresServers, rows: Rows) -> None:
    """Let the agent run the servers, and start the tasks of streamed groups with their settings."""
    docker = cast(DockerRuntime, agent.runtimes[RuntimeKind.DOCKER])
    show_other = docker.volumes.show_group

    async def show(assignment: Assignment) -> None:
        row = rows().get(assignment.volume_group)
        if row is not None and row.policy.streams:
            with as_failure():
                for name in row.names:
                    await servers.attach(row.id, name, adopts=False, must_exist=True)
        elif show_other is not None:
            await show_other(assignment)

    async def leave() -> None:
        try:
            await servers.containers.sweep(lasting=True)
        except (RuntimeFailure, MeshswarmError) as error:
            log.warning("cannot remove the servers of standbys: %s", error.message)

    docker.volumes.show_group, docker.adjust = show, partial(_wrap, servers, rows)
    serve_call(agent.endpoint, EXAMINE, partial(_answer, servers))
    agent.symptoms.sources.append(servers.pool.health.condition)
    agent.parts["PostgreSQL"] = servers.run
    agent.before_removal.append(leave)


async def _wrap(servers: PostgresServers, rows: Rows, assignment: Assignment, config: Json) -> None:
    """Give the node's settings to each container that starts PostgreSQL on a streamed group."""
    row, containers = rows().get(assignment.volume_group), servers.containers
    if row is None or not row.policy.streams:
        return
    image = await containers.calls.run(containers.engine.image, config["Image"])
    if image is None:
        raise RuntimeFailure(Reason.IMAGE_NOT_FOUND, f"the engine lacks {config['Image']}")
    mounts = (
        mount for mount in assignment.spec.mounts if mount.source in row.names or mount.read_only
    )
    with as_failure(), translated("it cannot have `standby: postgres`"):
        try:
            launch = launch_of(evolve(assignment.spec, mounts=tuple(mounts)), image["Config"] or {})
        except Conflict:
            if assignment.task.service_name == row.stream.service:
                raise
            return
        await servers.primary(row.id).wrap(launch, config)


async def _answer(servers: PostgresServers, request: Request) -> Reply:
    asked = codec.structure(request.body, Examination, lenient=True)
    try:
        return Reply(await examine(servers.containers, servers.pool, asked))
    except RuntimeFailure as failure:
        raise Unavailable(failure.message) from failure
    except OSError as error:
        raise Unavailable(str(error) or "the image did not answer in time") from error
