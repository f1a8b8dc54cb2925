"""Pull the images of this node's containers, once for all tasks that wait for the same one."""

import asyncio
import logging
import threading
import time
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from attrs import evolve

from meshswarm.agent.disk_space import DiskLow
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine import descriptions
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.engine.descriptions import content_of, image_for, instant_ms
from meshswarm.agent.runtimes.docker.images.registries import Registries
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.databases import SERIES
from meshswarm.model.given_names import Declared
from meshswarm.model.image import repository_of
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from meshswarm.model.volume import MountKind
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

Report = Callable[[str], None]
"""Takes the image that is being fetched, perhaps with its progress; "" once that is over."""

KNOWN_S = 60.0
"""How long an image's declared volumes are cached."""

MAX_KNOWN = 1_000
"""How many images' volumes and last pulls are cached; beyond that both caches are cleared."""

ALWAYS = "always"

_DAY_S = 24 * 3_600.0
_MAX_AGE_S = {ALWAYS: 0.0, "daily": _DAY_S, "weekly": 7 * _DAY_S}


class Images:
    """Manages images. `change` runs calls to the engine, `pulls` runs those that may take
    minutes."""

    def __init__(self, engine: Engine, change: Callable[..., Awaitable[Any]], pulls: Calls) -> None:
        self._engine, self._change, self._pulls = engine, change, pulls
        self.require_space: Callable[[str], Awaitable[None]] | None = None
        self.sync: Callable[[], Awaitable[None]] | None = None
        self.registries = Registries(engine.host)
        self._pulled_now: set[str] = set()
        self._pulling: weakref.WeakValueDictionary[str, asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )
        self._volumes: dict[str, tuple[float, tuple[str, ...]]] = {}
        self._pulls_begun: dict[str, float] = {}
        """When the last successful pull of each image began, as Unix time."""

    async def volumes(self, image: str) -> tuple[str, ...]:
        """Return the paths for which the image declares volumes; raise IMAGE_NOT_FOUND if it is
        missing."""
        asked_s, paths = self._volumes.get(image, (0.0, ()))
        if time.monotonic() - asked_s < KNOWN_S and image in self._volumes:
            return paths
        found = await self._change(self._engine.image, image)
        if found is None:
            raise RuntimeFailure(Reason.IMAGE_NOT_FOUND, f"there is no image {image}")
        if len(self._volumes) >= MAX_KNOWN:
            self._volumes.clear()
        paths = tuple(sorted((found.get("Config") or {}).get("Volumes") or ()))
        self._volumes[image] = (time.monotonic(), paths)
        return paths

    async def refresh(self, spec: TaskSpec, report: Report) -> str:
        """Pull an image that is present if its pull policy says so.

        If the registry does not answer, return a warning, and the present image is used. With the
        policy `always` that is a failure instead, unless the node only lacks the disk space.
        """
        asked_s = time.time_ns() / 1e9
        oldest_s = max_age_s(spec.pull_policy)
        if oldest_s is None:
            return ""
        found = await self._change(self._engine.image, str(spec.image))
        if found is None:
            return ""
        if tagged_s(found) > asked_s - oldest_s:
            return ""
        try:
            await self._pull(spec, report, newer_than_s=asked_s - oldest_s)
        except RuntimeFailure as failure:
            if spec.pull_policy == ALWAYS and failure.reason is not Reason.DISK_FULL:
                raise
            log.warning("image=%s stays the older one: %s", spec.image, failure.message)
            return f"it runs with an older image: {failure.message}"
        return ""

    async def get(self, spec: TaskSpec, report: Report) -> None:
        """Pull a missing image, unless its pull policy forbids that."""
        if (refusal := refusal_of(spec)) is not None:
            raise refusal
        await self._pull(spec, report, newer_than_s=None)

    async def get_mounted(self, spec: TaskSpec, report: Report) -> None:
        """Pull the missing images that the task mounts. The engine does not do that itself."""
        for mount in spec.mounts:
            if mount.kind is MountKind.IMAGE:
                mounted = evolve(spec, image=mount.source, platform=None)
                await self._pull(mounted, report, newer_than_s=None)

    async def _pull(self, spec: TaskSpec, report: Report, newer_than_s: float | None) -> None:
        """Pull an image that is missing, or whose last pull began before `newer_than_s`.

        Tasks that want the same image wait for each other.
        """
        image, platform = str(spec.image), spec.platform
        self._volumes.pop(image, None)
        lock = self._pulling.setdefault(image, asyncio.Lock())
        if image in self._pulled_now:
            report(image)
        given_up = threading.Event()
        try:
            async with lock:
                is_here = await self._change(self._engine.has_image, image, platform)
                begun_s = self._pulls_begun.get(image, 0.0)
                if is_here and (newer_than_s is None or begun_s >= newer_than_s):
                    return
                await self._check_space(image)
                began_s = time.time_ns() / 1e9
                report(image)
                self._pulled_now.add(image)
                log.info("docker pulls image=%s", image)
                login = await self.registries.login_for(image)
                await self._pulls.run(
                    self._engine.pull, image, platform, given_up.is_set, is_here, login
                )
                if not await self._change(self._engine.has_image, image, platform):
                    what = descriptions.image_for(image, platform)
                    message = f"the registry sent {image}, but the engine does not have {what}"
                    raise RuntimeFailure(Reason.PULL_FAILED, message)
                if self.sync is not None:
                    await self.sync()
                self._note_pull(image, began_s)
        finally:
            given_up.set()
            self._pulled_now.discard(image)
            report("")

    async def _check_space(self, image: str) -> None:
        try:
            if self.require_space is not None:
                await self.require_space(f"the image {image}")
        except DiskLow as error:
            message = f"{error.message}; `{error.hint}` frees space"
            raise RuntimeFailure(Reason.DISK_FULL, message) from error

    def _note_pull(self, image: str, began_s: float) -> None:
        if len(self._pulls_begun) >= MAX_KNOWN:
            self._pulls_begun.clear()
        self._pulls_begun[image] = began_s


