"""Run commands in a Python that lacks what only Linux has: `python -m tests.support.macos`.

Standard input has a JSON list of command lines. The output has exit code, output and errors of
each. All commands are loaded first, so an import that needs Linux fails too. This stands in for
macOS as far as names and files go; it cannot show how that kernel behaves.
"""

import errno
import io
import json
import os
import re
import resource
import select
import selectors
import signal
import socket
import sys
import sysconfig
import time
import urllib.request  # noqa: F401  # on macOS it loads a module that Linux lacks
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

LINUX_ONLY = {
    os: r"sched_[gs]et(aff|par|sch).*|pidfd_open|P_PIDFD|memfd_create|MFD_.*|eventfd.*|timerfd.*"
    r"|.*xattr|fdatasync|posix_f.*|pipe2|splice|copy_file_range|setns|unshare|CLONE_.*|waitid"
    r"|getrandom|[gs]etres[ug]id|O_(PATH|TMPFILE|DIRECT|NOATIME|LARGEFILE|RSYNC)",
    socket: r"SOCK_(CLOEXEC|NONBLOCK)|SO_(PEERCRED|PASSCRED|BINDTODEVICE|MARK|DOMAIN|PROTOCOL)"
    r"|TCP_(INFO|KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK)|MSG_(CMSG_CLOEXEC|MORE)|AF_(NETLINK|PACKET)",
    select: r"epoll|EPOLL.*",
    signal: r"pidfd_send_signal|SIGRT.*|SIGPWR|sigwaitinfo|sigtimedwait",
    resource: r"prlimit|RUSAGE_THREAD",
    time: r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
}


def hide_linux() -> None:
    sysconfig.get_config_vars()  # the name of their file has the platform in it
    for module, pattern in LINUX_ONLY.items():
        for name in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, name)
    os.process_cpu_count = os.cpu_count  # as Python 3.13 defines it without sched_getaffinity
    selectors.DefaultSelector = selectors.PollSelector
    sys.platform = "darwin"
    sys.addaudithook(_refuse)


def _refuse(event: str, arguments: tuple) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith(("/proc", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    elif event in ("socket.bind", "socket.connect") and arguments[1][:1] in ("\0", b"\0"):
        raise FileNotFoundError(errno.ENOENT, "only Linux has abstract sockets")


def outcome_of(arguments: list[str]) -> tuple[int, str, str]:
    from meshswarm.cli.main import main

    out, errors = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    with redirect_stdout(out), redirect_stderr(errors):
        code = main(arguments)
    return code, out.buffer.getvalue().decode(), errors.buffer.getvalue().decode()


if __name__ == "__main__":
    commands = json.load(sys.stdin)
    hide_linux()
    root = Path(__file__).parents[2]
    for file in (root / "meshswarm" / "cli").rglob("[!_]*.py"):
        __import__(".".join(file.relative_to(root).with_suffix("").parts))
    json.dump([outcome_of(arguments) for arguments in commands], sys.stdout)
