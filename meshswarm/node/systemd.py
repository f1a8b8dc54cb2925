"""Report the state of the service to systemd (sd_notify(3)). Without systemd nothing happens."""

import os
import socket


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
