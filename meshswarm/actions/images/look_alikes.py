"""Tell apart the images that share a name: in the cluster, and in engines. Pure."""

from collections.abc import Iterator, Mapping

from attrs import Factory, frozen

from meshswarm.ids import NodeId
from meshswarm.model.image import Image, familiar
from meshswarm.model.registry import EngineCopy
from meshswarm.model.service import ServiceSpec
from meshswarm.model.task import Task, TaskState
from meshswarm.store.lookups.images import image_named, naming_of
from meshswarm.store.view import View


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
    names = (other for image in view.images.values() for other in image.names if other.name == name)
    stacks = {
        image.stack
        for image in names
        if (image.is_current if image_id is None else image_id and image.source_id == image_id)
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
    known |= {*view.images, *(other.manifest.config.digest for other in view.images.values())}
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
