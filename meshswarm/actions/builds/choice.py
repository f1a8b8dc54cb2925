"""Decide which images a deploy builds, and tell the user what happens to the others."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import evolve

from meshswarm.actions.builds.context import dockerfile_of, sources_of
from meshswarm.actions.builds.missing import missing_images
from meshswarm.actions.builds.order import in_order
from meshswarm.actions.events import Tell, info, note, warning
from meshswarm.actions.stacks.selection import builds_for
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.load import Loaded
from meshswarm.control.scheduling.filters import holds
from meshswarm.errors import Invalid
from meshswarm.formats.wording import listed
from meshswarm.model.image import familiar
from meshswarm.model.node import Node
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.lookups.images import image_named, naming_of
from meshswarm.store.view import Table, View


def wanted_builds(
    view: View, loaded: Loaded, rebuild: bool | None, tell: Tell, missing: Collection[str] = ()
) -> list[Build]:
    """Return all builds if `rebuild` is true, none if false, and else those that are needed.

    `missing` has the `familiar` names under `image` that neither a node nor a registry supplies.

    :raises Invalid: if nothing may be built, and a service has no other source of its image.
    """
    wanted, kept, pulled = [], [], []
    for build in loaded.builds:
        is_there = image_named(view, build.image, loaded.spec.name) is not None
        is_missing = not is_there and (not build.is_named or familiar(build.image) in missing)
        if "@" in build.image:
            tell(note(f"{build.service} is not built, since its `image` names a digest"))
        elif rebuild or (rebuild is None and (build.is_always or is_missing)):
            wanted.append(build)
        elif is_missing:
            raise Invalid(
                f"the cluster has no image {build.image} for {build.service}",
                where=build.where,
                hint=f"deploy with --build, or run `meshswarm image push {build.image}`",
            )
        elif is_there:
            kept.append(build.service)
        else:
            pulled.append(build.service)
    for names, source in ((kept, "the cluster"), (pulled, "the nodes or a registry")):
        if names and rebuild is None:
            tell(note(f"without --build, the images for {listed(names)} come from {source}"))
    return wanted


async def recorded_sources(build: Build, every: Sequence[Build], tell: Tell) -> str:
    """Return the digest of a build's sources; empty, with a note, if they cannot be read."""
    try:
        return await Calls("build sources", 1).run(sources_of, build, every)
    except Invalid as error:
        tell(note(f"changes in the sources of {build.service} go unnoticed: {error.message}"))
        return ""


async def changed_builds(
    view: View, loaded: Loaded, builds: Iterable[Build], tell: Tell
) -> list[Build]:
    """Return those of `builds` whose sources differ from the ones of the cluster's image."""
    changed = []
    for build in builds:
        naming = naming_of(view, build.image, loaded.spec.name)
        if naming is not None and naming.sources:
            sources = await recorded_sources(build, loaded.builds, tell)
            if sources not in ("", naming.sources):
                changed.append(build)
    return changed


def uncertain_images(
    view: View, loaded: Loaded, rebuild: bool | None, only: Collection[str]
) -> set[str]:
    """Return the `familiar` names that are built unless the nodes or a registry supply them."""
    if rebuild is not None:
        return set()
    builds = builds_for(loaded, only)
    certain = {familiar(x.image) for x in builds if x.is_always or not x.is_named}
    return {
        familiar(build.image)
        for build in builds
        if "@" not in build.image and image_named(view, build.image, loaded.spec.name) is None
    } - certain


async def chosen_builds(
    client: Client,
    view: View,
    loaded: Loaded,
    rebuild: bool | None,
    tell: Tell,
    only: Collection[str] = (),
) -> list[Build]:
    """Return the `wanted_builds`, and warn of other images whose sources have changed.

    These are built only on request: the folder may hold work that is not meant for this stack.
    """
    builds = builds_for(loaded, only)
    uncertain = uncertain_images(view, loaded, rebuild, only)
    missing = await missing_images(client, loaded.spec, uncertain, tell)
    wanted = wanted_builds(view, evolve(loaded, builds=builds), rebuild, tell, missing)
    kept = [build for build in builds if build not in wanted and rebuild is None]
    for image in dict.fromkeys(
        build.image for build in await changed_builds(view, loaded, kept, tell)
    ):
        tell(
            warning(
                f"the sources of {image} have changed since it was built for {loaded.spec.name}, "
                "which keeps the earlier image; `meshswarm up -d --build` builds and runs them"
            )
        )
    return wanted


async def foretell_builds(
    client: Client, loaded: Loaded, rebuild: bool | None, tell: Tell, only: Collection[str] = ()
) -> set[str]:
    """Report which images a deploy would build, after checking their Dockerfiles and order.

    Return the `familiar` names of those that would be built from changed sources.
    """
    if not loaded.builds:
        return set()
    view = await client.read(Table.IMAGES)
    wanted = await chosen_builds(client, view, loaded, rebuild, tell, only)
    images = {build.image for build in wanted}
    for build in in_order(wanted, loaded.builds, dockerfile_of):
        purpose = ", only as the base of another" if images.isdisjoint(build.recipe.names) else ""
        tell(info(f"would build {listed(build.recipe.names)}{purpose}"))
    changed = await changed_builds(view, loaded, wanted, tell)
    if len(changed) < len(wanted):
        tell(note("a build that changes an image replaces its tasks, which is not shown here"))
    return {familiar(name) for build in changed for name in build.recipe.names}


def platform_of(node: Node) -> str:
    """Return the node's `OS/ARCHITECTURE`."""
    return f"{node.description.os}/{node.description.arch}"


def nodes_for(view: View, spec: StackSpec, names: Collection[str]) -> list[Node]:
    """Return the nodes on which the constraints allow a task with one of these images."""
    images = set(map(familiar, names))
    services = (*spec.services, *(job.service for job in spec.jobs))
    tasks = [service.task for service in services if familiar(service.task.image or "") in images]
    return [
        node
        for node in view.nodes.values()
        if RuntimeKind.DOCKER in node.description.runtimes
        and any(all(holds(constraint, node) for constraint in task.constraints) for task in tasks)
    ]


def pinned_stack(spec: StackSpec, digests: Mapping[str, str]) -> StackSpec:
    """Pin the digests, so that another user's push of the same name cannot come between."""

    def pinned(service: ServiceSpec) -> ServiceSpec:
        digest = digests.get(familiar(service.task.image or ""))
        return evolve(service, task=service.task.pinned(digest)) if digest else service

    jobs = tuple(evolve(job, service=pinned(job.service)) for job in spec.jobs)
    return evolve(spec, services=tuple(map(pinned, spec.services)), jobs=jobs)
