"""Find the nodes that may run a built image, and pin the image in the specs that name it."""

from collections.abc import Collection, Mapping

from attrs import evolve

from meshswarm.control.scheduling.filters import holds
from meshswarm.model.image import familiar
from meshswarm.model.node import Node
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.view import View


def platform_of(node: Node) -> str:
    """Return the node's `OS/ARCHITECTURE`."""
    return f"{node.description.os}/{node.description.arch}"


def nodes_for(view: View, spec: StackSpec, names: Collection[str]) -> list[Node]:
    """Return the nodes on which the constraints allow a task with one of these images."""
    images = set(map(familiar, names))
    services = (*spec.services, *(job.service for job in spec.jobs))
    tasks = [one.task for one in services if familiar(one.task.image or "") in images]
    return [
        node
        for node in view.nodes.values()
        if RuntimeKind.DOCKER in node.description.runtimes
        and any(all(holds(one, node) for one in task.constraints) for task in tasks)
    ]


def pinned_stack(spec: StackSpec, digests: Mapping[str, str]) -> StackSpec:
    """Pin the digests, so that another user's push of the same name cannot come between."""

    def pinned(service: ServiceSpec) -> ServiceSpec:
        digest = digests.get(familiar(service.task.image or ""))
        return evolve(service, task=service.task.pinned(digest)) if digest else service

    jobs = tuple(evolve(job, service=pinned(job.service)) for job in spec.jobs)
    return evolve(spec, services=tuple(map(pinned, spec.services)), jobs=jobs)
