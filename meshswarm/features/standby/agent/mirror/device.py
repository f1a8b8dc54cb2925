"""Find out what the `volume_pool_device` holds. Only a blank device is ever formatted.

All calls block, and raise `OSError`.
"""

import os
import shutil
import subprocess
from pathlib import Path

from meshswarm.features.standby.mirror.interface import MIB

_NOTHING_FOUND = 2
"""The exit code of `blkid` for a device without a signature."""


def label_of(kind: str, node_id: str) -> str:
    """Return the label of a node's file system. Those of XFS have at most 12 characters."""
    return f"meshswarm-{node_id}" if kind == "btrfs" else f"ms-{node_id}"[:12]


def file_system_on(device: str, node_id: str) -> str:
    """Return "xfs" or "btrfs" if the device has this node's pool, or "" if it is blank.

    Releases up to 0.6 have created btrfs. Anything else on the device raises `OSError`.
    """
    if not Path(device).is_block_device():
        raise OSError(f"the volume_pool_device {device} is not a block device")
    if not (blkid := shutil.which("blkid", path=f"/usr/sbin:/sbin:{os.defpath}")):
        raise FileNotFoundError("the program blkid is missing: install util-linux")
    probe = [blkid, "--probe", "-o", "export", "-sTYPE", "-sLABEL", "-sPTTYPE", device]
    done = subprocess.run(probe, capture_output=True, text=True, errors="replace", check=False)
    for kind in ("xfs", "btrfs"):
        if {f"TYPE={kind}", f"LABEL={label_of(kind, node_id)}"} <= set(done.stdout.splitlines()):
            return kind
    has_signature = "TYPE=" in done.stdout or done.returncode not in (0, _NOTHING_FOUND)
    with Path(device).open("rb") as file:
        if not has_signature and file.read(MIB) == bytes(MIB):
            return ""
    raise OSError(
        f"the volume_pool_device {device} is not blank, so it is left alone: name "
        "another one, or erase it with `wipefs --all` and fill its first MiB with zeros"
    )


def size_of(device: str) -> int:
    """Return the size of the device in bytes."""
    with Path(device).open("rb") as file:
        return file.seek(0, os.SEEK_END)
