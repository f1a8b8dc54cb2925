"""Ask engines what they have under the names of a stack's images, and report the differences."""

import asyncio
import logging
from collections.abc import Collection, Iterator, Mapping

from attrs import Factory, frozen

from meshswarm.actions.events import Tell, warn
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.control.scheduling.filters import suits
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.image import Image, familiar
from meshswarm.model.registry import COPIES, EngineCopy, is_tag
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.task import Task, TaskState
from meshswarm.store.lookups.images import asking_nodes, image_named, naming_of
from meshswarm.store.view import Table, View
lazy from meshswarm.agent.runtimes.docker.images.registries import RegistryCalls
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

    :raises Conflict: if nothing may be built, and a service would run another stack's build.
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
    if asking_nodes(view) and any(view.service_named(service.name) for service in unpinned):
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
        if is_buildable and not spec.task.image_digest and rebuild is False:
            _refuse_other_build(view, spec, engines)
        texts += warnings_of(view, spec, engines, builds=is_buildable)
    warn(tell, dict.fromkeys(texts))


def _has_tag(spec: ServiceSpec) -> bool:
    return spec.task.runtime is RuntimeKind.DOCKER and is_tag(spec.task.image or "")


def _names(specs: Collection[ServiceSpec]) -> list[str]:
    return sorted({familiar(str(spec.task.image)) for spec in specs})


def _nodes_for(view: View, specs: Collection[ServiceSpec]) -> list[NodeId]:
    busy = {task.node_id for spec in specs for task in running_tasks(view, spec)}
    engines = asking_nodes(view)
    nodes = dict.fromkeys(node.id for spec in specs for node in filter(suits(spec.task), engines))
    return sorted(nodes, key=lambda node_id: node_id not in busy)[:MAX_NODES]


def _refuse_other_build(view: View, spec: ServiceSpec, engines: Engines) -> None:
    name = str(spec.task.image)
    suited = _nodes_for(view, [spec])
    for node_id, copy in engines.made_on_nodes(name).items():
        if node_id in suited and is_other_build(view, spec, copy):
            raise Conflict(
                f"{spec.name} would run the {name} on {view.nodes[node_id].name}, which was built "
                f"for the stack {other_builders(view, spec, copy.id)[0]}",
                hint=f"deploy with --build; or, to run that image, first "
                f"`meshswarm image push {name} --from {view.nodes[node_id].name} "
                f"--stack {spec.stack}`",
            )


def is_other_build(view: View, spec: ServiceSpec, copy: EngineCopy) -> bool:
    """Return whether an engine's image is another stack's build that the service does not run."""
    tasks = running_tasks(view, spec)
    is_known = any(task.status.runtime_id.startswith(copy.containers) for task in tasks)
    return not copy.is_pulled and not is_known and bool(other_builders(view, spec, copy.id))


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


# --- images that share a name, in the cluster and in engines (pure) -------------------------------


@frozen(kw_only=True)
class Engines:
    """The images that engines have, by their `familiar` names."""

    of_client: Mapping[str, EngineCopy] = Factory(dict)
    of_nodes: Mapping[NodeId, Mapping[str, EngineCopy]] = Factory(dict)

    def made_on_nodes(self, name: str) -> dict[NodeId, EngineCopy]:
        """Return the nodes' images of this name that were built or loaded there."""
        copies = ((node, its.get(familiar(name))) for node, its in self.of_nodes.items())
        return {node: copy for node, copy in copies if copy and not copy.is_pulled}


def other_builders(view: View, spec: ServiceSpec, image_id: str | None = None) -> list[str]:
    """Return the other stacks with an image of their own under the name of the service's image.

    With `image_id`, only images count that have this id in an engine.
    """
    name = familiar(spec.task.image or "")
    names = (
        naming for image in view.images.values() for naming in image.names if naming.name == name
    )
    stacks = {
        naming.stack
        for naming in names
        if (naming.is_current if image_id is None else image_id and naming.source_id == image_id)
    }
    return sorted(stacks - {"", spec.stack or ""})


def unpinned_users(view: View, name: str, stack: str) -> list[str]:
    """Return the services and jobs outside `stack` that run whatever an engine has as `name`."""
    return sorted(
        spec.name
        for spec in _specs(view)
        if spec.stack != stack
        and not spec.task.image_digest
        and familiar(spec.task.image or "") == familiar(name)
    )


def running_tasks(view: View, spec: ServiceSpec) -> list[Task]:
    """Return the service's running tasks that took their image's name from their engine."""
    service = view.service_named(spec.name)
    return [
        task
        for task in (view.tasks_of(service.id) if service else ())
        if task.is_live
        and task.status.state is TaskState.RUNNING
        and not (ran := view.spec_of(task).task).image_digest
        and ran.image == spec.task.image
    ]


