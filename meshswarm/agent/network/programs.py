"""Run the host's network programs and libnftables, also in other namespaces. All calls block."""

import ctypes
import json
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import Any

from meshswarm.network.served import OpenNamespace

TIMEOUT_S = 20.0


def find(program: str) -> str | None:
    """Return the path of a program; None if it is not installed."""
    return shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin")


def run(program: str, *arguments: str, text: str = "", fine: Collection[int] = (0,)) -> str:
    """Run a program with `text` as its input, and return its output.

    :raises OSError: if it cannot run, hangs, or ends with an exit code that is not in `fine`.
    """
    try:
        done = subprocess.run(
            [find(program) or program, *arguments],
            input=text,
            capture_output=True,
            errors="replace",
            timeout=TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(f"`{program}` did not end within {TIMEOUT_S:g} s") from error
    if done.returncode not in fine:
        raise OSError(f"`{program}` says: {' '.join(done.stderr.split()):.200}")
    return done.stdout


def batch(program: str, commands: Iterable[str]) -> None:
    """Let `ip` or `bridge` try all of these commands. Raises `OSError` if one fails."""
    if text := "".join(f"{command}\n" for command in commands):
        run(program, "-force", "-batch", "-", text=text)


def listed(program: str, *arguments: str) -> list[dict[str, Any]]:
    """Return the objects that `ip` or `bridge` lists."""
    try:
        return list(json.loads(run(program, "-json", *arguments) or "[]"))
    except ValueError as error:
        raise OSError(f"`{program}` prints no JSON; it must be of iproute2 5 or newer") from error


def open_namespace(namespace: OpenNamespace) -> int:
    """Return a new descriptor of a namespace that the agent holds open. Raises `OSError`."""
    descriptor = os.open(namespace.path, os.O_RDONLY | os.O_NONBLOCK)
    if os.stat(descriptor).st_ino != namespace.inode:
        os.close(descriptor)
        raise OSError("the container has ended")
    return descriptor


def inside[T](namespace: int | None, work: Callable[[], T]) -> T:
    """Do the work in the network namespace with this descriptor, or with None in a new one.

    The work gets a thread that ends with it, so nothing else ever runs in that namespace.
    """

    def enter() -> T:
        if namespace is None:
            os.unshare(os.CLONE_NEWNET)
        else:
            os.setns(namespace, os.CLONE_NEWNET)
        return work()

    with ThreadPoolExecutor(1, "namespace") as thread:
        return thread.submit(enter).result()


def forget_flows(*filters: str) -> None:
    """Make the kernel choose a task again for the UDP flows that match these options of
    `conntrack`. Such a flow never ends while its client keeps sending."""
    if find("conntrack"):
        run("conntrack", "-D", "-p", "udp", "--dst-nat", *filters, fine=(0, 1))  # 1: no such flow


# --- libnftables ----------------------------------------------------------------------------------
# A change takes 1 ms through the library, and 16 ms through the command `nft`. The library is not
# safe for threads, so all objects take turns.

_NETLINK_NETFILTER = 12
_TURN = threading.Lock()


@cache
def _library() -> ctypes.CDLL:
    library = ctypes.CDLL("libnftables.so.1")
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_get_output_buffer.restype = ctypes.c_void_p
    library.nft_ctx_get_error_buffer.restype = ctypes.c_void_p
    return library


class Nftables:
    """The rules of the network namespace in which this object is created.

    :raises OSError: if the host lacks the library, or the kernel lacks nftables.
    """

    def __init__(self) -> None:
        # The library would end the whole process if it could not open such a socket.
        socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER).close()
        with _TURN:
            self._context = ctypes.c_void_p(_library().nft_ctx_new(0))
        _library().nft_ctx_buffer_output(self._context)
        _library().nft_ctx_buffer_error(self._context)

    def run(self, commands: str) -> str:
        """Carry out commands as one transaction, and return their output. Raises `OSError`."""
        with _TURN:
            has_failed = _library().nft_run_cmd_from_buffer(self._context, commands.encode())
        output = _taken(_library().nft_ctx_get_output_buffer(self._context))
        errors = _taken(_library().nft_ctx_get_error_buffer(self._context))
        if has_failed:
            raise OSError(f"nftables says: {' '.join(errors.split()):.200}")
        return output

    def close(self) -> None:
        """Let go of the namespace. The rules stay."""
        with _TURN:
            _library().nft_ctx_free(self._context)


def _taken(buffer: int) -> str:
    """Return a buffer's text, and empty the buffer. Otherwise a command without output would seem
    to have that of the command before."""
    text = ctypes.string_at(buffer)
    if text:
        ctypes.memset(buffer, 0, 1)
    return text.decode(errors="replace")
