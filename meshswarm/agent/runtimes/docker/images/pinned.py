"""Find the image with exactly a task's digest: in the engine, on other nodes, or in a registry."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from attrs import evolve

from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.engine.descriptions import content_of
from meshswarm.agent.runtimes.docker.images.shared_pulls import MAX_KNOWN, Images, Report
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.databases import SERIES
from meshswarm.model.given_names import Declared
from meshswarm.model.image import repository_of
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment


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
