"""Build or pull the images of a project, without changing its services."""

from collections.abc import Collection

from attrs import evolve

from meshswarm.actions.events import Accepted, Tell, ignore, note
from meshswarm.actions.registries.deploying import resolved_stack
from meshswarm.actions.stacks.deploy import with_images
from meshswarm.actions.stacks.deployed_files import check_project
from meshswarm.actions.stacks.prefetch import fetch_images
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.selection import builds_for, part_of
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.errors import Unavailable
from meshswarm.formats.wording import listed
from meshswarm.model.registry import images_needed
from meshswarm.model.resolve import Resolve
from meshswarm.model.stack import specs_of


async def build(client: Client, loaded: Loaded, choices: Choices, *, tell: Tell = ignore) -> None:
    """Build the images, and store them in the cluster for the next deploy."""
    if choices.project is not None:
        await check_project(client, loaded.spec, choices.project)
    await with_images(client, loaded, evolve(choices, rebuild=True), tell)
    images = {one.image for one in builds_for(loaded, choices.only) if "@" not in one.image}
    tell(Accepted(tuple((image, "built") for image in sorted(images))))


async def pull(
    client: Client, loaded: Loaded, only: Collection[str], timeout_s: float, *, tell: Tell = ignore
) -> None:
    """Let the nodes get the images that a deploy would run, except those that it would build.

    :raises Unavailable: if no suitable node answers. See also `fetch_images`.
    """
    built = {name for one in loaded.builds for name in one.recipe.names}
    specs = specs_of(part_of(loaded.spec, only))
    names = [one.name for one in specs if images_needed(one.task) and one.task.image not in built]
    if not names:
        tell(note("nothing is pulled, since these services run no image of a registry"))
        tell(Accepted(()))
        return
    stack = await resolved_stack(client, part_of(loaded.spec, names), Resolve.ALWAYS, tell)
    ready = await fetch_images(client, stack.name, list(specs_of(stack)), timeout_s, tell)
    tell(Accepted(tuple((name, "image ready") for name in sorted(ready))))
    if missing := sorted(set(names) - ready):
        raise Unavailable(f"no node got the image of {listed(missing)}", hint="meshswarm node ls")
