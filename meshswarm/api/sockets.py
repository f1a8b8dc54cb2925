"""Open the sockets on which the HTTP server listens, and accept or refuse their connections."""

import asyncio
import errno
import json
import logging
import os
import re
import socket
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

log = logging.getLogger("meshswarm.api")

BACKLOG = 1_024

LINGER_S = 1.0
"""How long a refused caller has to read the reason."""

_ASKS_FOR_PAGE = re.compile(rb"\naccept: *text/html", re.IGNORECASE)


@contextmanager
def unix_socket(path: Path) -> Iterator[socket.socket]:
    """Listen on a Unix socket that only our user can open, and remove it afterwards.

    A socket that a killed process left is replaced. Raises `OSError`.
    """
    path.parent.mkdir(
        mode=0o711, parents=True, exist_ok=True
    )  # as `agent.files.files_dir` makes it
    folder = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        short = f"/proc/self/fd/{folder}/{path.name}"  # an address has 107 bytes at most
        _remove_if_dead(short)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(short)
            try:
                os.chmod(short, 0o600)  # nobody can connect before `listen`
                listener.listen(BACKLOG)
                yield listener
            finally:
                with suppress(FileNotFoundError):
                    os.unlink(short)
    finally:
        os.close(folder)


def tcp_socket(address: str) -> socket.socket:
    """Listen on HOST:PORT. Raises `OSError`."""
    host, _, port = address.rpartition(":")
    family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
    return socket.create_server((host.strip("[]"), int(port)), family=family, backlog=BACKLOG)


async def readable(one: socket.socket) -> None:
    """Return when the socket has input, or a connection that waits to be accepted."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(one, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(one)


async def accepted(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Return the next connection with its address. Without a free descriptor, wait for one."""
    while True:
        await readable(listener)
        try:
            caller, address = listener.accept()
        except BlockingIOError, ConnectionError:
            continue
        except OSError as error:
            log.warning("cannot accept an HTTP connection: %s", error.strerror)
            await asyncio.sleep(1)
        else:
            caller.setblocking(False)
            return caller, address


def closing_answer(status: int, message: str) -> bytes:
    """Return a complete response, for a connection that has sent no request that can be served."""
    body = json.dumps({"message": message})
    return (
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nconnection: close\r\n"
        f"content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}"
    ).encode()


async def refuse(
    caller: socket.socket, status: int, message: str, for_browser: bytes = b""
) -> None:
    """Send the reason, or the whole response `for_browser` to a caller that asks for a page.

    Closing with unread input would reset the connection, and lose the answer.
    """
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        async with asyncio.timeout(LINGER_S):
            head = await loop.sock_recv(caller, 1 << 16)
            page = for_browser if _ASKS_FOR_PAGE.search(head) else b""
            await loop.sock_sendall(caller, page or closing_answer(status, message))
            caller.shutdown(socket.SHUT_WR)
            await loop.sock_recv(caller, 1 << 16)


def _remove_if_dead(path: str) -> None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FileExistsError(errno.EEXIST, "a file of that name is not a socket")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if probe.connect_ex(path) == errno.ECONNREFUSED:
            os.unlink(path)
