"""Decide which images a deploy builds, and tell the user what happens to the others."""

from meshswarm.actions.builds.context import dockerfile_of
from meshswarm.actions.builds.order import in_order
from meshswarm.actions.events import Tell, info, note
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.load import Loaded
from meshswarm.errors import Invalid
from meshswarm.formats.wording import listed
from meshswarm.store.lookups.images import image_named
from meshswarm.store.view import Table, View


def wanted_builds(view: View, loaded: Loaded, rebuild: bool | None, tell: Tell) -> list[Build]:
    """Return all builds if `rebuild` is true, none if false, and else those that are needed.

    :raises Invalid: if nothing may be built, and a service has no other source of its image.
    """
    wanted, kept, pulled = [], [], []
    for build in loaded.builds:
        is_there = image_named(view, build.image, loaded.spec.name) is not None
        is_missing = not is_there and not build.is_named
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


async def foretell_builds(client: Client, loaded: Loaded, rebuild: bool | None, tell: Tell) -> None:
    """Report which images a deploy would build, after checking their Dockerfiles and order."""
    if not loaded.builds:
        return
    wanted = wanted_builds(await client.read(Table.IMAGES), loaded, rebuild, tell)
    images = {build.image for build in wanted}
    for build in in_order(wanted, loaded.builds, dockerfile_of):
        purpose = ", only as the base of another" if images.isdisjoint(build.recipe.names) else ""
        tell(info(f"would build {listed(build.recipe.names)}{purpose}"))
    if wanted:
        tell(note("a build that changes an image replaces its tasks, which is not shown here"))
