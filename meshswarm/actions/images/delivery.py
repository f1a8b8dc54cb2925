"""Let a chain of nodes fetch an image, upload to the first that answers, and report progress."""

import asyncio
import time
from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from attrs import define

from meshswarm.actions.events import Tell, ignore, info
from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.image import (
    FETCH,
    PIECE_BYTES,
    PUT,
    Blob,
    Fetch,
    Image,
    Progress,
    megabytes,
    platform_of,
)
from meshswarm.model.node import Availability, Node
from meshswarm.store.lookups.images import KEEPERS, engine_nodes
from meshswarm.store.view import View

ANSWER_S = 60.0

ABSENCE_S = 20.0
"""How long a node may be out of reach. Then it is left to fetch the image when a task needs it."""

RETRY_S = 0.3

SAY_S = 2.0
"""The least time between two lines about a node."""

IN_FLIGHT = 4
PIECES = 4
"""How many calls of an upload await their answers, and how many pieces a call has at most."""

QUICK_S = 0.2
"""If a call takes longer, the link is slow, and calls have a single piece."""

MAX_ASKED = 16
"""How many nodes are asked at once, so that the bulk lane has capacity for the upload."""


class Blobs(Protocol):
    """The blobs on this host."""

    async def read(self, blob: Blob, offset: int, count: int) -> list[bytes]:
        """Return up to `count` pieces of a blob."""


@define
class ChainNode:
    """A node of the chain."""

    id: NodeId
    name: str
    loads: bool
    link: NodeLink | None = None
    absent_since_s: float | None = None
    said: str = ""
    said_s: float = 0.0
    is_done: bool = False
    is_announced: bool = False
    failure: MeshswarmError | None = None

    @property
    def is_open(self) -> bool:
        """Return whether the node's transfer has not ended."""
        return not self.is_done and self.failure is None


class Delivery:
    """The push of one image. Without `local`, a node has the blobs already."""

    def __init__(
        self,
        client: Client,
        view: View,
        chain: Mapping[NodeId, bool],
        name: str,
        local: Blobs | None,
        tell: Tell = ignore,
    ) -> None:
        self._client, self._name, self._local, self._tell = client, name, local, tell
        self.targets = [
            ChainNode(node_id, view.nodes[node_id].name, loads, said_s=time.monotonic())
            for node_id, loads in chain.items()
        ]
        self._part = "a layer" if any(chain.values()) else "it"
        self._asking = asyncio.Semaphore(MAX_ASKED)

    async def begin(self, image: Image) -> None:
        """Tell the nodes of this version of the row, in order: each finds its source at work."""
        for target in self.targets:
            if target.failure is None:
                target.is_done = False
                await self._step(image, target, waits=False)

    async def wait(self, image: Image, enough: int) -> None:
        """Return once `enough` nodes have the image, or all have ended. Raises if none has it."""
        ended = asyncio.Event()

        async def follow(target: ChainNode) -> None:
            while target.is_open:
                await self._step(image, target, waits=True)
            ended.set()

        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(follow(target), name="image push") for target in self.targets
            ]
            while any(target.is_open for target in self.targets) and not self._has(enough):
                await ended.wait()
                ended.clear()
            for task in tasks:
                task.cancel()
        if not self._has(1):
            raise self.error(f"no node took {self._name}")

    def _has(self, enough: int) -> bool:
        done = [target for target in self.targets if target.is_done]
        needs_engine = any(target.loads for target in self.targets)
        return len(done) >= enough and any(target.loads or not needs_engine for target in done)

    def error(self, message: str) -> MeshswarmError:
        """Return an error that lists the failures of the nodes."""
        failures = {target.name: target.failure for target in self.targets if target.failure}
        are_away = all(isinstance(failure, Unavailable) for failure in failures.values())
        return (Unavailable if are_away else Conflict)(
            message,
            details=[f"{name}: {failure.message}" for name, failure in failures.items()],
            hint=next((failure.hint for failure in failures.values() if failure.hint), None),
        )

    async def _step(self, image: Image, target: ChainNode, *, waits: bool) -> None:
        """Ask a node for its progress, and upload the blob that it waits for."""
        present = (
            other for other in self.targets if not other.failure and other.absent_since_s is None
        )
        can_upload = self._local is not None and next(present, target) is target
        fetch = Fetch(
            digest=image.digest,
            version=image.version,
            loads=target.loads,
            can_upload=can_upload,
            waits=waits,
        )
        try:
            async with self._asking:
                link = target.link = target.link or await self._client.reach(target.id)
                reply = await link.call(FETCH, codec.unstructure(fetch), timeout_s=ANSWER_S)
            progress: Progress = codec.structure(reply.body, Progress, lenient=True)
            target.absent_since_s, target.is_done = None, progress.is_done
            if progress.is_done and not target.is_announced:
                target.is_announced = True
                received = megabytes(progress.received_bytes)
                self._tell(info(f"{self._name}: {progress.text}, {received} received"))
            elif progress.wanted and self._local and waits:
                await self._upload(self._local, target, link, progress.wanted, progress.offset)
            elif not target.is_announced:
                self._show(target, progress.text)
        except (Unavailable, NotFound) as error:  # a manager that just started knows no nodes
            target.link, target.absent_since_s = None, target.absent_since_s or time.monotonic()
            if time.monotonic() - target.absent_since_s > ABSENCE_S:
                target.failure = error
            self._show(target, f"{target.name} does not answer")
            await asyncio.sleep(RETRY_S)
        except MeshswarmError as error:
            target.failure = error

    async def _upload(
        self, local: Blobs, target: ChainNode, link: NodeLink, blob: Blob, offset: int
    ) -> None:
        """Send a blob until it ends or the node wants another offset."""
        in_flight, count = asyncio.Semaphore(IN_FLIGHT), 1
        stops: list[MeshswarmError | None] = []

        async def put(at: int, pieces: Sequence[bytes]) -> None:
            nonlocal count
            began_s = time.monotonic()
            try:
                if not (await link.call(PUT, [blob.digest, at], pieces, timeout_s=ANSWER_S)).body:
                    stops.append(None)
            except MeshswarmError as error:
                stops.append(error)
            count = PIECES if time.monotonic() - began_s < QUICK_S else 1
            in_flight.release()

        pieces = await local.read(blob, offset, count)
        async with asyncio.TaskGroup() as group:
            while pieces:
                await in_flight.acquire()
                if stops:
                    break
                group.create_task(put(offset, pieces), name="image upload")
                amount = f"{megabytes(offset)} of {megabytes(blob.size)}"
                self._show(target, f"sending {self._part} to {target.name}: {amount}")
                offset += len(pieces) * PIECE_BYTES
                pieces = await local.read(blob, offset, count)
        if failure := next(filter(None, stops), None):
            raise failure
        if stops:
            await asyncio.sleep(RETRY_S)  # another client may be sending the same blob

    def _show(self, target: ChainNode, text: str) -> None:
        if text != target.said and time.monotonic() - target.said_s >= SAY_S:
            target.said, target.said_s = text, time.monotonic()
            self._tell(info(f"{self._name}: {text}"))