def max_age_s(policy: str) -> float | None:
    """Return how old the last pull may be, in seconds; None if only a missing image is pulled."""
    if policy.startswith("every_"):
        return float(policy.removeprefix("every_").removesuffix("s"))
    return _MAX_AGE_S.get(policy)


def tagged_s(image: dict[str, object]) -> float:
    """Return when an inspected image got its name on this node, as Unix time; 0 if unknown."""
    metadata = image.get("Metadata")
    text = metadata.get("LastTagTime") if isinstance(metadata, dict) else None
    return (instant_ms(str(text)) or 0) / 1_000


def refusal_of(spec: TaskSpec) -> RuntimeFailure | None:
    """Return why a missing image must not be pulled; None if it may be."""
    image = image_for(str(spec.image), spec.platform)
    if spec.pull_policy == "never":
        why = "its `pull_policy` is never: run `docker pull` or `docker load` on the node"
    elif spec.pull_policy == "build":
        why = "the Compose file only builds it: run `meshswarm up -d --build`"
    else:
        return None
    return RuntimeFailure(Reason.IMAGE_NOT_FOUND, f"image {image} is not on this node, and {why}")


# --- finding an image by its digest: in the engine, on other nodes, or in a registry --------------


class Supply(Protocol):
    """Gets images from other nodes. Both methods tell `report` their progress, and return the
    image's reference and id in this engine, or None if no node has the image."""

    async def pushed(self, spec: TaskSpec, report: Callable[[str], None]) -> tuple[str, str] | None:
        """Get an image that was pushed to the cluster."""

    async def copied(self, spec: TaskSpec, report: Callable[[str], None]) -> tuple[str, str] | None:
        """Get a copy of a registry's image."""


def with_image(assignment: Assignment, reference: str) -> Assignment:
    """Return the assignment with another name for its image."""
    return evolve(assignment, spec=evolve(assignment.spec, image=reference))


