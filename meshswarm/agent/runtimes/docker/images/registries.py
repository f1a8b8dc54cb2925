"""Answer questions about registries, and fetch the cluster's login for a pull.

*Invariant:* A login stays in memory, and only for one pull, fetch or question.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any
from urllib.parse import quote

import requests
from attrs import evolve
from docker import APIClient, errors
from docker.utils import version_lt

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.cli_settings import Login, auth_config, logins_for
from meshswarm.agent.runtimes.docker.engine.connection import EngineConnection
from meshswarm.agent.runtimes.docker.engine.descriptions import instant_ms
from meshswarm.agent.runtimes.docker.engine.errors import registry_refusal
from meshswarm.agent.runtimes.docker.images.image_engine import message_of, with_retries
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.registry import (
    ASK_S,
    CHECK,
    CHECK_S,
    COPIES,
    DIGEST,
    LOGIN,
    MAX_QUESTIONS,
    AnswerKind,
    Credentials,
    EngineCopy,
    RegistryAnswer,
    host_of,
    is_tag,
    registry_of,
    repository_of,
)
from meshswarm.model.task import Reason

FETCH_TIMEOUT_S = 5.0


class Registries:
    """A part of the Docker runtime, for the engine at `host`."""

    def __init__(self, host: str) -> None:
        self._engine = RegistryCalls(host, MAX_QUESTIONS + 2)
        self._questions = Calls("docker-registry", MAX_QUESTIONS)
        self._looks = Calls("docker-copies", 2)
        self._manager: Callable[[], Link] | None = None
        self._lent: list[tuple[str, Login]] = []

    def serve(self, endpoint: Endpoint, manager: Callable[[], Link]) -> None:
        """Answer calls on this endpoint. `manager` returns the link to the node's manager."""
        self._manager = manager
        serve_call(endpoint, COPIES, self._copies)
        serve_call(endpoint, DIGEST, self._digest)
        serve_call(endpoint, CHECK, self._check)

    def close(self) -> None:
        """Close the connections to the engine."""
        self._engine.close()

    @contextmanager
    def lent(self, image: str, payloads: tuple[bytes, ...]) -> Iterator[None]:
        """Within the block, use the login that a manager has sent along, if it has sent one."""
        host = registry_of(image)
        entries = [(host, _login_in(payloads, host))] if payloads else []
        self._lent += entries
        try:
            yield
        finally:
            for entry in entries:
                self._lent.remove(entry)

    async def login_for(self, image: str) -> Login:
        """Return the cluster's present login for the image's registry; empty if it has none."""
        host = registry_of(image)
        if lent := [login for known, login in self._lent if known == host]:
            return lent[-1]
        if self._manager is None:
            return Login()
        try:
            reply = await self._manager().call(Lane.DATA, LOGIN, host, timeout_s=FETCH_TIMEOUT_S)
            return _login_in(reply.payloads, host)
        except MeshswarmError as error:
            return Login(problem=f"the cluster could not be asked for a login: {error.message}")

    async def _copies(self, request: Request) -> Reply:
        images = [_tag(name) for name in codec.decode(b"".join(request.payloads), list[str])]
        return Reply(None, (codec.encode(await self._looks.run(self._engine.copies, images)),))

    async def _digest(self, request: Request) -> Reply:
        image = _tag(request.body)
        login = _login_in(request.payloads, registry_of(image))
        answer = await self._questions.run(self._engine.digest, image, login)
        return Reply(codec.unstructure(answer))

    async def _check(self, request: Request) -> Reply:
        host, credentials = host_of(str(request.body)), _credentials(request.payloads)
        answer = await self._questions.run(self._engine.check, host, credentials)
        return Reply(codec.unstructure(answer))


def _tag(image: object) -> str:
    if not isinstance(image, str) or not is_tag(image):
        raise Invalid(f"{image!r:.100} is not the name of an image")
    return image


def _login_in(payloads: tuple[bytes, ...], host: str) -> Login:
    return Login.of(host, _credentials(payloads)) if payloads else Login()


