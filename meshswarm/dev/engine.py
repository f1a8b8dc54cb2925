"""Check whether a container engine runs on this host, without loading its large library."""

import socket
from urllib.parse import urlsplit

from meshswarm.agent.runtimes.docker.engine.address import USUAL_SOCKET, default_address

USUAL = USUAL_SOCKET
PATIENCE_S = 1.0


def answers() -> bool:
    """Return whether the engine at $DOCKER_HOST, or else at the usual address, answers a ping."""
    url = urlsplit(default_address())
    try:
        with _dialed(url.scheme, url.path, url.hostname, url.port) as connection:
            connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
            return b" 200 " in connection.recv(64)
    except OSError:
        return False


def _dialed(scheme: str, path: str, host: str | None, port: int | None) -> socket.socket:
    if scheme != "unix":
        return socket.create_connection((host or "localhost", port or 2375), timeout=PATIENCE_S)
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(PATIENCE_S)
    try:
        connection.connect(path)
    except OSError:
        connection.close()
        raise
    return connection
