"""Find the address of an engine, for modules that must not load Docker's SDK."""

import os
from collections.abc import Mapping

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
