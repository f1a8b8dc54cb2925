"""Ask engines what they have under the names of a stack's images, and report the differences."""

import asyncio
import logging
from collections.abc import Collection

from meshswarm.actions.events import Tell, warn
from meshswarm.actions.images.look_alikes import Engines, other_builders, running_tasks, warnings_of
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.control.scheduling.filters import suits
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.image import familiar
from meshswarm.model.registry import COPIES, EngineCopy, is_tag
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.lookups.registries import engine_nodes
from meshswarm.store.view import Table, View
lazy from meshswarm.agent.runtimes.docker.images.registry_calls import RegistryCalls
lazy from meshswarm.features.builds.agent.client_engine import use_docker_context

log = logging.getLogger(__name__)

TABLES = (Table.NODES, Table.SERVICES, Table.JOBS, Table.IMAGES)

MAX_NODES = 12
"""How many nodes are asked. Those with tasks of the stack come first."""

ANSWER_S = 1.5
"""How long an engine may take. A deploy goes on without the answer of a slower one."""


async def check_engines(
    client: Client,
    stack: StackSpec,
    loaded: Loaded,
    rebuild: bool | None,
    tell: Tell,
    *,
    asks_own: bool,
) -> None:
    """Warn of images that were built again, or for another stack. `stack` has its digests.

    With `asks_own`, the engine of this host is asked besides those of the nodes. Images that this
    deploy builds anyway are left out.

    :raises Conflict: if a service with `build` would run another stack's build from an engine.
    """
    builds = [build for build in loaded.builds if rebuild or (rebuild is None and build.is_always)]
    fresh = {familiar(name) for build in builds for name in build.recipe.names}
    specs = [
        service
        for service in specs_of(stack)
        if _has_tag(service) and fresh.isdisjoint(_names([service]))
    ]
    if not specs:
        return
    view = await client.read(*TABLES)
    pushed = [service for service in specs if service.task.image_digest in view.images]
    unpinned = [service for service in specs if not service.task.image_digest]
    if engine_nodes(view) and any(view.service_named(service.name) for service in unpinned):
        view = await client.read(*TABLES, Table.TASKS, Table.REVISIONS)
    nodes, names = _nodes_for(view, [*pushed, *unpinned]), _names([*pushed, *unpinned])
    async with asyncio.TaskGroup() as group:
        own = group.create_task(_ask_own(_names(pushed) if asks_own else []), name="own images")
        asked = {
            node_id: group.create_task(_ask_node(client, node_id, names), name="engine's images")
            for node_id in nodes
        }
    engines = Engines(
        of_client=own.result(), of_nodes={node_id: task.result() for node_id, task in asked.items()}
    )
    buildable = {familiar(name) for build in loaded.builds for name in build.recipe.names}
    texts: list[str] = []
    for spec in specs:
        is_buildable = familiar(str(spec.task.image)) in buildable
        if is_buildable and not spec.task.image_digest:
            _refuse_other_build(view, spec, engines)
        texts += warnings_of(view, spec, engines, builds=is_buildable)
    warn(tell, dict.fromkeys(texts))


def _has_tag(spec: ServiceSpec) -> bool:
    return spec.task.runtime is RuntimeKind.DOCKER and is_tag(spec.task.image or "")


def _names(specs: Collection[ServiceSpec]) -> list[str]:
    return sorted({familiar(str(spec.task.image)) for spec in specs})


def _nodes_for(view: View, specs: Collection[ServiceSpec]) -> list[NodeId]:
    busy = {task.node_id for spec in specs for task in running_tasks(view, spec)}
    engines = engine_nodes(view)
    nodes = dict.fromkeys(node.id for spec in specs for node in filter(suits(spec.task), engines))
    return sorted(nodes, key=lambda node_id: node_id not in busy)[:MAX_NODES]


def _refuse_other_build(view: View, spec: ServiceSpec, engines: Engines) -> None:
    name = str(spec.task.image)
    suited = _nodes_for(view, [spec])
    for node_id, copy in engines.made_on_nodes(name).items():
        stacks = other_builders(view, spec, copy.id)
        if stacks and node_id in suited and not _is_known(view, spec, copy):
            raise Conflict(
                f"{spec.name} would run the {name} on {view.nodes[node_id].name}, which was built "
                f"for the stack {stacks[0]}",
                hint=f"deploy with --build; or, to run that image, first "
                f"`meshswarm image push {name} --from {view.nodes[node_id].name} "
                f"--stack {spec.stack}`",
            )


def _is_known(view: View, spec: ServiceSpec, copy: EngineCopy) -> bool:
    """Return whether the service runs this image already, as after a build from the cache."""
    tasks = running_tasks(view, spec)
    return any(task.status.runtime_id.startswith(copy.containers) for task in tasks)


async def _ask_node(client: Client, node_id: NodeId, names: list[str]) -> dict[str, EngineCopy]:
    try:
        async with asyncio.timeout(ANSWER_S):
            link = await client.reach(node_id)
            reply = await link.call(COPIES, None, (codec.encode(names),), timeout_s=ANSWER_S)
    except (TimeoutError, MeshswarmError) as error:
        log.debug("node %s did not list its images: %r", node_id, error)
        return {}
    found: dict[str, EngineCopy]
    found = codec.decode(b"".join(reply.payloads), dict[str, EngineCopy], lenient=True)
    return found


async def _ask_own(names: list[str]) -> dict[str, EngineCopy]:
    """Return the images of this host's engine. A client needs no engine, so none may answer."""
    if not names:
        return {}
    try:
        async with asyncio.timeout(ANSWER_S):
            return await Calls("own images", 1).run(own_copies, names)
    except (TimeoutError, RuntimeFailure, MeshswarmError) as error:
        log.debug("this host's engine did not list its images: %r", error)
        return {}


def own_copies(names: list[str]) -> dict[str, EngineCopy]:
    """Return what the engine that `docker` would use has under these names. Blocks."""
    use_docker_context()
    engine = RegistryCalls("", 1)
    try:
        return engine.copies(names)
    finally:
        engine.close()
