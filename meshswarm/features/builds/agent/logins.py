"""Find this host's registry logins for the images that a build pulls."""

import base64
import json
from collections.abc import Callable, Iterable, Mapping

from docker import auth, errors

from meshswarm.agent.runtimes.docker.engine.cli_settings import login_for
from meshswarm.errors import Invalid

Logins = Mapping[str, Mapping[str, str]]
"""Logins as the engine's API takes them, by registry."""


def registry_of(image: str) -> str:
    """Return the name by which the engine looks up the login for an image."""
    try:
        registry: str = auth.resolve_repository_name(image)[0]
    except errors.InvalidRepository as error:
        raise Invalid(f"`{image:.200}` is not a valid name of an image") from error
    return auth.INDEX_URL if registry == auth.INDEX_NAME else registry


def logins_for(images: Iterable[str], warn: Callable[[str], None]) -> Logins:
    """Return the logins for the registries of these images, and no others."""
    found = {}
    for registry, image in {registry_of(image): image for image in images}.items():
        login = login_for(image)
        if login.problem:
            warn(f"warning: {registry}: {login.problem}")
        if login.header:
            fields = json.loads(base64.urlsafe_b64decode(login.header))
            found[registry] = {key: value for key, value in fields.items() if value}
    return found


def all_logins(warn: Callable[[str], None]) -> Logins:
    """Return all logins, for a Dockerfile that only the engine reads."""
    config = auth.load_config()
    hosts = [auth.convert_to_hostname(key) for key in (*config.auths, *config.cred_helpers)]
    return logins_for((f"{host}/any" for host in hosts), warn)
