"""The two places where images are built: the client's engine, and the engine of a node."""

import asyncio
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import aclosing, suppress
from typing import IO

from attrs import evolve

from meshswarm.actions.builds.choice import platform_of
from meshswarm.actions.builds.context import dockerfile_of, exposed_paths, pack
from meshswarm.actions.events import Tell, ignore
from meshswarm.actions.images.push import push_from_node, push_image
from meshswarm.agent.disk_space import scratch_folder
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.errors import Invalid, MeshswarmError, Unavailable, first_of
from meshswarm.features.builds.agent.client_engine import ClientEngine
from meshswarm.features.builds.agent.dockerfile import renamed
from meshswarm.features.builds.agent.engine_build import BuildStep, EngineBuild, logins_for
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.build import MAX_CONTEXT_BYTES, PUT, RUN, BuildRequest, Recipe, name_on_node
from meshswarm.model.image import Image, familiar
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind
from meshswarm.store.view import View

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
            await build_with_buildx(build, show)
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
            image_id = await build_on_node(link, request, context, show)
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


# --- docker buildx, for the attributes that the engine's API does not take ------------------------

VERSION_S = 30.0
"""How long `docker buildx version` may take."""


def check(build: Build, *, is_on_node: bool) -> None:
    """Raise `Invalid` if the build needs buildx, and cannot be carried out with it."""
    if not build.needs_buildx:
        return
    needs = f"the build of {build.service} needs docker buildx for {', '.join(build.needs_buildx)}"
    other = f"or build it elsewhere and run `meshswarm image push {build.image}` there"
    if is_on_node:
        hint = f"deploy without --build-on, {other}"
        raise Invalid(f"{needs}, which nodes do not use", where=build.where, hint=hint)
    if build.withheld and (exposed := ", ".join(exposed_paths(build))):
        raise Invalid(
            f"{needs}, which would get the variables or secrets of the folder's default stack",
            where=build.where,
            hint=f"list {exposed} in {build.folder}/.dockerignore",
        )
    if not _is_installed():
        hint = f"install the package docker-buildx or docker-buildx-plugin, {other}"
        raise Invalid(f"{needs}, which is not installed", where=build.where, hint=hint)
    for secret in build.secrets:
        if secret.value is None and not os.access(secret.file or "", os.R_OK):
            raise Invalid(
                f"the secret {secret.id} has no content on this host",
                where=build.where,
                hint="a build needs a `file` that exists, or an `environment` variable that is set",
            )


def _is_installed() -> bool:
    try:
        command = ["docker", "buildx", "version"]
        subprocess.run(command, check=True, capture_output=True, timeout=VERSION_S)
    except OSError, subprocess.SubprocessError:
        return False
    return True


def command_of(build: Build) -> tuple[list[str], dict[str, str]]:
    """Return the command with its variables, which keep secrets out of the process list."""
    recipe = build.recipe
    file = os.path.join(build.folder, recipe.dockerfile)
    single = {
        "file": file if build.inline is None else "-",
        "target": recipe.target,
        "platform": recipe.platform,
        "network": recipe.network,
        "shm-size": recipe.shm_size,
        "no-cache": recipe.no_cache,
        "pull": recipe.pull,
    }
    words = ["docker", "buildx", "build", "--load", "--progress=plain"]
    words += [f"--{key}={value}" for key, value in single.items() if value]
    words += [f"--tag={name}" for name in recipe.names]
    words += [f"--build-arg={key}={value}" for key, value in recipe.args.items()]
    words += [f"--label={key}={value}" for key, value in recipe.labels.items()]
    words += [f"--cache-from={image}" for image in recipe.cache_from]
    words += [f"--add-host={host}" for host in recipe.extra_hosts]
    words += [f"--ulimit={key}={soft}:{hard}" for key, (soft, hard) in recipe.ulimits.items()]
    words += [f"--build-context={key}={value}" for key, value in build.contexts.items()]
    words += [word for options in build.buildx_options.values() for word in options]
    # Attestations have the time of the build, and would give an unchanged image a new id.
    variables = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
    for number, secret in enumerate(build.secrets):
        source = f"src={secret.file}"
        if secret.value is not None:
            variables[f"BUILD_SECRET_{number}"] = secret.value
            source = f"env=BUILD_SECRET_{number}"
        words.append(f"--secret=id={secret.id},{source}")
    return [*words, "--", build.folder or recipe.remote], variables


async def build_with_buildx(build: Build, show: Callable[[str], None]) -> None:
    """Build the image into the client's engine.

    :raises MeshswarmError: with the end of the output, where buildx repeats the failing step.
    """
    command, variables = command_of(build)
    with tempfile.TemporaryFile() as inline:
        inline.write((build.inline or "").encode())
        inline.seek(0)
        process = await asyncio.create_subprocess_exec(
            *command,
            env=os.environ | variables,
            stdin=inline,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
    assert process.stdout is not None, "it is a pipe"
    output = BuildStep()
    try:
        while data := await process.stdout.read(1 << 16):
            for line in output.lines(data):
                show(line)
        code = await process.wait()
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()
    if code:
        raise MeshswarmError(f"docker buildx ended with code {code}", details=list(output.tail))


# --- a build on a node, which gets the context over the mesh --------------------------------------

PIECE_BYTES = 256 << 10
PIECES_IN_FLIGHT = 4
PIECE_S = 120.0
"""How long a piece may take to reach the node's disk."""


def builder_named(view: View, text: str) -> Node:
    """Return the node that `--build-on` names, unless it cannot build."""
    node, hint = view.find_node(text, to_act=True), "choose another node from `meshswarm node ls`"
    if node.state is NodeState.DOWN:
        raise Unavailable(f"{node.name} cannot build: it is down", hint=hint)
    if RuntimeKind.DOCKER not in node.description.runtimes:
        why = "it is a witness" if node.is_witness else "no Docker engine answers there"
        raise Invalid(f"{node.name} cannot build: {why}", hint=hint)
    return node


async def build_on_node(
    link: NodeLink, request: BuildRequest, context: IO[bytes], show: Callable[[str], None]
) -> str:
    """Return the id of the image in the node's engine. Cancelling this cancels the build."""
    async with link.stream(RUN, codec.unstructure(request)) as chunks:
        async for chunk in chunks:
            match chunk.body:
                case {"upload": str(token)}:
                    await _send(link, token, context, request.context_bytes)
                case {"lines": [*lines]}:
                    for line in lines:
                        show(line)
                case {"image": str(image_id)}:
                    return image_id
    raise Unavailable("the node stopped before the build had ended")


async def _send(link: NodeLink, token: str, context: IO[bytes], size: int) -> None:
    async def send(offsets: Iterator[int]) -> None:
        for offset in offsets:
            piece = os.pread(context.fileno(), PIECE_BYTES, offset)
            await link.call(PUT, {"upload": token, "offset": offset}, [piece], timeout_s=PIECE_S)

    offsets = iter(range(0, size, PIECE_BYTES))
    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(PIECES_IN_FLIGHT):
                group.create_task(send(offsets), name="build context")
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