def warnings_of(view: View, spec: ServiceSpec, engines: Engines, *, builds: bool) -> Iterator[str]:
    """Yield how the image that a service gets differs from what its name suggests.

    `spec` has its digest. `builds` says whether the stack's file can build the image.
    """
    name = str(spec.task.image)
    image = image_named(view, name, spec.stack)
    if image is not None and image.digest == spec.task.image_digest:
        yield from _newer_copies(view, spec, image, engines)
        if builds:
            yield from _shared_build(view, spec, image)
    elif not spec.task.image_digest:
        yield from _outdated_tasks(view, spec, engines)
    if not builds:
        yield from _unused_builds(view, spec, image)


def _newer_copies(view: View, spec: ServiceSpec, image: Image, engines: Engines) -> Iterator[str]:
    """Yield a warning if an engine has built the name again since the cluster got it."""
    name = str(spec.task.image)
    known = {name.source_id for image in view.images.values() for name in image.names}
    known |= {*view.images, *(image.manifest.config.digest for image in view.images.values())}
    places = {"this host": ("", engines.of_client.get(familiar(name)))}
    for node_id, made in engines.made_on_nodes(name).items():
        places[view.nodes[node_id].name] = (f" --from {view.nodes[node_id].name}", made)
    naming = naming_of(view, name, spec.stack)
    scope = f" --stack {naming.stack}" if naming and naming.stack else ""
    for place, (source, copy) in places.items():
        is_unknown = copy and copy.id and copy.id not in known and not copy.is_pulled
        if copy and is_unknown and copy.created_ms > image.pushed_at_ms:
            yield (
                f"{name} was built again on {place}, but the cluster keeps the image that it got "
                f"before; to run the new one: `meshswarm image push {name}{source}{scope}`, "
                "then deploy again"
            )
            return


def _outdated_tasks(view: View, spec: ServiceSpec, engines: Engines) -> Iterator[str]:
    """Yield a warning if tasks run another image than their engine now has under its name."""
    name = str(spec.task.image)
    copies = engines.made_on_nodes(name)
    nodes = {
        view.nodes[task.node_id].name
        for task in running_tasks(view, spec)
        if task.node_id in copies
        and not task.status.runtime_id.startswith(copies[task.node_id].containers)
    }
    if nodes:
        yield (
            f"{name} was built again on {', '.join(sorted(nodes))}: running tasks of {spec.name} "
            "have the earlier image, and each new task there gets the new one; to replace all: "
            f"`meshswarm image push {name} --from {min(nodes)}`, then deploy again"
        )


def _shared_build(view: View, spec: ServiceSpec, image: Image) -> Iterator[str]:
    """Yield a warning if the service changes to an image for all stacks that another one runs.

    Release 0.3 gave such names to builds, so the image may be the other stack's build.
    """
    name, naming = str(spec.task.image), naming_of(view, str(spec.task.image), spec.stack)
    digests = {service.name: service.task.image_digest for service in _specs(view)}
    if naming is None or naming.stack or digests.get(spec.name, image.digest) == image.digest:
        return
    users = (service for service in _specs(view) if service.task.image_digest == image.digest)
    if stacks := sorted({user.stack or "" for user in users} - {"", spec.stack or ""}):
        yield (
            f"{spec.name} changes to the {name} that {', '.join(stacks)} runs, since that name "
            "holds for all stacks; `meshswarm up -d --build` gives this stack its own image"
        )


def _unused_builds(view: View, spec: ServiceSpec, image: Image | None) -> Iterator[str]:
    """Yield a warning if a service that cannot build misses another stack's later build."""
    name, own = str(spec.task.image), naming_of(view, str(spec.task.image), spec.stack)
    if image is None and spec.task.image_digest:
        return  # a registry has the name
    for stack in other_builders(view, spec):
        theirs, naming = image_named(view, name, stack), naming_of(view, name, stack)
        if (
            theirs
            and naming
            and theirs != image
            and naming.pushed_at > (own.pushed_at if own else 0)
        ):
            yield (
                f"the {name} that was built for {stack} holds only for that stack; to run it in "
                f"{spec.name}, write `image: {name}@{theirs.digest}`, or push it: "
                f"`meshswarm image push {name} --stack {spec.stack}`"
            )


def _specs(view: View) -> Iterator[ServiceSpec]:
    yield from (service.spec for service in view.services.values())
    yield from (job.spec.service for job in view.jobs.values())
