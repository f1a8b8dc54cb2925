"""Take the login in `X-Registry-Auth` as the cluster's login for the image's registry."""

import base64
import json

from starlette.requests import HTTPConnection

from meshswarm.actions.registries.logins import check_login, store_login
from meshswarm.api.access import caller_of
from meshswarm.api.docker.bodies import conformed
from meshswarm.api.docker.endpoint import client_for
from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.model.registry import ASK_S, Credentials, registries_of, registry_of
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.view import View

_SHAPE = dict.fromkeys(("username", "password", "auth", "identitytoken", "registrytoken"), str)


def credentials_of(request: HTTPConnection) -> Credentials | None:
    """Return the login in the request; None if it has none. Raises `Invalid`."""
    text = request.headers.get("x-registry-auth", "")
    try:
        given, _ = conformed(json.loads(_decoded(text) or "{}") or {}, _SHAPE)
        user, _, password = _decoded(given.get("auth", "")).partition(":")
    except (ValueError, RecursionError, Invalid):
        raise Invalid("invalid X-Registry-Auth header: it must be JSON in base64") from None
    credentials = Credentials(
        username=given.get("username", user),
        password=given.get("password", password),
        identity_token=given.get("identitytoken", ""),
    )
    if credentials.password or credentials.identity_token:
        return credentials
    if "registrytoken" in given:
        raise Invalid("X-Registry-Auth needs a password or an identity token, not a registrytoken")
    return None


def _decoded(text: str) -> str:
    return base64.urlsafe_b64decode(text + "==").decode()


async def take_login(request: HTTPConnection, view: View, command: PostService) -> list[str]:
    """Store the request's login, and return warnings.

    All services share one login for a registry, so one that the registry refuses replaces none.
    """
    credentials, task = credentials_of(request), command.spec.task
    host = registry_of(task.image or "")
    if credentials is None or host not in registries_of(task, view.images):
        return []
    if caller_of(request).access.stacks:
        return [f"the login for {host} is not stored: this client may only change its stacks"]
    client = client_for(request)
    if host in view.registry_logins:
        try:
            await check_login(client, host, credentials, ASK_S)
        except (Denied, Unavailable) as error:
            return [f"the cluster keeps its login for {host}: {error.message}"]
    await store_login(client, host, credentials)
    return []
