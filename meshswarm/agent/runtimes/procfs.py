"""Read processes from /proc, and identify them safely although process ids are reused."""

import os
import re
import select
import signal
import time
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from pathlib import Path

from attrs import frozen

from meshswarm.formats.linux_calls import pidfd_open, pidfd_send_signal

PROC = Path("/proc")
TICK_NS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@frozen
class Mark:
    """Identifies one process for good: its id, and its start time in clock ticks since boot."""

    pid: int
    start: int

    @property
    def is_alive(self) -> bool:
        """Return whether exactly this process exists and is not a zombie."""
        fields = _stat(self.pid)
        return fields is not None and int(fields[19]) == self.start and fields[0] not in "ZX"


def mark_of(pid: int) -> Mark | None:
    """Return the mark of a process; None if it does not exist."""
    fields = _stat(pid)
    return Mark(pid, int(fields[19])) if fields else None


def parent_of(pid: int) -> int:
    """Return the id of a process's parent; 0 if it has ended, or if its parent is not visible."""
    fields = _stat(pid)
    return int(fields[1]) if fields else 0


def signal_number(name: str) -> int:
    """Return the number of a signal such as `SIGINT`, `int`, `2` or `RTMIN+3`; 0 if unknown."""
    found = re.fullmatch(r"(?:SIG)?([A-Z][A-Z0-9]*)?([+-]?[0-9]+)?", name.upper())
    return int(getattr(signal, f"SIG{found[1]}", 0)) + int(found[2] or 0) if found else 0


def boot_ms() -> int:
    """Return milliseconds since the host was booted, including its sleep. Nobody can set this
    clock."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


@cache
def boot_id() -> str:
    """Return the id of the host's present boot."""
    return (PROC / "sys/kernel/random/boot_id").read_text().strip()


def open_pidfd(mark: Mark) -> int | None:
    """Return a descriptor that becomes readable when the process ends; None if it has ended."""
    try:
        pidfd = pidfd_open(mark.pid)
    except OSError:  # for an id that a thread has got meanwhile, that is ENOENT or EINVAL
        if mark.is_alive:
            raise
        return None
    if mark_of(mark.pid) != mark:
        os.close(pidfd)
        return None
    return pidfd


def send(mark: Mark, number: int) -> bool:
    """Send a signal to exactly this process; return False if it has ended."""
    pidfd = open_pidfd(mark)
    if pidfd is None:
        return False
    try:
        pidfd_send_signal(pidfd, number)
    except ProcessLookupError:
        return False
    finally:
        os.close(pidfd)
    return True


def sessions() -> dict[int, list[int]]:
    """Return the ids of all processes by their session. This blocks for some milliseconds."""
    found: dict[int, list[int]] = {}
    for name in os.listdir(PROC):
        if name.isdigit():
            try:
                found.setdefault(os.getsid(int(name)), []).append(int(name))
            except ProcessLookupError:
                continue
    return found


def members_of(leader: Mark, found: Mapping[int, list[int]]) -> list[Mark]:
    """Return the living processes of the session that `leader` led, including itself."""
    present = mark_of(leader.pid)
    if present is not None and present != leader:
        return []  # the id was reused, so nothing of that session is left
    marks = (mark_of(pid) for pid in found.get(leader.pid, ()))
    return [mark for mark in marks if mark is not None and mark.is_alive]


def kill_sessions(leaders: Collection[Mark]) -> set[Mark]:
    """Kill all remaining processes of these sessions with SIGKILL; return the killed ones.

    Leaders are killed first, so that they do not write down how the others ended. This is repeated
    a few times, for processes that were forked meanwhile. Processes that have left their session
    are not found.
    """
    killed: set[Mark] = set()
    for _ in range(5):
        found = sessions()
        members = {each for leader in leaders for each in members_of(leader, found)} - killed
        if not members:
            break
        leaders_first = sorted(members, key=lambda member: member not in leaders)
        killed |= {member for member in leaders_first if send(member, signal.SIGKILL)}
    return killed


def kill_session(leader: Mark) -> set[Mark]:
    """Kill all remaining processes of one session with SIGKILL; return the killed ones."""
    return kill_sessions((leader,))


def await_end(marks: Iterable[Mark], timeout_s: float) -> None:
    """Block until these processes have ended, but no longer than `timeout_s` for all of them."""
    deadline = time.monotonic() + timeout_s
    for mark in marks:
        pidfd = open_pidfd(mark)
        if pidfd is not None:
            poll = select.poll()  # `select` cannot handle descriptors above 1,023
            poll.register(pidfd, select.POLLIN)
            poll.poll(1_000 * max(0.0, deadline - time.monotonic()))
            os.close(pidfd)


def session_stats(leader: Mark, found: Mapping[int, list[int]]) -> tuple[int, int, int]:
    """Return CPU time in ns, resident bytes and number of a session's processes, without its
    leader.

    The time includes that of ended children, in which a forking server does all its work.
    """
    ticks = pages = count = 0
    for pid in found.get(leader.pid, ()):
        fields = _stat(pid) if pid != leader.pid else None
        if fields is not None and int(fields[3]) == leader.pid:
            ticks += sum(map(int, fields[11:15]))  # utime, stime, cutime, cstime
            pages += int(fields[21])
            count += fields[0] not in "ZX"
    return ticks * TICK_NS, pages * PAGE_BYTES, count


def _stat(pid: int) -> list[str] | None:
    """Return the fields of /proc/PID/stat from the third (state) on; None if the process does not
    exist."""
    try:
        with open(f"{PROC}/{pid}/stat", "rb") as file:
            text = file.read().decode(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    return text.rpartition(")")[2].split()
