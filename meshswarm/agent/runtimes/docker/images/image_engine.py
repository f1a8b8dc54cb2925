"""Save, load and name images in an engine. The calls block, and raise `RuntimeFailure`."""

import json
from collections.abc import Callable, Iterator
from typing import IO, Any, cast

from attrs import frozen
from docker import errors

from meshswarm.agent.runtimes.docker.engine.connection import EngineConnection
from meshswarm.agent.runtimes.docker.engine.errors import failure_of
from meshswarm.agent.runtimes.docker.images.pull import message_of
from meshswarm.model.task import Reason

SILENCE_S = 1_800.0
"""How long a save or load may be silent. Engines say nothing while they copy an image."""


@frozen(kw_only=True)
class EngineImage:
    """An image as an engine describes it."""

    id: str
    layers: tuple[str, ...]
    platform: str
    size: int
    names: tuple[str, ...] = ()


class ImageEngine(EngineConnection):
    """The images of the engine at `host`; if empty, at DOCKER_HOST or the usual socket."""

    def __init__(self, host: str) -> None:
        super().__init__(host, pool_size=4)
        self._layers: dict[str, tuple[str, ...]] = {}

    def inspect(self, reference: str) -> EngineImage | None:
        """Return the image with this name or id; None if the engine does not have it."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            try:
                found = client.inspect_image(reference)  # type: ignore[no-untyped-call]
            except errors.NotFound:
                return None
        return EngineImage(
            id=found["Id"],
            layers=tuple((found.get("RootFS") or {}).get("Layers") or ()),
            platform=f"{found.get('Os', '')}/{found.get('Architecture', '')}",
            size=found.get("Size") or 0,
            names=tuple(found.get("RepoTags") or ()),
        )

    def names(self) -> list[str]:
        """Return the names of all images."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            return sorted(name for image in client.images() for name in image.get("RepoTags") or ())

    def layers(self) -> dict[str, tuple[str, ...]]:
        """Return the layers of each image, by its id. Only new images are inspected."""
        with self._changes(Reason.RUNTIME_UNAVAILABLE) as client:
            ids = [str(image["Id"]) for image in client.images()]
        known, layers = self._layers, {}
        for image_id in ids:
            if image_id in known:
                layers[image_id] = known[image_id]
            elif (found := self.inspect(image_id)) is not None:
                layers[image_id] = found.layers
        self._layers = layers
        return layers

    def save(self, reference: str, take: Callable[[IO[bytes]], None]) -> None:
        """Let `take` read the archive of an image."""
        with self._changes(Reason.PULL_FAILED) as client:
            url = f"{client.base_url}/v{client.api_version}/images/{reference}/get"
            with client.get(url, stream=True, timeout=SILENCE_S) as response:
                if response.status_code >= 400:
                    raise failure_of(message_of(response.content), Reason.PULL_FAILED)
                take(cast("IO[bytes]", response.raw))

    def load(self, archive: Iterator[bytes]) -> None:
        """Give the engine an archive."""
        with self._changes(Reason.PULL_FAILED) as client:
            url = f"{client.base_url}/v{client.api_version}/images/load?quiet=1"
            headers = {"Content-Type": "application/x-tar"}
            response = client.post(url, data=archive, headers=headers, timeout=SILENCE_S)
        if response.status_code >= 400:
            raise failure_of(message_of(response.content), Reason.PULL_FAILED)
        # The status is 200 even after a failure, which the containerd store reports as progress.
        for line in response.text.splitlines():
            said: dict[str, Any] = json.loads(line) if line.startswith("{") else {"stream": line}
            error = (said.get("errorDetail") or {}).get("message") or said.get("error")
            if error or said.get("stream", "").startswith("Error unpacking"):
                raise failure_of((error or said["stream"]).strip(), Reason.PULL_FAILED)

    def tag(self, image_id: str, name: str) -> None:
        """Give an image a name with a tag."""
        repository, _, tag = name.rpartition(":")
        with self._changes(Reason.PULL_FAILED) as client:
            client.tag(image_id, repository, tag, force=True)

    def untag(self, name: str) -> None:
        """Remove a name, and with its last name the image. Its parent images stay."""
        with self._changes(Reason.PULL_FAILED) as client:
            try:
                client.remove_image(name, noprune=True)
            except errors.NotFound:
                return

    def used_ids(self) -> set[str]:
        """Return the ids of the images that containers have, also ended ones."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            return {str(container["ImageID"]) for container in client.containers(all=True)}
