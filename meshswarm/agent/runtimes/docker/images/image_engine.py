"""Pull, save, load and name images in an engine. Its calls block, and raise `RuntimeFailure`."""

import json
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import IO, Any, cast

import requests
from attrs import frozen
from docker import APIClient, errors
from docker.utils import parse_repository_tag

from meshswarm.agent.runtimes.docker.engine.cli_settings import Login, logins_for
from meshswarm.agent.runtimes.docker.engine.connection import EngineConnection
from meshswarm.agent.runtimes.docker.engine.descriptions import image_for
from meshswarm.agent.runtimes.docker.engine.errors import failure_of, is_denial, pull_failure
from meshswarm.model.registry import retry_after_s
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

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


# --- pulling, with the cluster's or this host's login ---------------------------------------------

STALL_S = 120.0
"""How long a pull may be silent before it is given up."""

PAUSES_S = (0.1, 0.5, 1.0)
"""The least pauses before the further attempts at a registry that throttles requests briefly."""


def with_retries[Result](
    attempt: Callable[[], Result], error_of: Callable[[Result], str]
) -> Result:
    """Return the result of a request, which is repeated if the registry asks for a short pause."""
    for least_s in PAUSES_S:
        result = attempt()
        if (pause_s := retry_after_s(error_of(result))) > max(PAUSES_S):
            return result
        time.sleep(max(pause_s, least_s))
    return attempt()


def pull(
    client: APIClient,
    image: str,
    platform: str | None,
    given_up: Callable[[], bool],
    *,
    is_here: bool = False,
    of_cluster: Login | None = None,
) -> None:
    """Pull an image; stop if `given_up` returns True meanwhile. Raises `RuntimeFailure`.

    Public images need no login, so a login that cannot be read matters only if the pull fails. With
    `is_here` the engine has an older image of that name.
    """
    name, _, digest = image.partition("@")
    repository, tag = parse_repository_tag(name)
    query = {"fromImage": repository, "tag": digest or tag or "latest"}
    query |= {"platform": platform} if platform is not None else {}
    image = image_for(image, platform)
    errors: list[str] = []
    for login in logins_for(repository, of_cluster or Login()):
        if login.problem:
            log.warning("docker pulls image=%s without a login: %s", image, login.problem)
        error = with_retries(partial(_attempt, client, query, login, given_up), str)
        if error is None:
            return
        errors.append(login.hidden_in(error))
        if not is_denial(error):
            break
    told = errors[0] if is_denial(errors[-1]) else errors[-1]  # the last attempt may have no login
    raise pull_failure(image, told, login.problem, is_here=is_here)


def _attempt(
    client: APIClient, query: Mapping[str, str], login: Login, given_up: Callable[[], bool]
) -> str | None:
    """Pull with one login, and return the error; None if there was none."""
    response = client.post(
        f"{client.base_url}/v{client.api_version}/images/create",
        params=query,
        headers=login.headers,
        stream=True,
        timeout=STALL_S,
    )
    try:
        if response.status_code >= 400:
            return message_of(response.content)
        for line in response.iter_lines():
            if given_up():
                break
            if message := _error_in(json.loads(line)):
                return message
    except (requests.ReadTimeout, requests.ConnectionError) as error:
        if "timed out" not in str(error).lower():
            raise
        return f"its registry sent nothing for {STALL_S:g} s"
    finally:
        response.close()
    return None


def _error_in(said: Mapping[str, Any]) -> str:
    """Return the error in a line of the pull's output. Older engines use the field `error`."""
    detail = said.get("errorDetail") or {}
    return str(detail.get("message") or said.get("error") or "")


def message_of(content: bytes) -> str:
    """Return the message in the body of the engine's error response."""
    try:
        return str(json.loads(content)["message"])
    except ValueError, KeyError, TypeError:
        return content.decode(errors="replace")[:1000]
