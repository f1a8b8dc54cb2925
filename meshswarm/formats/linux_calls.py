"""Make calls of Linux that Python may lack. Each raises `OSError`.

The Pythons of uv and conda are built for older systems. Where a function is missing, the C library
is called. The fork server loads this module, so it imports little.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
lazy import ctypes

_PIDFD_SEND_SIGNAL, _PIDFD_OPEN, _PIDFD_GETFD = 424, 434, 438
"""The numbers of the system calls, which are the same on x86-64 and aarch64."""


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process ends."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return call("syscall", _PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process of this descriptor."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        call("syscall", _PIDFD_SEND_SIGNAL, pidfd, number, None, 0)


def pidfd_getfd(pidfd: int, descriptor: int) -> int:
    """Return a copy of one of the descriptors of the process with this pidfd."""
    return call("syscall", _PIDFD_GETFD, pidfd, descriptor, 0)


def memfd_create(name: str, flags: int = 0) -> int:
    """Return the descriptor of a new file in memory. Other programs do not inherit it."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, os.MFD_CLOEXEC | flags)
    return call("memfd_create", name.encode(), 1 | flags)  # MFD_CLOEXEC


def syncfs(descriptor: int) -> None:
    """Make all writes to the file system of this descriptor durable."""
    call("syncfs", descriptor)


def call(function: str, *arguments: int | bytes | None) -> int:
    """Call a function of the C library that fails with a negative result."""
    words = (ctypes.c_long(word) if isinstance(word, int) else word for word in arguments)
    result: int = getattr(_libc(), function)(*words)
    if result < 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")
    return result


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


# --- files in memory ------------------------------------------------------------------------------
# Such a file passes a secret to another program, and never reaches a disk.


@contextmanager
def in_memory(content: bytes) -> Iterator[Path]:
    """Yield a path at which this user's programs can read the content."""
    with open(memfd_create("passed"), "wb", buffering=0) as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(content)
        yield Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")
