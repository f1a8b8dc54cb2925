"""Report the state of the service to systemd (sd_notify(3)). Without systemd nothing happens."""

import os
import socket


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
