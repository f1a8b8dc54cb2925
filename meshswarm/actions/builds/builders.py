"""The two places where images are built: the client's engine, and the engine of a node."""

import tempfile
from collections.abc import Callable
from contextlib import aclosing
from typing import IO

from attrs import evolve

from meshswarm.actions.builds import buildx, on_node
from meshswarm.actions.builds.choice import platform_of
from meshswarm.actions.builds.context import dockerfile_of, pack
from meshswarm.actions.events import Tell, ignore
from meshswarm.actions.images.push import push_from_node, push_image
from meshswarm.agent.disk_space import scratch_folder
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.features.builds.agent.client_engine import ClientEngine
from meshswarm.features.builds.agent.dockerfile import renamed
from meshswarm.features.builds.agent.engine_build import EngineBuild
from meshswarm.features.builds.agent.logins import logins_for
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.model.build import MAX_CONTEXT_BYTES, BuildRequest, Recipe, name_on_node
from meshswarm.model.image import Image, familiar
from meshswarm.model.node import Node

Show = Callable[[str], None]


class OnClient:
    """Builds with the engine that the `docker` command of this host would use."""

    def __init__(
        self, client: Client, stack: str, engine: ClientEngine, tell: Tell = ignore
    ) -> None:
        self._tell = tell
        self.place, self.platform = "this host", engine.platform
        self._client, self._stack, self._engine = client, stack, engine

    async def build(self, build: Build, show: Show) -> str:
        """Build an image, and return its id in the engine."""
        if build.needs_buildx:
            await buildx.run(build, show)
            return self._engine.id_of(build.image)
        with tempfile.TemporaryFile(dir=scratch_folder()) as context:
            recipe = await _packed(build, dockerfile_of(build), context, None, show)
            work = EngineBuild(self._engine.api, recipe, context, {})
            async with aclosing(work.run()) as output:
                async for lines in output:
                    for line in lines:
                        show(line)
        return work.image_id

    async def push(
        self,
        name: str,
        image_id: str,
        nodes: list[NodeId] | None,
        sources: str = "",
        *,
        is_shared: bool = False,
    ) -> Image:
        """Hand a built image to the cluster. A name that `is_shared` holds for all stacks."""
        # An agent that shares the engine may have given the name back to the running image.
        self._engine.tag(image_id, name)
        return await push_image(
            self._client,
            name,
            source=image_id,
            stack="" if is_shared else self._stack,
            sources=sources,
            nodes=nodes,
            tell=self._tell,
        )


class OnNode:
    """Builds with the engine of `node`."""

    def __init__(self, client: Client, stack: str, node: Node, tell: Tell = ignore) -> None:
        self._tell = tell
        self.place, self.platform = node.name, platform_of(node)
        self._client, self._stack, self._node_id = client, stack, node.id
        self._built: dict[str, str] = {}
        """The names that the images built so far have on the node."""

    async def build(self, build: Build, show: Show) -> str:
        """Build an image, and return its id in the engine."""
        dockerfile = renamed(dockerfile_of(build), build.recipe.args, self._built)
        with tempfile.TemporaryFile(dir=scratch_folder()) as context:
            recipe = await _packed(build, dockerfile, context, MAX_CONTEXT_BYTES, show)
            logins = logins_for((*recipe.bases, *recipe.cache_from), show)
            request = BuildRequest(
                stack=self._stack, recipe=recipe, context_bytes=context.tell(), logins=logins
            )
            link = await self._client.reach(self._node_id)
            image_id = await on_node.run(link, request, context, show)
        own = name_on_node(self._stack, build.image)
        self._built |= dict.fromkeys(map(familiar, recipe.names), own)
        return image_id

    async def push(
        self,
        name: str,
        image_id: str,
        nodes: list[NodeId] | None,
        sources: str = "",
        *,
        is_shared: bool = False,
    ) -> Image:
        """Hand a built image to the cluster. A name that `is_shared` holds for all stacks."""
        return await push_from_node(
            self._client,
            self._node_id,
            name,
            source=image_id,
            stack="" if is_shared else self._stack,
            sources=sources,
            nodes=nodes,
            tell=self._tell,
        )


async def _packed(
    build: Build, dockerfile: str, into: IO[bytes], most_bytes: int | None, show: Show
) -> Recipe:
    """Pack a local context, and return the recipe that goes with it."""
    if not build.folder:
        return build.recipe
    name = await Calls("build context", 1).run(pack, build, dockerfile, into, most_bytes)
    show(f"the context has {size(into.tell())}")
    return evolve(build.recipe, dockerfile=name)
