"""Start a node on a host of the rig by a fork, which saves two seconds of processor time."""

import multiprocessing
import os
import signal
import subprocess
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.support.forked import Forked


def fork_node(
    config: Path, environment: Mapping[str, str], network: Path, *, has_own_mounts: bool
) -> Forked:
    """Return the node once it is in that network namespace. Its log lies beside its settings.

    Like a process of `Rig.spawn`, it has a session of its own and does not outlive its driver.
    """
    arguments, log = ("node", "start", "--config", str(config)), config.with_suffix(".log")
    arrive = partial(_arrive, network, has_own_mounts=has_own_mounts)
    node = Forked(arguments, environment, log, log, prepare=arrive)
    with suppress(ProcessLookupError):  # its log says why it has ended
        while os.getsid(node.pid) != node.pid:
            time.sleep(0.005)
    return node


def _arrive(network: Path, *, has_own_mounts: bool) -> None:
    with network.open("rb") as namespace:
        os.setns(namespace, os.CLONE_NEWNET)
    if has_own_mounts:
        os.unshare(os.CLONE_NEWNS)
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    os.setsid()
    threading.Thread(target=_end_with_driver, name="driver", daemon=True).start()


def _end_with_driver() -> None:
    driver = multiprocessing.parent_process()
    assert driver is not None, "this process was forked"
    driver.join()
    os.kill(os.getpid(), signal.SIGKILL)
