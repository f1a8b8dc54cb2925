"""Decide how a project of Compose becomes a stack, without leaving any of its data behind."""

from collections.abc import Iterator, Mapping, Sequence
from graphlib import TopologicalSorter
from itertools import filterfalse, groupby

from attrs import evolve, frozen

from meshswarm.control.scheduling.filters import suits
from meshswarm.control.services.host_names import ENGINE_NAME, INHERITED, needs_name
from meshswarm.control.volumes.host_volumes import data_for
from meshswarm.errors import Conflict
from meshswarm.features.compose_projects.messages import Handover, OldContainer, Sight
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.given_names import has_given_name
from meshswarm.model.host_data import PathLook, is_path, path_of
from meshswarm.model.node import Availability, Node
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import View


@frozen(kw_only=True)
class OldProject:
    """A project of Compose on one node, and the stack that takes its place."""

    node: Node
    sight: Sight
    stack: StackSpec
    same_images: frozenset[str] = frozenset()
    """The ids of the containers whose image the stack runs too, though under another digest."""

    @property
    def is_running(self) -> bool:
        """Whether one of its containers runs."""
        return any(container.is_running for container in self.sight.containers)

    @property
    def has_unnamed(self) -> bool:
        """Whether it has unnamed volumes, which can only be found through its containers."""
        return any("" in container.written.values() for container, _ in self.pairs())

    @property
    def needs_consent(self) -> bool:
        """Whether its containers must go. A stopped one keeps a volume from getting a standby."""
        return self.is_running or any(service.standby for service in self.stack.services)

    def pairs(self) -> Iterator[tuple[OldContainer, ServiceSpec]]:
        """Yield each container that has a successor, with its service."""
        specs = {spec.name: spec for spec in self.stack.services}
        for container in self.sight.containers:
            if spec := specs.get(f"{self.stack.name}_{container.service}"):
                yield container, spec

    def handover(self) -> Handover:
        """Return the containers in the order of `depends_on`."""
        needs = {
            x.name: [dependency.service for dependency in x.depends_on] for x in self.stack.services
        }
        depths: dict[str, int] = {}
        for name in TopologicalSorter(needs).static_order():
            depths[name] = 1 + max((depths[needed] for needed in needs.get(name, ())), default=0)

        def depth(container: OldContainer) -> int:
            return depths.get(f"{self.stack.name}_{container.service}", 0)

        # A manager of release 0.6 refuses the field, and a handover does not need it.
        containers = (evolve(container, hostname="") for container in self.sight.containers)
        waves = groupby(sorted(containers, key=depth), depth)
        return Handover(project=self.stack.name, waves=tuple(tuple(some) for _, some in waves))

    def with_host_names(self, stack: StackSpec) -> StackSpec:
        """Return the stack whose slots begin with the host names of their containers."""
        labels: dict[str, dict[str, str]] = {spec.name: {} for spec in stack.services}
        for container, spec in self.pairs():
            if needs_name(spec.task) and ENGINE_NAME.fullmatch(container.hostname):
                key = self.node.id if spec.mode.is_global else container.number
                labels[spec.name][f"{INHERITED}{key}"] = container.hostname
        services = (evolve(x, labels={**x.labels, **labels[x.name]}) for x in stack.services)
        return evolve(stack, services=tuple(services))

    def bindings(self) -> list[BindPaths]:
        """Return the commands that bind each slot to the data of its container."""
        found = []
        for container, spec in self.pairs():
            kept = sorted(
                data_for(spec, spec.task, str(container.number)).keys() & container.written.values()
            )
            has_unnamed = any(
                _source(spec, at) == was == "" for at, was in container.written.items()
            )
            if (
                (kept or has_unnamed)
                and not spec.mode.is_global
                and container.number <= spec.replicas
            ):
                found.append(
                    BindPaths(
                        service=spec.name,
                        slot=container.number,
                        node_id=self.node.id,
                        paths=tuple(filter(is_path, kept)),
                        volumes=tuple(filterfalse(is_path, kept)),
                        has_unnamed=has_unnamed,
                    )
                )
        return found

    def __str__(self) -> str:
        containers = self.sight.containers
        data = {
            was or f"the unnamed volume at {at} of {container.service}"
            for container, _ in self.pairs()
            for at, was in container.written.items()
        }
        folder = f" from {containers[0].folder}" if containers[0].folder else ""
        return (
            f"Docker Compose {'runs' if self.is_running else 'ran'} {self.stack.name} on "
            f"{self.node.name}{folder}: the stack replaces "
            f"{listed([container.name for container in containers], most=10)}"
            + (f", and takes over {listed(sorted(data), most=10)}" if data else "")
        )


