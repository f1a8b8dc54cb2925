"""Give a stack from a repository the images of its commit, and build those that are missing."""

from collections import deque
from collections.abc import Mapping, Sequence

from attrs import evolve

from meshswarm.actions.builds.choice import pinned_stack
from meshswarm.actions.builds.node_choice import BUILDER_TABLES, choose_builder, fits
from meshswarm.actions.builds.sources import sources_of
from meshswarm.actions.events import Event, Notice, Tell
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.load import Loaded
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.images.holders import Holders, find_holders
from meshswarm.formats.text_codes import ENGINE_SILENT, ENGINE_STOPPED
from meshswarm.model.image import familiar
from meshswarm.model.node import Node
from meshswarm.model.stack import StackSpec
from meshswarm.store.lookups.images import engine_nodes, image_named
from meshswarm.store.topics.images import NameImage
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.builds.deploying import UNCHANGED, build_and_push

LAST_LINES = 20
"""How many lines of output an error gets if the engine names no failing step."""


async def with_current_images(
    client: Client, loaded: Loaded, node: str | None, tell: Tell
) -> Loaded:
    """Return the stack with the digest of each built image. `node` builds those that are missing.

    :raises Unavailable: if no node can build now, or the node was lost. A build that fails raises
        another error, with the last lines of its output as details.
    """
    if not loaded.builds:
        return loaded
    view = await client.read(Table.IMAGES, Table.MEMBERS, *BUILDER_TABLES)
    holders, wanted = await find_holders(view, client.reach), []
    for build in loaded.builds:
        sources = await Calls("build sources", 1).run(sources_of, build, loaded.builds)
        if digest := _built_before(view, holders, loaded.spec, build, sources):
            digests = dict.fromkeys(map(familiar, build.recipe.names), digest)
            loaded = evolve(loaded, spec=pinned_stack(loaded.spec, digests))
            await _name(client, view, loaded.spec.name, digests, sources)
        else:
            wanted.append(build)
    if not wanted:
        return loaded
    builder = (
        view.find_node(node, to_act=True) if node else choose_builder(view, loaded.spec, wanted)
    )
    if builder not in engine_nodes(view) or builder.description.low_disk:
        message = f"{builder.name} cannot build: it is down, or lacks Docker or disk space"
        raise Unavailable(message, hint="meshswarm node ls")
    return await _build(client, view, loaded, wanted, builder, tell)


def _built_before(view: View, holders: Holders, spec: StackSpec, build: Build, sources: str) -> str:
    """Return the digest of the latest usable image from these sources; empty if there is none.

    The search goes by the sources, because after `git revert` the image's name still points to the
    build of the reverted commit.
    """
    if any(image_named(view, name, spec.name) is None for name in build.recipe.names):
        return ""
    pushes = (
        (name.pushed_at, image.digest)
        for image in view.images.values()
        for name in image.names
        if (name.name, name.sources) == (familiar(build.image), sources)
        and name.stack in ("", spec.name)
        and fits(view, spec, build, image.manifest.platform)
        # A slow answer must not cause a build, since a new digest would replace tasks.
        and (holders.names[image.digest] or not holders.is_complete)
    )
    return max(pushes, default=(0, ""))[1]


async def _name(
    client: Client, view: View, stack: str, digests: Mapping[str, str], sources: str
) -> None:
    """Give names back to an earlier image, so that a deploy by hand runs that image too."""
    for name, digest in digests.items():
        if image_named(view, name, stack) != view.images[digest]:
            await client.propose(NameImage(digest=digest, name=name, stack=stack, sources=sources))


async def _build(
    client: Client, view: View, loaded: Loaded, wanted: Sequence[Build], node: Node, tell: Tell
) -> Loaded:
    lines = deque[str](maxlen=LAST_LINES)

    def record(event: Event) -> None:
        if isinstance(event, Notice):
            lines.append(event.text)
        tell(event)

    def without_place(text: str) -> str:
        for folder in sorted({build.folder for build in loaded.builds}, reverse=True):
            text = text.replace(folder, ".")
        return text

    try:
        # Under a name for all stacks, other stacks would get the image of a commit that fails.
        return await build_and_push(client, view, loaded, wanted, node.id, record, may_share=False)
    except Unavailable:
        raise
    except MeshswarmError as error:
        is_lost = str(error.__cause__).startswith((ENGINE_SILENT, ENGINE_STOPPED))
        raise (Unavailable if is_lost else type(error))(
            without_place(error.message),
            where=error.where,
            hint=without_place(error.hint) if error.hint and error.hint != UNCHANGED else None,
            details=error.details or lines,
        ) from error
