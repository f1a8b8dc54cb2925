"""Fit the node into systemd, and report its state (sd_notify(3)). It also runs without systemd."""

import asyncio
import os
import pwd
import socket
from collections.abc import Callable
from contextlib import suppress

FROZEN_S = 7
"""How long a node with volume groups may be frozen. It must restart before a takeover."""


def supply_home() -> None:
    """Set `HOME` for the programs that the node starts. A unit without `User=` gets none."""
    if not os.environ.get("HOME"):
        with suppress(KeyError):  # in a container, the user may have no entry
            os.environ["HOME"] = pwd.getpwuid(os.geteuid()).pw_dir


def logs_to_journal() -> bool:
    """Return whether stderr leads to the journal, which adds the time itself (systemd.exec(5))."""
    stream = os.environ.get("JOURNAL_STREAM")
    if not stream:
        return False
    stderr = os.fstat(2)  # a child with another stderr inherits the variable
    return stream == f"{stderr.st_dev}:{stderr.st_ino}"


def notify(state: str) -> None:
    """Send a state, such as `READY=1` or `STOPPING=1`, to the supervisor of this process.

    An unreachable supervisor is ignored, because the service can run without one.
    """
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as out:
        try:
            out.sendto(state.encode(), address)
        except OSError:
            return


async def restart_if_frozen(is_needed: Callable[[], bool]) -> None:
    """Let systemd replace this process if it stands still while `is_needed`, until cancelled.

    A new process leaves the tasks running, where a takeover restarts them.
    """
    is_armed = False
    try:
        while True:
            if is_needed() != is_armed:
                is_armed = not is_armed
                notify(f"WATCHDOG_USEC={FROZEN_S * 1_000_000 * is_armed}")
            elif is_armed:
                notify("WATCHDOG=1")
            await asyncio.sleep(1)
    finally:
        if is_armed:
            notify("WATCHDOG_USEC=0")
