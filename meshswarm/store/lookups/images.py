"""Look up the cluster's images, their users, and the nodes that can hold or pull them."""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.ids import NodeId
from meshswarm.model.image import Image, ImageName, familiar
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.registry import registries_of
from meshswarm.model.service import RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount
from meshswarm.store.lookups.volume_transfers import specs_moving_to
from meshswarm.store.view import View

KEEPERS = 2
"""How many nodes keep all layers of an image, for nodes that need the image later."""

NEEDED_KEEPERS = 3
"""How many nodes at least keep an image that is `irreplaceable`. All managers are among them."""


def image_named(view: View, name: str, stack: str | None) -> Image | None:
    """Return the image that was last pushed under a name, for this stack or for all stacks."""
    if "@" in name:
        return view.images.get(name.partition("@")[2])
    wanted = familiar(name)
    pushes = [
        (other.pushed_at, image.digest)
        for image in view.images.values()
        for other in image.names
        if other.name == wanted and other.counts_for(stack)
    ]
    return view.images[max(pushes)[1]] if pushes else None


def naming_of(view: View, name: str, stack: str | None) -> ImageName | None:
    """Return the push through which a name means its image for this stack."""
    image, wanted = image_named(view, name, stack), familiar(name)
    names = image.names if image else ()
    fitting = (named for named in names if named.name == wanted and named.counts_for(stack))
    return max(fitting, key=lambda named: named.pushed_at, default=None)


def users_of(view: View, digest: str) -> list[str]:
    """Return the names of the services and jobs whose present spec has this digest."""
    return sorted(spec.name for spec in present_specs(view) if digest in spec.task.digests)


def pinned_digests(view: View) -> set[str]:
    """Return the digests that services, jobs and kept revisions run or mount."""
    return {digest for task in _needed_specs(view) for digest in task.digests}


def irreplaceable(view: View) -> list[Image]:
    """Return the images and archives that services, jobs and kept revisions need, by digest.

    Images from registries have no rows. The entry is a service. A spec without a digest needs the
    image that was pushed under its name for all stacks, since engines got that name.
    """
    if not view.images:
        return []
    digests = pinned_digests(view)
    names = {familiar(x.image) for x in _needed_specs(view) if x.image and not x.image_digest}
    for image in view.images.values():
        if any(name.is_current and not name.stack and name.name in names for name in image.names):
            digests.add(image.digest)
    rows = (view.images.get(digest) for digest in sorted(digests))
    return [image for image in rows if image is not None and not image.is_discarded]


def mounts_of(view: View, digest: str) -> list[Mount]:
    """Return the mounts of services, jobs and kept revisions that have this content."""
    return [
        mount for task in _needed_specs(view) for mount in task.mounts if mount.content == digest
    ]


def _needed_specs(view: View) -> tuple[TaskSpec, ...]:
    kept = (revision.task for numbered in view.revisions.values() for revision in numbered.values())
    present = (spec.task for spec in present_specs(view))
    of_stacks = (task for row in view.stack_revisions.values() for task in row.tasks)
    return (*kept, *of_stacks, *present)


def present_specs(view: View) -> Iterator[ServiceSpec]:
    """Yield the specs of all services and jobs, without those of single runs."""
    for service in view.services.values():
        run = view.runs.get(service.id)
        if run is None or run.job_id is None:
            yield service.spec
    for job in view.jobs.values():
        yield evolve(job.spec.service, name=job.spec.name)


def engine_nodes(view: View) -> list[Node]:
    """Return the nodes that are up and have an engine. Managers come first: they need no relay."""
    nodes = (
        node
        for node in view.sorted_nodes()
        if node.state is not NodeState.DOWN and RuntimeKind.DOCKER in node.description.runtimes
    )
    return sorted(nodes, key=lambda node: node.role is not NodeRole.MANAGER)


def asking_nodes(view: View) -> list[Node]:
    """Return the nodes whose engines can be asked now, the managers first."""
    found = (
        node
        for node in view.sorted_nodes()
        if node.state is NodeState.READY
        and RuntimeKind.DOCKER in node.description.runtimes
        and node.description.engine_version
    )
    return sorted(found, key=lambda node: node.role is not NodeRole.MANAGER)


def pulls_from(view: View, node_id: NodeId, host: str) -> bool:
    """Return whether a task that is live on the node, or moves there, needs this registry."""
    live = {
        (task.service_id, task.revision): task for task in view.tasks_on(node_id) if task.is_live
    }
    specs = [view.spec_of(task).task for task in live.values()] + specs_moving_to(view, node_id)
    return any(host in registries_of(spec, view.images) for spec in specs)
