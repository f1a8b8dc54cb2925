"""Define the order in which the kernel kills processes when a host runs out of memory.

The values are for `oom_score_adj` (proc(5)), which adds thousandths of the host's memory to the
size of a process. Many hosts refuse values below 0, so the order must hold with the node at 0.
"""

from meshswarm.model.entry import ENTRY

EXPENDABLE = 1_000
"""Builds and background work, which can be repeated."""

TASK = 500

NODE = -900
"""The node, and by inheritance its watchdog and the programs for its network and volumes."""

REPORTED_S = 900
"""How long a node reports that its host has run out of memory."""


def score_of(service_name: str) -> int:
    """Return the score of a task whose service sets none. The entry outlasts other tasks."""
    return 0 if service_name == ENTRY else TASK
