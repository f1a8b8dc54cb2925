"""Get an image before this node has a task with it, in the way in which that task would."""

import asyncio
from collections.abc import AsyncIterator

from meshswarm.agent.runtimes.docker.images.registries import Registries
from meshswarm.agent.runtimes.docker.images.shared_pulls import PinnedImages, Report
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_stream
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.model.registry import (
    PREFETCH,
    PREFETCH_REPORT_S,
    NeededImage,
    Prefetch,
    PrefetchReport,
)
from meshswarm.model.task import Reason


class Prefetcher:
    """Gets images for deploys, which ask over the mesh, and for moves of volumes."""

    def __init__(self, images: PinnedImages, registries: Registries) -> None:
        self._images, self._registries = images, registries

    def serve(self, endpoint: Endpoint) -> None:
        """Answer the managers on this endpoint."""
        serve_stream(endpoint, PREFETCH, self._stream)

    async def fetch(
        self, needed: NeededImage, report: Report = lambda _: None, *, from_nodes: bool = True
    ) -> str:
        """Return the hash of the image's content once the engine has the image.

        :raises RuntimeFailure: if the image cannot be had.
        :raises Unavailable: if the engine does not answer, which says nothing about the image.
        """
        try:
            reference = await self._images.obtain(needed.spec, report, from_nodes=from_nodes)
            return await self._images.content(reference, needed.platform)
        except RuntimeFailure as failure:
            if failure.reason is Reason.RUNTIME_UNAVAILABLE:
                raise Unavailable(failure.message) from failure
            raise

    async def _stream(self, request: Request) -> AsyncIterator[Chunk]:
        """Report the progress regularly, and then the result. The fetch ends with the stream."""
        asked: Prefetch = codec.structure(request.body, Prefetch, lenient=True)
        progress = ""

        def report(text: str) -> None:
            nonlocal progress
            progress = text

        with self._registries.lent(asked.needed.image, request.payloads):
            async with asyncio.TaskGroup() as group:
                work = group.create_task(self._result(asked, report), name="prefetch")
                try:
                    while not (await asyncio.wait([work], timeout=PREFETCH_REPORT_S))[0]:
                        yield Chunk(codec.unstructure(PrefetchReport(progress=progress)))
                except GeneratorExit:  # the task group would turn it into an error
                    work.cancel()
                    return
        if isinstance(result := work.result(), Unavailable):
            raise result
        yield Chunk(codec.unstructure(result))

    async def _result(self, asked: Prefetch, report: Report) -> PrefetchReport | Unavailable:
        content = ""
        try:
            if asked.pulls:
                content = await self.fetch(asked.needed, report, from_nodes=asked.from_nodes)
            declared = await self._images.declared(asked.needed.spec)
        except RuntimeFailure as failure:
            return PrefetchReport(failure=failure.message)
        except Unavailable as error:
            return error
        if declared is None and not asked.pulls:
            return PrefetchReport(failure="the engine lacks the image")
        return PrefetchReport(is_done=True, content=content, declared=declared)
