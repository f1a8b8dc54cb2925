"""Ask the init system why processes are being stopped. All calls block."""

import logging
import os
import re
import subprocess
from pathlib import Path

log = logging.getLogger("meshswarm.node")


ASK_S = 5.0
"""How long the init system may take to answer. It is busiest when a shutdown begins."""


_SIGNS = {("systemctl", "is-system-running"): {"stopping"}, ("runlevel",): {"0", "6"}}
"""Commands of init systems, and the last words that they print during a shutdown."""


def host_shuts_down() -> bool:
    """Return whether the init system says that the host is shutting down. Blocks."""
    for command, words in _SIGNS.items():
        try:  # `systemctl` fails in every state but `running`
            done = subprocess.run(
                command, capture_output=True, text=True, timeout=ASK_S, check=False
            )
        except subprocess.TimeoutExpired:
            log.warning("%s did not say within %g s whether the host shuts down", command[0], ASK_S)
        except OSError as error:
            log.debug("%s does not say whether the host shuts down: %s", command[0], error)
        else:
            if words.intersection(done.stdout.split()[-1:]):
                return True
    return False


def is_stopped_for_good() -> bool:
    """Return whether systemd is stopping this process's unit, and will not start it again."""
    if "INVOCATION_ID" not in os.environ:
        return False
    try:
        units = set(re.findall(r"[^/\n]+\.service", Path("/proc/self/cgroup").read_text()))
        command = ("systemctl", "list-jobs", "--no-legend", "--full")
        jobs = subprocess.run(command, capture_output=True, text=True, timeout=ASK_S, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("systemd does not say whether this node starts again: %s", error)
        return False
    rows = (line.split() for line in jobs.stdout.splitlines())
    return any(row[2:3] == ["stop"] and row[1] in units for row in rows)
