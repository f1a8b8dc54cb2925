"""Run the host's network programs, also in other network namespaces. All calls block."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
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
