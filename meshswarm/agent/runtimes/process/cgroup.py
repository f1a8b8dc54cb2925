"""Limit plain processes: one cgroup per task, in version 1 or 2 of the kernel's interface.

This needs root (or a delegated subtree). A task with limits is refused if they cannot be enforced.
Tasks without limits stay in the cgroup of their keepers.

In version 2 only a cgroup without processes can limit those below it (kernel, cgroup-v2.rst). With
systemd the keepers have a scope of their own (`fork_client`): if tasks stayed in the node's own
unit, systemd could not start that unit again beside them.
"""

import contextlib
import errno
import os
from pathlib import Path

from meshswarm.ids import TaskId
from meshswarm.model.resources import Resources

PERIOD_US = 100_000
"""The period over which CPU time is limited, the same as in engines."""

CONTROLLERS = ("cpu", "memory", "pids")

MOUNT = Path("/sys/fs/cgroup")

LEAF = "agent"
"""The cgroup to which the agent and the processes beside it are moved."""


def limit_files(limits: Resources, version: int) -> dict[str, tuple[str, str]]:
    """Return, for each limited controller, the file that sets its limit and the text to write."""
    quota_us = max(1_000, limits.nano_cpus * PERIOD_US // 1_000_000_000)
    files = {}
    if limits.nano_cpus:
        v1, v2 = ("cpu.cfs_quota_us", str(quota_us)), ("cpu.max", f"{quota_us} {PERIOD_US}")
        files["cpu"] = v1 if version == 1 else v2
    if limits.memory_bytes:
        name = "memory.limit_in_bytes" if version == 1 else "memory.max"
        files["memory"] = (name, str(limits.memory_bytes))
    if limits.pids:
        files["pids"] = ("pids.max", str(limits.pids))
    return files


def is_version_2(mount: Path = MOUNT) -> bool:
    """Return whether all controllers are in one tree."""
    return (mount / "cgroup.controllers").exists()


class Cgroups:
    """The cgroups under which this process can create others for its tasks."""

    def __init__(self, parents: dict[str, Path], version: int) -> None:
        self._parents = parents
        self._version = version

    @staticmethod
    def detect(
        mount: Path = MOUNT, own: Path = Path("/proc/self/cgroup"), *, scope: Path | None = None
    ) -> Cgroups:
        """Return the host's cgroups; raise OSError if none of them may be used.

        `scope` is a cgroup of version 2 that was made for the tasks. Without it our own cgroup is
        divided.
        """
        if scope is not None:
            return Cgroups(dict.fromkeys(CONTROLLERS, scope), 2)
        paths: dict[str, str] = {}
        for line in own.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            paths |= dict.fromkeys(controllers.split(","), path.lstrip("/"))
        if is_version_2(mount):
            return Cgroups(dict.fromkeys(CONTROLLERS, _emptied(mount / paths[""])), 2)
        parents = {name: mount / name / paths[name] for name in CONTROLLERS if name in paths}
        return Cgroups({name: path for name, path in parents.items() if path.is_dir()}, 1)

    def create(self, task_id: TaskId, limits: Resources) -> list[Path]:
        """Create the task's cgroups with its limits; raise OSError if a limit cannot be set."""
        wanted = limit_files(limits, self._version)
        if self._version == 2:
            for parent in {self._parents[controller] for controller in wanted}:
                _turn_on(parent, sorted(wanted))
        directories: list[Path] = []
        for controller, (name, text) in wanted.items():
            if controller not in self._parents:
                raise FileNotFoundError(f"the host has no {controller} controller")
            directory = self._parents[controller] / f"meshswarm-{task_id}"
            directory.mkdir(exist_ok=True)
            (directory / name).write_text(text)
            if controller == "memory":
                _limit_swap(directory, limits.memory_bytes)
            if directory not in directories:
                directories.append(directory)
        return directories


def _limit_swap(directory: Path, memory_bytes: int) -> None:
    """Allow as much swap as memory, as engines do. A kernel that counts no swap lacks the files."""
    files = {"memory.swap.max": memory_bytes, "memory.memsw.limit_in_bytes": 2 * memory_bytes}
    for name, most in files.items():
        if (directory / name).exists():
            (directory / name).write_text(str(most))


def ran_out_of_memory(directories: list[Path]) -> bool:
    """Return whether the kernel killed a process in these cgroups because memory ran out."""
    for directory in directories:
        for name in ("memory.events", "memory.oom_control"):
            with contextlib.suppress(OSError):
                for line in (directory / name).read_text().splitlines():
                    word, _, count = line.partition(" ")
                    if word == "oom_kill" and int(count) > 0:
                        return True
    return False


def usage(directories: list[Path]) -> dict[str, int]:
    """Return what the kernel counted in these cgroups: `cpu_ns`, `memory_bytes`, `pids`, if
    available.

    Memory does not include page cache that could be freed at once, as in `docker stats`.
    """
    found: dict[str, int] = {}
    for directory in directories:
        with contextlib.suppress(OSError, ValueError):
            found["cpu_ns"] = int((directory / "cpuacct.usage").read_text())
        with contextlib.suppress(OSError, ValueError, KeyError):
            found["cpu_ns"] = _numbers(directory / "cpu.stat")["usage_usec"] * 1_000
        for name, cache in (
            ("memory.usage_in_bytes", "total_inactive_file"),
            ("memory.current", "inactive_file"),
        ):
            with contextlib.suppress(OSError, ValueError):
                used = int((directory / name).read_text())
                idle = _numbers(directory / "memory.stat").get(cache, 0)
                found["memory_bytes"] = max(0, used - idle)
        with contextlib.suppress(OSError, ValueError):
            found["pids"] = int((directory / "pids.current").read_text())
    return found


def _numbers(file: Path) -> dict[str, int]:
    """Return the lines `NAME NUMBER` of a file."""
    pairs = (line.split() for line in file.read_text().splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2}


def remove(directories: list[Path]) -> None:
    """Remove the cgroups of an ended task. One that is gone, or still in use, is left."""
    for directory in directories:
        with contextlib.suppress(OSError):
            directory.rmdir()


def _turn_on(parent: Path, controllers: list[str]) -> None:
    """Enable these controllers below `parent`, and no others: each slows down all cgroups below."""
    there = (parent / "cgroup.controllers").read_text().split()
    missing = [name for name in controllers if name not in there]
    if missing:
        raise FileNotFoundError(f"the host has no {' and no '.join(missing)} controller")
    control = parent / "cgroup.subtree_control"
    off = [name for name in controllers if name not in control.read_text().split()]
    if off:
        control.write_text(" ".join(f"+{name}" for name in off))


def _emptied(own: Path) -> Path:
    """Return a cgroup without processes for the tasks' cgroups: `own`, or the one above it.

    All processes of `own` are moved out, including tasks without limits and a user's shell. Only
    the root of the tree may keep its processes.
    """
    if own.name == LEAF and not _processes(own.parent):
        return own.parent
    if not (own / "cgroup.type").exists():
        return own
    leaf = own / LEAF
    leaf.mkdir(exist_ok=True)
    for _ in range(10):  # new processes may be forked meanwhile
        processes = _processes(own)
        if not processes:
            return own
        for pid in processes:
            _move(pid, leaf)
    raise OSError(errno.EBUSY, os.strerror(errno.EBUSY), str(own))


def _move(pid: str, directory: Path) -> None:
    with contextlib.suppress(ProcessLookupError):
        (directory / "cgroup.procs").write_text(pid)


def _processes(directory: Path) -> list[str]:
    return (directory / "cgroup.procs").read_text().split()
