"""Make a client context from the settings and the key of this host's manager."""

import os
import tomllib
from os.path import isfile
from pathlib import Path

from meshswarm.errors import Denied, MeshswarmError
from meshswarm.model.node import NodeRole
from meshswarm.settings import ManagerRow, Settings, load_settings


def is_node_file(file: Path) -> bool:
    """Return whether the file has the settings of a node."""
    try:
        return isfile(file) and "node" in tomllib.loads(file.read_text(encoding="utf-8"))
    except (OSError, ValueError):  # reading it as a context says what is wrong
        return False


def is_manager(file: Path) -> bool:
    """Return whether the node with these settings is a manager now."""
    try:
        return bool(managers_of(load_settings(file, os.environ)))
    except MeshswarmError:
        return False


def managers_of(settings: Settings) -> tuple[ManagerRow, ...]:
    """Return the managers that the node knows, itself first.

    :raises MeshswarmError: if the node is a worker, or was removed.
    """
    from meshswarm.node.roster_file import RosterFile
    from meshswarm.node.start import start_of

    try:
        stored = RosterFile(settings.node.data_dir).load()
    except PermissionError:  # reading the key fails too, and says what helps
        stored = None
    start = start_of(settings, stored)
    if start.role is not NodeRole.MANAGER:
        raise Denied(
            f"{settings.node.name} is a worker, and only the key of a manager can run commands",
            hint="run the command on a manager, or `meshswarm client add NAME` there",
        )
    return tuple(
        ManagerRow(name=peer.name, address=peer.address, public_key=peer.public_key)
        for peer in sorted(start.managers, key=lambda peer: peer.id != settings.me.id)
        if peer.address
    )
