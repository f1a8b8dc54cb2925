"""Build images for clients that have no engine: receive the context, and stream the output back.

A build lives as long as its stream. The context is a file without a name, so nothing is left of it
when the client or the agent ends.
"""

import asyncio
import logging
import os
import secrets
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, closing
from pathlib import Path
from typing import IO, Any

from attrs import Factory, define, evolve

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.settings import AgentSettings
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.features.builds.agent.memory import BuildMemory
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.build import (
    MAX_BUILDS,
    MAX_CONTEXT_BYTES,
    OWN_NETWORKS,
    PUT,
    RUN,
    BuildRequest,
    name_on_node,
)
from meshswarm.model.service import RuntimeKind
lazy from meshswarm.agent.runtimes.docker.engine.clients import trim_build_cache
lazy from meshswarm.features.builds.agent.engine_build import EngineBuild, node_engine

log = logging.getLogger(__name__)

IDLE_S = 120.0
"""How long to wait for the next piece of a context."""

ENGINE_S = 60.0
"""How long the engine may take to answer a question."""


@define
class _Upload:
    size: int
    file: IO[bytes] | None = None
    received: int = 0
    has_grown: asyncio.Event = Factory(asyncio.Event)


class BuildServer:
    """Answers `build.run` and `build.put`. Contexts are kept on the disk of `folder`."""

    def __init__(self, settings: AgentSettings, folder: Path, space: DiskSpace) -> None:
        self.on_output: Callable[[list[str]], None] = lambda lines: None
        self.memory = BuildMemory(settings.build_memory_bytes)
        self._space = space
        self._settings = settings
        self._folder = folder
        self._uploads: dict[str, _Upload] = {}
        self._disk = Calls("build contexts", 1)
        self._engine = Calls("build engine", MAX_BUILDS)

    def serve(self, endpoint: Endpoint) -> None:
        """Register the handlers."""
        serve_stream(endpoint, RUN, self.run)
        serve_call(endpoint, PUT, self.put)

    async def run(self, request: Request) -> AsyncIterator[Chunk]:
        """Carry out a `BuildRequest`."""
        asked: BuildRequest = codec.structure(request.body, BuildRequest)
        self._check(asked)
        recipe = evolve(asked.recipe, names=(name_on_node(asked.stack, asked.recipe.names[0]),))
        token = secrets.token_hex(16)
        upload = self._uploads[token] = _Upload(asked.context_bytes)
        try:
            sent = upload.size  # the engine stores the archive, and its files
            await self._space.require("a build", image_bytes=2 * sent, data_bytes=sent)
            upload.file = await self._disk.run(self._new_file)
            yield Chunk({"upload": token})
            await _received(upload)
            log.info("building image=%r stack=%r", asked.recipe.names[0], asked.stack)
            clients = await self._engine.run(node_engine, self._settings.docker_host, ENGINE_S)
            with closing(clients):
                build = EngineBuild(clients.questions, recipe, upload.file, asked.logins)
                await self._trim_cache(clients.questions)  # builds that fail leave cache too
                async with self.memory.limited(), aclosing(build.run()) as output:
                    yield Chunk({"lines": [f"the memory limit is {size(self.memory.limit)}"]})
                    async for lines in output:
                        self.on_output(lines)
                        yield Chunk({"lines": lines})
            if why := self.memory.refusal:
                yield Chunk({"lines": [f"warning: the node could not set the memory limit: {why}"]})
            yield Chunk({"image": build.image_id})
        finally:
            del self._uploads[token]
            if upload.file is not None:
                await self._disk.finish(upload.file.close)

    async def _trim_cache(self, api: Any) -> None:
        try:
            await self._engine.run(
                trim_build_cache, api, self._settings.build_cache_bytes, ENGINE_S
            )
        except (OSError, ValueError) as error:  # the build may work all the same
            log.warning("the build cache was not reduced: %s", error)

    async def put(self, request: Request) -> Reply:
        """Store a piece of a context. Pieces may come in any order, each of them once."""
        match request.body, request.payloads:
            case {"upload": str(token), "offset": int(offset)}, [piece]:
                upload = self._uploads.get(token)
            case _:
                raise Invalid("a piece of a context needs `upload`, `offset` and one payload")
        if upload is None or upload.file is None:
            raise NotFound("the build has ended")
        if offset < 0 or max(offset, upload.received) + len(piece) > upload.size:
            raise Invalid("the context is larger than announced")
        await self._disk.run(_write, upload.file, offset, piece)
        upload.received += len(piece)
        upload.has_grown.set()
        return Reply()

    def _check(self, asked: BuildRequest) -> None:
        elsewhere = "name another node with --build-on"
        if RuntimeKind.DOCKER not in self._settings.runtimes:
            raise Invalid("the node runs no containers (`[agent] runtimes`)", hint=elsewhere)
        if asked.recipe.network not in OWN_NETWORKS and "network_mode" in self._settings.forbid:
            raise Denied(
                "the node forbids network_mode (`[agent] forbid` in its settings)",
                hint=f"remove `network` from the build, or {elsewhere}",
            )
        if not asked.recipe.names or not 0 <= asked.context_bytes <= MAX_CONTEXT_BYTES:
            raise Invalid(f"a build needs a name, and at most {MAX_CONTEXT_BYTES >> 30} GiB")
        if len(self._uploads) >= MAX_BUILDS:
            raise Unavailable(
                f"the node is busy with {MAX_BUILDS} other builds", hint=f"wait, or {elsewhere}"
            )

    def _new_file(self) -> IO[bytes]:
        try:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            return tempfile.TemporaryFile(dir=self._folder)
        except OSError as error:
            raise MeshswarmError(f"the node cannot store the context: {error}") from error


def _write(file: IO[bytes], offset: int, piece: bytes) -> None:
    try:
        while piece:
            written = os.pwrite(file.fileno(), piece, offset)
            piece, offset = piece[written:], offset + written
    except OSError as error:
        raise MeshswarmError(f"the node cannot store the context: {error}") from error


async def _received(upload: _Upload) -> None:
    while upload.received < upload.size:
        upload.has_grown.clear()
        try:
            async with asyncio.timeout(IDLE_S):
                await upload.has_grown.wait()
        except TimeoutError:
            raise Unavailable(f"nothing of the context came for {IDLE_S:g} s") from None