def _credentials(payloads: tuple[bytes, ...]) -> Credentials:
    try:
        return codec.decode(b"".join(payloads), Credentials, lenient=True)
    except codec.Undecodable:  # its message may quote the content
        raise Invalid("the login is damaged: repeat `meshswarm registry login`") from None


# --- the calls to registries ----------------------------------------------------------------------
# The calls go through the engine, which knows the registries' certificates and the host's proxy.
# They block, so they belong in threads.

IDENTITY_SINCE = "1.53"
"""The first API version in which a containerd store tells where an image came from."""


class RegistryCalls(EngineConnection):
    """The calls raise `RuntimeFailure` if the engine itself does not answer."""

    def copies(self, images: Sequence[str]) -> dict[str, EngineCopy]:
        """Return the images that the engine has under these names."""
        found = {}
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            for image in images:
                try:
                    described = client.inspect_image(image)  # type: ignore[no-untyped-call]
                except errors.APIError as error:
                    if not error.is_client_error():
                        raise
                else:
                    copy = copy_of(image, described, client.api_version)
                    found[image] = evolve(copy, id=described["Id"])
            is_any_local = not all(copy.is_pulled for copy in found.values())
            running = client.containers() if is_any_local else []
        for image, copy in found.items():
            if not copy.is_pulled:
                ids = tuple(
                    container["Id"][:12]
                    for container in running
                    if container.get("ImageID") == copy.id
                )
                found[image] = evolve(copy, containers=ids)
        return found

    def digest(self, image: str, of_cluster: Login) -> RegistryAnswer:
        """Return the digest of a tag: that of the index, if the image has several platforms."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            refusals = []
            for login in logins_for(repository_of(image), of_cluster):
                answer = with_retries(partial(_digest, client, image, login), lambda x: x.message)
                if answer.verdict is not AnswerKind.DENIED:
                    return answer
                refusals.append(answer)
            return refusals[0]  # the last attempt may have had no login

    def check(self, host: str, credentials: Credentials) -> RegistryAnswer:
        """Return whether the registry accepts the login. The engine does not keep it."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            url = f"{client.base_url}/v{client.api_version}/auth"
            try:
                response = client.post(url, json=auth_config(host, credentials), timeout=CHECK_S)
            except requests.Timeout:
                return RegistryAnswer(AnswerKind.NO_ANSWER, f"no answer within {CHECK_S:g} s")
        if response.ok:
            return RegistryAnswer(AnswerKind.ACCEPTED)
        return registry_refusal(Login.of(host, credentials).hidden_in(message_of(response.content)))


def _digest(client: APIClient, image: str, login: Login) -> RegistryAnswer:
    url = f"{client.base_url}/v{client.api_version}/distribution/{quote(image, safe='/:')}/json"
    try:
        response = client.get(url, headers=login.headers, timeout=ASK_S)
    except requests.Timeout:
        return RegistryAnswer(AnswerKind.NO_ANSWER, f"no answer within {ASK_S:g} s")
    if response.ok:
        return RegistryAnswer(AnswerKind.ACCEPTED, digest=response.json()["Descriptor"]["digest"])
    return registry_refusal(login.hidden_in(message_of(response.content)))


def copy_of(image: str, described: Mapping[str, Any], api_version: str) -> EngineCopy:
    """Return what the engine's description of an image says about its origin."""
    digests = tuple(
        name.partition("@")[2]
        for name in described.get("RepoDigests") or ()
        if repository_of(name) == repository_of(image)
    )
    is_pulled = bool(digests)
    if described.get("Id") in digests:  # a containerd store
        is_pulled = bool((described.get("Identity") or {}).get("Pull"))
        if not is_pulled and not version_lt(api_version, IDENTITY_SINCE):
            digests = ()
    created_ms = instant_ms(str(described.get("Created"))) or 0
    return EngineCopy(digests=digests, is_pulled=is_pulled, created_ms=created_ms)
