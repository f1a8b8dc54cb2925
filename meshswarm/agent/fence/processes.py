"""Find the processes of containers and their network namespaces, without asking the engine."""

import logging
import os
import re
import socket
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress

from meshswarm.agent.network import programs
from meshswarm.agent.network.programs import Nftables
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.procfs import Mark
from meshswarm.formats.linux_calls import pidfd_getfd

log = logging.getLogger(__name__)

ALL_AGAIN_MS = 200
"""How long a process that belongs to no wanted container is not looked at again."""

_CONTAINER = re.compile(r"(?<!conmon-)\b[0-9a-f]{64}\b")
"""A container's id in the name of a control group. Podman's monitor has a group of its own."""


class Finder:
    """Finds processes by their control groups, cheaply enough for many looks in a second."""

    def __init__(self) -> None:
        self._wanted: Collection[str] = ()
        self._others: set[str] = set()
        self._all_at_ms = 0

    def find(self, containers: Collection[str], now_ms: int) -> dict[str, list[Mark]]:
        """Return the living processes of each container, the oldest first."""
        is_full = containers != self._wanted or now_ms >= self._all_at_ms
        if is_full:
            self._wanted, self._others, self._all_at_ms = containers, set(), now_ms + ALL_AGAIN_MS
        found: dict[str, list[Mark]] = {container: [] for container in containers}
        for name in filter(str.isdigit, set(os.listdir("/proc")) - self._others):
            # The second look at the group shows that the mark is not that of a later process.
            if _containers_of(name) & found.keys() and (mark := procfs.mark_of(int(name))):
                for container in _containers_of(name) & found.keys() if mark.is_alive else ():
                    found[container].append(mark)
            elif is_full:
                self._others.add(name)
        return {key: sorted(marks, key=lambda m: (m.start, m.pid)) for key, marks in found.items()}


def _containers_of(pid: str) -> set[str]:
    with suppress(OSError), open(f"/proc/{pid}/cgroup", "rb", buffering=0) as file:
        return set(_CONTAINER.findall(file.read(16_384).decode(errors="replace")))
    return set()  # the process has ended


def nftables_of(processes: Sequence[Mark]) -> Nftables:
    """Return the rules of the container with these processes.

    A namespace is the container's only if it differs from that of the program that has started the
    container. The first processes of a container are still in the engine's namespace.

    :raises OSError: if the container has no such namespace, or none yet.
    """
    pids = {mark.pid for mark in processes}
    for mark in processes:
        with suppress(FileNotFoundError, ProcessLookupError), open(_net(mark.pid), "rb") as file:
            parent = procfs.parent_of(mark.pid)
            if not parent or parent in pids:
                continue
            own, outer = os.fstat(file.fileno()), (os.stat(_net(p)) for p in (parent, os.getpid()))
            if not any(os.path.samestat(own, info) for info in outer) and mark.is_alive:
                return programs.inside(file.fileno(), Nftables)
    raise OSError("it shares the network of its host" if pids else "its processes are not visible")


def reset_connections(first: Mark) -> None:
    """Reset the TCP connections of the container with this process, so that its clients find out.

    The container must have a network namespace of its own. Raises `OSError`.
    """
    command = ("ss", "--kill", "--tcp", "--numeric", "not dst 127.0.0.0/8 and not dst [::1]")
    with open(_net(first.pid), "rb") as file:
        is_ours = os.path.samestat(os.fstat(file.fileno()), os.stat(_net(os.getpid())))
        if first.is_alive and not is_ours:
            programs.inside(file.fileno(), lambda: programs.run(*command))


def push_connections(containers: Collection[str]) -> None:
    """Let the TCP connections of these containers send at once what a hold has kept back.

    Their timers have backed off, so they might wait again for as long as the hold has lasted.
    """
    for container, marks in Finder().find(containers, 0).items():
        try:
            unsent = _with_unsent(marks[0].pid) if marks else set()
            for mark in marks:
                _push(mark, unsent)
        except OSError as error:
            log.warning("container=%.12s sends its answers late: %s", container, error)


def _with_unsent(pid: int) -> set[str]:
    """Return the TCP sockets with unsent data in a process's namespace, as /proc names them."""
    found: set[str] = set()
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError), open(f"/proc/{pid}/net/{table}") as file:  # no IPv6
            rows = map(str.split, file.readlines()[1:])
            found.update(f"socket:[{row[9]}]" for row in rows if int(row[4].partition(":")[0], 16))
    return found


def _push(mark: Mark, unsent: set[str]) -> None:
    """Push those of these sockets that the process has, and take them out of the set."""
    if not unsent or (pidfd := procfs.open_pidfd(mark)) is None:
        return
    with ExitStack() as stack, suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        stack.callback(os.close, pidfd)
        for entry in stack.enter_context(os.scandir(f"/proc/{mark.pid}/fd")):
            try:
                if (name := os.readlink(entry)) in unsent:
                    unsent.remove(name)
                    _uncork(pidfd_getfd(pidfd, int(entry.name)))
            except PermissionError:
                raise
            except OSError:  # the process has closed the socket just now
                continue


def _uncork(descriptor: int) -> None:
    """Remove a cork that the socket does not have, which only makes it send. Close the copy."""
    with ExitStack() as stack:
        stack.callback(os.close, descriptor)
        stack.callback((copy := socket.socket(fileno=descriptor)).detach)
        if not copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_CORK):
            copy.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)


def mounted_by_containers() -> set[str]:
    """Return the folders that living containers mount, each as a path within its file system."""
    found: set[str] = set()
    for pid in filter(_containers_of, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError), open(f"/proc/{pid}/mountinfo", errors="replace") as file:
            mounts = (line.split()[3:5] for line in file)  # or the process has ended
            # A container that sees the host's mounts also has those in Docker's folders.
            found.update(root for root, place in mounts if not place.endswith(f"{root}/_data"))
    return found


def _net(pid: int) -> str:
    return f"/proc/{pid}/ns/net"