def with_kept_host_names(view: View, stack: StackSpec) -> StackSpec:
    """Return the stack with the host names that its slots have inherited, also after `down`.

    A rollback may have restored the names of an earlier move, so its revision does not count.
    """
    revisions = (row for row in revisions_of(view, stack.name) if not row.restores)
    last = {service.spec.name: service.spec for service in view.services_of(stack.name)}
    last |= {spec.name: spec for row in revisions for spec in row.spec.services}

    def kept(spec: ServiceSpec) -> ServiceSpec:
        had = last.get(spec.name, spec).labels
        names = {key: name for key, name in had.items() if key.startswith(INHERITED)}
        return evolve(spec, labels={**names, **spec.labels})

    return evolve(stack, services=tuple(map(kept, stack.services)))


def old_project(view: View, stack: StackSpec, sights: Mapping[NodeId, Sight]) -> OldProject | None:
    """Return the project that has services of this stack. One that runs comes first.

    :raises Conflict: if several hosts run it, or have unnamed volumes of it.
    """
    seen = (
        OldProject(node=x, sight=sights[x.id], stack=stack)
        for x in view.sorted_nodes()
        if x.id in sights
    )
    found: dict[str, OldProject] = {}
    for project in sorted(
        (project for project in seen if any(project.pairs())), key=lambda x: any(_unsuited(x))
    ):
        found.setdefault(project.sight.containers[0].id, project)  # nodes may share an engine
    running = [project for project in found.values() if project.is_running]
    meant = running or [project for project in found.values() if project.has_unnamed]
    if len(meant) > 1:
        raise Conflict(
            f"Docker Compose has {stack.name} on "
            f"{listed([project.node.name for project in meant])}",
            hint="remove all but the one that moves in, or choose another name with -p NAME",
        )
    meant = meant or list(found.values())
    return meant[0] if len(meant) == 1 else None


def obstacles(
    view: View, old: OldProject, sent: Mapping[tuple[str, str], PathLook]
) -> Iterator[str]:
    """Yield each reason why a service or some data would not arrive in the cluster.

    `sent` has the client's files that the deploy copies, by service name and mount target.
    """
    paired = {old_container.id for old_container, _ in old.pairs()}
    for container in (x for x in old.sight.containers if x.is_running and x.id not in paired):
        yield (
            f"{container.name} runs, but this deploy lacks {container.service}: "
            "add its --profile, or stop it"
        )
    yield from _unsuited(old)
    if old.node.availability is Availability.DRAIN and old.bindings():
        yield f"the node with the data is drained: meshswarm node activate {old.node.name}"
    yield from _unlike(view, old)
    held = {pair for row in view.held_volumes.values() for pair in places_of(row).items()}
    for container, spec in old.pairs():
        for at, was in container.written.items():
            now = _source(spec, at)
            places = sorted(on for name, on in held if name == now and not is_path(name))
            if (spec.name, at) in sent:
                if sent[spec.name, at] != old.sight.looks.get(was):
                    yield f"{container.name} writes to {was}: deploy from there, on {old.node.name}"
            elif now != was:
                yield (
                    f"{container.name} has {was or 'an unnamed volume'} at {at}, but the file has "
                    f"{now or 'no named volume'} there: move in with the file that Compose runs"
                )
            for node in (name_of(view, on) for on in places if on != old.node.id):
                yield f"the cluster has other data in {now} on {node}; {way_to_clear(now, node)}"


