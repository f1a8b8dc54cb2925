"""Pull an image with the cluster's or this host's login for its registry."""

import json
import logging
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import requests
from docker import APIClient
from docker.utils import parse_repository_tag

from meshswarm.agent.runtimes.docker.engine.cli_settings import Login, logins_for
from meshswarm.agent.runtimes.docker.engine.descriptions import image_for
from meshswarm.agent.runtimes.docker.engine.errors import is_denial, pull_failure
from meshswarm.model.registry import retry_after_s

log = logging.getLogger(__name__)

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