class PinnedImages:
    """Gets images by digest. Without a `supply`, they come only from registries."""

    def __init__(
        self, engine: Engine, change: Callable[..., Awaitable[Any]], images: Images
    ) -> None:
        self.supply: Supply | None = None
        self.before_pull: Callable[[str], Awaitable[None]] | None = None
        self._engine, self._change, self._images = engine, change, images
        self._known: dict[tuple[str | None, ...], tuple[str, str]] = {}

    async def get(
        self, spec: TaskSpec, report: Report, *, from_nodes: bool = True
    ) -> tuple[str, str]:
        """Return a name that means the task's image in the engine, and the image's id.

        Without `from_nodes`, no other node is asked for the image.
        """
        key = (spec.image, spec.image_digest, spec.platform)
        known = self._known.get(key)
        if known is None or await self._id_of(known[0]) != known[1]:
            try:
                known = await self._get(spec, report, self.supply if from_nodes else None)
            finally:
                report("")
            if len(self._known) >= MAX_KNOWN:
                self._known.clear()
            self._known[key] = known
        return known

    async def _get(self, spec: TaskSpec, report: Report, supply: Supply | None) -> tuple[str, str]:
        name = str(spec.image)
        pulled = f"{repository_of(name)}@{spec.image_digest}"
        if not await self._change(self._engine.has_image, pulled, spec.platform):
            if supply and (found := await supply.pushed(spec, report)):
                return found
            if self.before_pull is not None:
                await self.before_pull(pulled)
            try:
                await self._images.get(evolve(spec, image=pulled), report)
            except RuntimeFailure as failure:
                return await self._copied(spec, report, supply, failure)
        image_id = await self._id_of(pulled)
        if await self._id_of(name) == image_id:
            return name, image_id
        # Engines go by the digest of such a name, and `docker ps` shows its tag.
        return f"{name.partition('@')[0]}@{spec.image_digest}", image_id

    async def _copied(
        self, spec: TaskSpec, report: Report, supply: Supply | None, failure: RuntimeFailure
    ) -> tuple[str, str]:
        """Get an image from another node after its pull has failed."""
        if not supply or failure.reason not in (Reason.PULL_FAILED, Reason.IMAGE_NOT_FOUND):
            raise failure
        try:
            found = await supply.copied(spec, report)
        except RuntimeFailure as other:
            message = f"{failure.message}; no other node sends it either: {other.message}"
            raise RuntimeFailure(failure.reason, message) from other
        if found is None:
            raise failure
        return found

    async def obtain(self, spec: TaskSpec, report: Report, *, from_nodes: bool = True) -> str:
        """Get the image by its digest, or else by its pull policy. Return a reference to it."""
        if spec.image_digest:
            return (await self.get(spec, report, from_nodes=from_nodes))[1]
        await self._images.refresh(spec, report)
        if not await self._change(self._engine.has_image, str(spec.image), spec.platform):
            await self._images.get(spec, report)
        return str(spec.image)

    async def content(self, reference: str, platform: str | None) -> str:
        """Return the hash of the layers and settings of an image that the engine has."""
        return content_of(await self._change(self._engine.image, reference) or {}, platform)

    async def declared(self, spec: TaskSpec) -> Declared | None:
        """Return the volumes of the task's image, without pulling; None if the engine lacks it."""
        name, digest = str(spec.image), spec.image_digest
        known = self._known.get((spec.image, digest, spec.platform))
        pinned = known[1] if known else f"{repository_of(name)}@{digest}"
        if (found := await self._change(self._engine.image, pinned if digest else name)) is None:
            return None
        config = found.get("Config") or {}
        variables = dict(variable.partition("=")[::2] for variable in config.get("Env") or ())
        paths = tuple(sorted(config.get("Volumes") or ()))
        versions = {x.variable: variables[x.variable] for x in SERIES if x.variable in variables}
        return Declared(paths=paths, pgdata=variables.get("PGDATA", ""), versions=versions)

    async def check(self, container: str, name: str, image_id: str) -> None:
        """Remove a new container, and fail, if its image's name was moved just before."""
        found = await self._change(self._engine.inspect, container)
        if found is not None and found["Image"] != image_id:
            await self._change(self._engine.remove, container)
            message = f"the name {name} went to another image while the container was created"
            raise RuntimeFailure(Reason.CREATE_FAILED, message)

    async def _id_of(self, reference: str) -> str:
        found = await self._change(self._engine.image, reference)
        return str(found["Id"]) if found else ""
