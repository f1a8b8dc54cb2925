"""Ask registries through the engine, which knows their certificates and the host's proxy.

The calls block, so they belong in threads.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import quote

import requests
from attrs import evolve
from docker import APIClient, errors
from docker.utils import version_lt

from meshswarm.agent.runtimes.docker.engine.cli_settings import Login, auth_config, logins_for
from meshswarm.agent.runtimes.docker.engine.connection import EngineConnection
from meshswarm.agent.runtimes.docker.engine.descriptions import instant_ms
from meshswarm.agent.runtimes.docker.engine.errors import registry_refusal
from meshswarm.agent.runtimes.docker.images.pull import message_of, with_retries
from meshswarm.model.registry import (
    ASK_S,
    CHECK_S,
    AnswerKind,
    Credentials,
    EngineCopy,
    RegistryAnswer,
    repository_of,
)
from meshswarm.model.task import Reason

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
