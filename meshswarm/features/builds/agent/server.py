"""Build images for clients that have no engine: receive the context, and stream the output back.

A build lives as long as its stream. The context is a file without a name, so nothing is left of it
when the client or the agent ends.
"""

import asyncio
import errno
import logging
import os
import secrets
import signal
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import IO, Any

from attrs import Factory, define, evolve

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.settings import AgentSettings
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.formats import codec, oom_killer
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
lazy from meshswarm.agent.runtimes.docker.engine.connection import trim_build_cache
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


# --- the memory of builds -------------------------------------------------------------------------
# A build must fail before the host's tasks suffer, but the engine's BuildKit takes no limit. So the
# node looks for the cgroups of the steps, and writes the limit there. The kernel enforces it.

LOOK_S = 0.1

LEAST_BYTES = 64 << 20
"""The lowest limit that a node chooses by itself."""


def default_limit(available_bytes: int) -> int:
    """Return three quarters of the available memory. The rest keeps programs in the page cache."""
    return max(LEAST_BYTES, available_bytes * 3 // 4)


def shares(limit: int, used: Mapping[Path, int]) -> dict[Path, int]:
    """Return each step's limit: the memory that the others leave, and at least an equal share."""
    left = limit - sum(used.values())
    return {step: max(limit // len(used), left + own) for step, own in used.items()}


class BuildMemory:
    """One limit for all builds of a node. If `setting` is 0, the first of them chooses it."""

    def __init__(self, setting: int) -> None:
        self.is_step: Callable[[str], bool] = lambda group: False
        self.limit = self._setting = setting
        self.refusal = ""
        """Why the limit of a step could not be set."""
        self._calls = Calls("build memory", 1)
        self._builds = self._kills = self._host_kills = 0
        self._kills_of: dict[Path, int] = {}

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Keep the limit during a build, and name it in the error if a step was killed."""
        if not self._builds:
            self.limit = self._setting or default_limit(oom_killer.available_bytes())
            self.refusal, self._kills_of = "", {}
        self._builds += 1
        kills = self._kills
        # The caller is a generator, and a task group must not stay open across its yields.
        keeping = asyncio.create_task(self._keep(), name="build memory")  # noqa: TID251
        try:
            yield
        except MeshswarmError as error:
            await self._calls.run(self._look)
            if self._kills == kills:
                raise
            raise MeshswarmError(
                f"a step ran out of memory; builds on that node are limited to {size(self.limit)}",
                details=(*error.details, error.message),
                hint="build on a node with more free memory, with --build-on NODE; "
                "`[agent] build_memory_bytes` in a node's settings sets another limit",
            ) from error
        finally:
            self._builds -= 1
            if not keeping.cancel():
                keeping.result()

    async def _keep(self) -> None:
        while True:
            await self._calls.run(self._look)
            await asyncio.sleep(LOOK_S)

    def _look(self) -> None:
        # The count must be older than the list, since a listed step may be killed at any moment.
        host_kills, self._host_kills = self._host_kills, oom_killer.counters()[0]
        steps = [group for group in oom_killer.memory_groups() if self.is_step(str(group))]
        before, self._kills_of = self._kills_of, {step: oom_killer.kills_in(step) for step in steps}
        self._kills += sum(kills > before.get(group, 0) for group, kills in self._kills_of.items())
        # A step's counter vanishes with the step, so the host's counter stands in for it.
        self._kills += bool(before.keys() - steps) and oom_killer.counters()[0] > host_kills
        for step, most in shares(self.limit, {x: oom_killer.held_bytes(x) for x in steps}).items():
            try:
                oom_killer.limit_file(step).write_text(str(most))
            except OSError as error:
                if error.errno == errno.EBUSY:  # cgroup v1 leaves a step that is too large to us
                    self._kill(step)
                elif step.exists() and error.errno != errno.ENODEV:
                    self.refusal = str(error)

    def _kill(self, step: Path) -> None:
        self._kills += 1
        with suppress(OSError):  # the step has ended
            for pid in filter(None, map(int, (step / "cgroup.procs").read_text().split())):
                os.kill(pid, signal.SIGKILL)