def chain_of(
    view: View, name: str, platform: str, wanted: Collection[NodeId] | None
) -> tuple[dict[NodeId, bool], list[str]]:
    """Return the nodes in order, each with whether its engine gets the image, and warnings.

    Without `wanted`, all nodes of the platform get it, except drained ones.
    """
    up = engine_nodes(view)
    asked = [node for node in up if node.id in (wanted or ())]
    if not wanted:
        asked = [node for node in up if node.availability is not Availability.DRAIN] or up
    if not asked:
        raise Unavailable(f"no node with an engine is up to take {name}", hint="meshswarm node ls")
    fitting = [node for node in asked if _platform(node) == platform]
    if not fitting:
        others = sorted({_platform(node) for node in asked})
        raise Invalid(
            f"{name} is for {platform}, but the nodes are {listed(others)}",
            hint=f"build it with platform {others[0]}",
        )
    warnings = [
        f"{node.name} does not get {name}: {why}" for node in fitting if (why := _why(node))
    ]
    chain = {node.id: True for node in fitting if not _why(node)}
    if not chain:
        raise Conflict(f"no node can take {name}", details=warnings, hint="meshswarm node ls")
    for node in up:
        if len(chain) < KEEPERS and not _why(node):
            chain.setdefault(node.id, False)
    absent = set(wanted or ()) - {node.id for node in fitting}
    warnings += [
        f"{node.name} does not get {name}: it is down, or has no engine for {platform}"
        for node in view.servers()
        if node.id in absent
    ]
    return chain, warnings


def keepers_for(view: View, name: str) -> list[NodeId]:
    """Return the nodes that take the archive of a project's path. Drained ones come last."""
    up = sorted(engine_nodes(view), key=lambda node: node.availability is Availability.DRAIN)
    if able := [node.id for node in up if not _why(node)]:
        return able[:KEEPERS]
    raise Conflict(
        f"no node with an engine can take {name}",
        details=[f"{node.name}: {_why(node)}" for node in up],
        hint="meshswarm node ls",
    )


def _platform(node: Node) -> str:
    return platform_of(f"{node.description.os}/{node.description.arch}")


def _why(node: Node) -> str:
    low = node.description.low_disk
    return low and f"{low} (`meshswarm prune --node {node.name}` frees space)"
