"""A task that says who it is and who calls it, over TCP and UDP. It dies at once on SIGTERM.

Each request is a line, and each answer a line of JSON:

    who [SECONDS]     this task's node, slot and version, and the client's address; after a pause
    call HOST PORT    what another answerer says to `who`
    hold HOST PORT    the same over a connection that stays open for the next such request
    resolve NAME      the addresses that glibc finds
"""

import json
import os
import signal
import socket
import socketserver
import threading
import time
from typing import Any

TIMEOUT_S = 20.0

_held: dict[tuple[str, int], socket.socket] = {}


def ask(host: str, port: int, request: str = "who", timeout_s: float = TIMEOUT_S) -> Any:
    """Return the answer to a request over a new connection. Raises `OSError`."""
    with socket.create_connection((host, port), timeout_s) as connection:
        return ask_over(connection, request)


def ask_over(connection: socket.socket, request: str = "who") -> Any:
    """Return the answer to a request over a connected TCP or UDP socket. Raises `OSError`."""
    connection.sendall(f"{request}\n".encode())
    with connection.makefile("rb") as lines:
        if line := lines.readline():
            return json.loads(line)
    raise ConnectionError("closed without an answer")


def _result(request: str, client: str) -> object:
    match request.split():
        case ["call", host, port]:
            return ask(host, int(port))
        case ["hold", host, port]:
            if (target := (host, int(port))) not in _held:
                _held[target] = socket.create_connection(target, TIMEOUT_S)
            return ask_over(_held[target])
        case ["resolve", name]:
            return sorted({str(found[4][0]) for found in socket.getaddrinfo(name, 80)})
        case ["who", seconds]:
            time.sleep(float(seconds))
    own = {name.lower(): os.environ.get(name) for name in ("NODE", "SLOT", "VERSION")}
    return own | {"client": client}


def _answer(request: bytes, client: str) -> bytes:
    try:
        result = _result(request.decode(), client)
    except OSError as error:
        result = {"error": type(error).__name__}
    return json.dumps(result).encode() + b"\n"


class _Lines(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(_answer(line, self.client_address[0]))


class _Datagrams(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(_answer(self.rfile.read(), self.client_address[0]))


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 512


def main() -> None:
    """Serve on the port in `$PORT`, or on port 80."""
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    address = ("0.0.0.0", int(os.environ.get("PORT", "80")))
    threading.Thread(target=socketserver.UDPServer(address, _Datagrams).serve_forever).start()
    _Server(address, _Lines).serve_forever()


if __name__ == "__main__":
    main()
