"""Find the places of a node's files on this host, and the address at which others reach it."""

import os
import sys
from collections.abc import Iterable
from ipaddress import IPv4Address
from pathlib import Path

from meshswarm.actions.user_folders import state_home
from meshswarm.contexts.files import config_home
from meshswarm.errors import MeshswarmError, NotFound
lazy from meshswarm.agent.host_facts import addresses_towards

SYSTEM_FOLDER = Path("/etc/meshswarm")

ROUTES = Path("/proc/net/route")

PORT = 4747


def runs_nodes() -> bool:
    """Return whether nodes can run on this operating system."""
    return sys.platform == "linux"


def require_linux() -> None:
    """Refuse a command that works with a node of this host, unless the host runs Linux."""
    if not runs_nodes():
        raise MeshswarmError("nodes need Linux: run this command on a Linux host")


def folder() -> Path:
    """Return the folder for the settings and the key of this host's node."""
    return SYSTEM_FOLDER if os.geteuid() == 0 else config_home()


def data_dir() -> str | None:
    """Return the data directory for a node of this user; None for the default of the settings."""
    return None if os.geteuid() == 0 else str(state_home() / "node")


def settings_file(config: Path | None) -> Path:
    """Return the settings file that `node start` uses.

    :raises NotFound: if none was named, and this host has none in the usual place.
    """
    require_linux()
    file = config or folder() / "node.toml"
    if config is None and not file.exists():
        raise NotFound(
            "this host has no node yet",
            where=str(file),
            hint="`meshswarm cluster init` begins a cluster, and `meshswarm node join TOKEN` joins "
            "one; `--config FILE` names another settings file",
        )
    return file


def own_address(towards: Iterable[str] = ()) -> str | None:
    """Return the address from which this host reaches the `towards` (`IP:PORT`), or else its
    default gateway. Return None if there is no route. Nothing is sent."""
    gateway = default_gateway(ROUTES.read_text(encoding="ascii")) if ROUTES.exists() else None
    others = list(towards) or ([f"{gateway}:{PORT}"] if gateway else [])
    return next(iter(addresses_towards(others)), None)


def default_gateway(routes: str) -> str | None:
    """Return the IPv4 address of the default gateway in the text of `/proc/net/route`."""
    for line in routes.splitlines()[1:]:
        match line.split():
            case [_, "00000000", gateway, *_] if gateway != "00000000":
                return str(IPv4Address(bytes.fromhex(gateway)[::-1]))
    return None
