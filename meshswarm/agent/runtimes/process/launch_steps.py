"""Do the last steps before a process becomes a task's command: cgroups, user and signals.

`fork_server` and `exec_helper` use this in processes of their own. It uses only the standard
library.
"""

import contextlib
import errno
import os
import signal
lazy from typing import Any


def find(command: str, path: str) -> str:
    """Return the file that `command` names; raise an OSError with the reason if it cannot be
    executed."""
    directories = [""] if "/" in command else path.split(":")
    candidates = [os.path.join(directory, command) for directory in directories]
    present = [candidate for candidate in candidates if os.path.isfile(candidate)]
    if not present:
        where = "" if "/" in command else f" in PATH={path}"
        raise FileNotFoundError(errno.ENOENT, f"command {command!r} not found{where}")
    for candidate in present:
        if os.access(candidate, os.X_OK):
            return candidate
    raise PermissionError(errno.EACCES, f"{present[0]!r} is not executable")


def become(launch: dict[str, Any]) -> None:
    """Give up the node's OOM score, join the cgroups and change the user; may raise OSError."""
    # Where this is refused, the node could not lower its own score either.
    with (
        contextlib.suppress(OSError),
        open("/proc/self/oom_score_adj", "w", encoding="ascii") as file,
    ):
        file.write(str(launch["oom_score"]))
    for procs in launch["cgroups"]:
        with open(procs, "w", encoding="ascii") as file:
            file.write("0")
    if launch["user"] is not None:
        uid, gid, groups = launch["user"]
        os.setgroups(groups)
        os.setgid(gid)
        os.setuid(uid)


def execute(argv: list[str], command: str, environment: dict[str, str]) -> None:
    """Become this command. This never returns, but may raise OSError.

    The command would inherit ignored signals, so they are reset first. Python ignores some; SIGHUP
    is ignored if the node was started under `nohup`.
    """
    for number in signal.valid_signals():
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    os.execve(command, argv, environment)