def file_obstacles(view: View, old: OldProject, sights: Mapping[NodeId, Sight]) -> Iterator[str]:
    """Yield an obstacle for each node that may get a task, and would reject it for its files."""
    bound = {bind.service for bind in old.bindings()}

    def may_get(node: Node, spec: ServiceSpec) -> bool:
        if spec.name in bound and spec.replicas == 1:
            return node.id == old.node.id
        suited = suits(spec.task)
        return node.availability is Availability.ACTIVE and (suited is None or suited(node))

    for node in view.sorted_nodes():
        why = sights[node.id].files_obstacle if node.id in sights else ""
        specs = (
            service
            for service in old.stack.services
            if service.task.files and may_get(node, service)
        )
        if why and (spec := next(specs, None)):
            yield f"{spec.name} cannot start on {node.name}: {why}"


def standby_obstacles(
    view: View, old: OldProject, sights: Mapping[NodeId, Sight], volumes: Sequence[str]
) -> Iterator[str]:
    """Yield an obstacle for each of these volumes that a container would still have after the move.

    `compose run` leaves such containers, and they keep a volume from getting its standby.
    """
    replaced = {container.id for container in old.sight.containers}
    for node_id, sight in sights.items():
        leaving = {container.name for container in sight.containers if container.id in replaced}
        for volume in volumes:
            if others := sorted(sight.users.get(volume, {}).keys() - leaving):
                yield (
                    f"{volume} cannot get its standby while other containers have it: run "
                    f"`docker rm {' '.join(others)}` on {name_of(view, node_id)}"
                )


def earlier_copy(folder: str, volume: str, node: str) -> str:
    """Return the obstacle of a volume that the stack would use in place of Compose's own data."""
    return (
        f"{volume} on {node} is an earlier copy of `{folder}`, and may have writes of the stack "
        "that the folder lacks. Compare the two before you remove the volume: "
        f"{way_to_clear(volume, node)}"
    )


def way_to_clear(volume: str, node: str) -> str:
    """Return the commands that save and delete a volume which keeps a project from moving in."""
    return (
        f"`meshswarm volume backup {volume} FILE --node {node}` saves it, and "
        f"`meshswarm volume rm {volume} --node {node} --force` deletes it"
    )


def _unlike(view: View, old: OldProject) -> Iterator[str]:
    """Yield an obstacle for each container whose data would get no task, or a newer image."""
    for container, spec in old.pairs():
        if container.number > spec.replicas and "" in container.written.values():
            yield (
                f"{container.name} has an unnamed volume: "
                f"add --scale {container.service}={container.number}"
            )
    for container, spec in with_other_images(view, old):
        # `--pull never` would run the image that the engine has under the name now.
        place = old.node.name if container.is_outdated else "the registry"
        way = "" if container.is_outdated else "add --pull never, or "
        yield (
            f"{place} has a newer {spec.task.image}, which may convert the data of "
            f"{container.name} for good: {way}update it under Compose first"
        )


def with_other_images(view: View, old: OldProject) -> Iterator[tuple[OldContainer, ServiceSpec]]:
    """Yield each container whose data may get another image, with its service."""
    for container, spec in old.pairs():
        digest = spec.task.image_digest
        is_other = (
            container.digests and digest not in container.digests
            if digest
            else container.is_outdated
        )
        is_known = digest in view.images or container.id in old.same_images
        if is_other and not is_known and container.written and old.is_running:
            yield container, spec


def _unsuited(old: OldProject) -> Iterator[str]:
    bound = {bind.service for bind in old.bindings()}
    for spec in (service for service in old.stack.services if service.name in bound):
        if (suited := suits(spec.task)) and not suited(old.node):
            yield f"{spec.name} may not run on {old.node.name}, which has its data"


def _source(spec: ServiceSpec, target: str) -> str:
    """Return the volume or host path that the service has at this path; "" if its file has none."""
    mounts = (
        x for x in spec.task.mounts if x.target == target and not has_given_name(spec.name, x)
    )
    return next((path_of(mount) or mount.source or "" for mount in mounts), "")
