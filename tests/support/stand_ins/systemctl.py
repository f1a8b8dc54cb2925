#!/usr/bin/python3
"""As much of `systemctl` as installing takes, for hosts of the rig, which have no systemd.

As the real one, it runs the unit as of the last `daemon-reload`, and waits for `READY=1`.
"""

import os
import select
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

UNIT = Path("/etc/systemd/system/meshswarm.service")
ENABLED = UNIT.parent / "multi-user.target.wants" / UNIT.name
LOADED, PID, NOTIFY = (Path("/run/systemd", name) for name in ("loaded", "pid", "notify"))
LOG = Path("/run/systemd/log")


def main_pid() -> int:
    pid = int(PID.read_text()) if PID.exists() else 0
    return pid if Path(f"/proc/{pid}/exe").exists() else 0


def stop() -> None:
    if pid := main_pid():
        ended = os.pidfd_open(pid)
        os.kill(pid, signal.SIGTERM)
        select.select([ended], [], [])


def start() -> None:
    if main_pid():
        return
    line = [one for one in LOADED.read_text().splitlines() if one.startswith("ExecStart=")][-1]
    NOTIFY.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ready, LOG.open("ab") as log:
        ready.bind(str(NOTIFY))
        node = subprocess.Popen(
            shlex.split(line.removeprefix("ExecStart=")),
            env={"PATH": os.defpath, "NOTIFY_SOCKET": str(NOTIFY)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        PID.write_text(str(node.pid))
        if ready not in select.select([ready, os.pidfd_open(node.pid)], [], [])[0]:
            sys.exit("Job for meshswarm.service failed because the control process exited.")


match sys.argv[1:]:
    case ["daemon-reload"]:
        files = [*UNIT.parent.glob(UNIT.name), *UNIT.parent.glob(f"{UNIT.name}.d/*.conf")]
        LOADED.write_text("\n".join(file.read_text() for file in files))
    case ["is-active", "--quiet", "meshswarm"]:
        sys.exit(0 if main_pid() else 3)
    case ["show", "--property", "MainPID", "--value", "meshswarm"]:
        sys.stdout.write(f"{main_pid()}\n")
    case ["enable", *now, "meshswarm"]:
        ENABLED.parent.mkdir(exist_ok=True)
        ENABLED.touch()
        if now:
            start()
    case ["disable", "--now", "meshswarm"]:
        ENABLED.unlink(missing_ok=True)
        stop()
    case ["start", "meshswarm"]:
        start()
    case ["stop", "meshswarm"]:
        stop()
    case ["restart", "meshswarm"]:
        stop()
        start()
    case other:
        sys.exit(f"this stand-in does not know {other}")
