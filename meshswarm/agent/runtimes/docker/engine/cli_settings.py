"""Read Docker's settings on this host: registry logins, proxies and the engine's address.

The file (`~/.docker/config.json`, or in DOCKER_CONFIG) is read each time: logins change while an
agent runs, some every 12 hours.

Docker's SDK is imported lazily, because many commands need only the address.
"""

import base64
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from typing import Any

from attrs import evolve, field, frozen
lazy from docker import auth, errors
lazy from docker.utils.config import load_general_config

from meshswarm.errors import Invalid
from meshswarm.model.registry import HUB, Credentials

_PROXIES = {
    "httpProxy": "HTTP_PROXY",
    "httpsProxy": "HTTPS_PROXY",
    "ftpProxy": "FTP_PROXY",
    "noProxy": "NO_PROXY",
    "allProxy": "ALL_PROXY",
}
"""The file's keys, and the variables that Compose derives from them."""

_DAMAGED = (ValueError, TypeError, AttributeError)
"""The errors that the SDK lets through when the file is damaged."""


@frozen
class Login:
    """How to log in to a registry."""

    header: bytes = field(default=b"", repr=False)
    """The value of the login header; empty if there is no login, as for public images."""
    problem: str = ""
    """Why the login could not be read; empty if nothing went wrong."""
    secrets: tuple[str, ...] = field(default=(), repr=False)

    @staticmethod
    def of(host: str, credentials: Credentials) -> Login:
        """Return the login with these credentials."""
        basic = base64.b64encode(f"{credentials.username}:{credentials.password}".encode())
        secrets = (basic.decode(), credentials.password, credentials.identity_token)
        return Login(auth.encode_header(auth_config(host, credentials)), secrets=secrets)

    @property
    def headers(self) -> dict[str, bytes]:
        """Return the headers that give the login to the engine."""
        return {"X-Registry-Auth": self.header} if self.header else {}

    def hidden_in(self, message: str) -> str:
        """Return a registry's message without the password, in case it repeats the request."""
        for secret in filter(None, self.secrets):
            message = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", message)
        return message


def auth_config(host: str, credentials: Credentials) -> dict[str, str]:
    """Return a login as the engine's API takes it."""
    return {
        "serveraddress": auth.INDEX_URL if host == HUB else host,
        "username": credentials.username,
        "password": credentials.password,
        "identitytoken": credentials.identity_token,
    }


def logins_for(repository: str, of_cluster: Login) -> Iterator[Login]:
    """Yield the logins to try: the cluster's, then the host's or none.

    So an expired login of the cluster stops no pull that works without it.
    """
    if of_cluster.header:
        yield of_cluster
    of_host = login_for(repository)
    yield evolve(of_host, problem=of_host.problem or of_cluster.problem)


def credentials_for(host: str) -> Credentials | None:
    """Return what `docker login` has stored for a registry, in its file or a credential helper.

    :raises Invalid: if the file or the helper fails.
    """
    try:
        config = auth.load_config()
        if helper := _missing_helper(config, host):
            raise errors.DockerException(f"{helper} is not installed")
        found = config.resolve_authconfig(host)
    except (errors.DockerException, *_DAMAGED) as error:
        # Other errors may quote the file.
        why = error if isinstance(error, errors.DockerException) else "its file is damaged"
        message = f"cannot read this host's login for {host}: {why}"
        raise Invalid(message, hint=f"docker login {host}") from None
    values = {key.lower(): str(text) for key, text in (found or {}).items() if text}
    credentials = Credentials(
        username=values.get("username", ""),
        password=values.get("password", ""),
        identity_token=values.get("identitytoken", ""),
    )
    return credentials if credentials.password or credentials.identity_token else None


def has_login(host: str) -> bool:
    """Return whether the file names the registry. No helper runs, since it may ask the user."""
    try:
        config = auth.load_config()
    except (errors.DockerException, *_DAMAGED):
        return False
    return host in map(auth.resolve_index_name, (*config.auths, *config.cred_helpers))


def login_for(repository: str) -> Login:
    """Return the host's login for an image's registry."""
    registry, _ = auth.resolve_repository_name(repository)
    try:
        return _login_for(registry)
    except (errors.DockerException, *_DAMAGED) as error:
        return Login(problem=f"its login could not be read: {error.__cause__ or error}")


def _login_for(registry: str) -> Login:
    config, problem = auth.load_config(), ""
    if helper := _missing_helper(config, registry):
        problem = f"its login could not be read: {helper} is not installed on the node"
        config = auth.AuthConfig({"auths": config.auths})
    found = config.resolve_authconfig(registry)
    return Login(header=auth.encode_header(found) if found else b"", problem=problem)


def _missing_helper(config: auth.AuthConfig, registry: str) -> str:
    """Return the registry's credential helper if it is not installed, or else an empty string."""
    store = config.get_credential_store(registry)
    helper = f"docker-credential-{store}"
    return helper if store and shutil.which(helper) is None else ""


def proxies_for(host: str) -> dict[str, str]:
    """Return the proxy variables that Compose would give containers of the engine at `host`."""
    config: Any = load_general_config()
    proxies = config.get("proxies") if isinstance(config, Mapping) else None
    if not isinstance(proxies, Mapping):
        return {}
    chosen: Any = proxies.get(host or os.environ.get("DOCKER_HOST", "")) or proxies.get("default")
    if not isinstance(chosen, Mapping):
        return {}
    named = {_PROXIES[key]: str(text) for key, text in chosen.items() if key in _PROXIES and text}
    return named | {name.lower(): text for name, text in named.items()}


# --- the engine's address -------------------------------------------------------------------------

USUAL_SOCKET = "unix:///var/run/docker.sock"

ROOTLESS_UNIT = ".config/systemd/user/docker.service"
"""The file that the setup of rootless Docker leaves in the user's home."""


def default_address(environment: Mapping[str, str] = os.environ) -> str:
    """Return DOCKER_HOST, or else the usual socket, or else that of the user's rootless engine.

    Docker's contexts do not count: a node must keep its engine when its user switches to another.
    """
    if named := environment.get("DOCKER_HOST"):
        return named
    if os.geteuid() == 0 or os.access(USUAL_SOCKET.removeprefix("unix://"), os.W_OK):
        return USUAL_SOCKET
    own = rootless_socket(environment)
    unit = os.path.join(environment.get("HOME", "/"), ROOTLESS_UNIT)
    is_rootless = os.path.exists(own.removeprefix("unix://")) or os.path.exists(unit)
    return own if is_rootless else USUAL_SOCKET


def rootless_socket(environment: Mapping[str, str]) -> str:
    """Return the address at which a rootless engine of this user listens."""
    folder = environment.get("XDG_RUNTIME_DIR") or f"/run/user/{os.geteuid()}"
    return f"unix://{folder}/docker.sock"


def is_snap(root_dir: str) -> bool:
    """Return whether an engine with this `DockerRootDir` is that of Ubuntu's snap."""
    return root_dir.startswith("/var/snap/")
