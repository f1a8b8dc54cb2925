"""Fence a container from outside, by its addresses, until it has a fence of its own.

Its namespace exists only after its start, and both agent and watchdog may die before that.
"""

import logging
import os
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from meshswarm.agent.fence.kernel import KernelFence
from meshswarm.agent.network.nftables import Nftables
from meshswarm.agent.runtimes.procfs import boot_ms

log = logging.getLogger(__name__)


class StartFence:
    """One task's table on the host. A file beside its `marker` tells later processes of it."""

    def __init__(self, marker: Path) -> None:
        self._name, self._note = marker.name, Path(f"{marker}.starts")
        self._fence: KernelFence | None = None

    @property
    def may_exist(self) -> bool:
        """Return whether the table may be in the kernel."""
        return self._fence is not None or os.path.exists(self._note)

    def has_lapsed(self) -> bool:
        """Return whether the deadline of an earlier watchdog has passed. Raises `OSError`."""
        return self.may_exist and KernelFence(self._name, _run, boot_ms).has_lapsed

    def follow(self, addresses: Sequence[str], until_ms: int) -> None:
        """Let these addresses send until `until_ms` at the latest. Raises `OSError`."""
        if self._fence is None:
            self._note.touch()
            self._fence = KernelFence(self._name, _run, boot_ms, addresses)
        self._fence.follow(until_ms)

    def remove(self) -> None:
        """Remove the table, also that of an earlier process."""
        try:
            if self.may_exist:
                KernelFence(self._name, _run, boot_ms).remove()
                self._fence = None
                self._note.unlink(missing_ok=True)
        except OSError as error:
            log.warning("task=%s keeps its rules on the host: %s", self._name, error)


def _run(commands: str) -> str:
    with closing(Nftables()) as nftables:
        return nftables.run(commands)
