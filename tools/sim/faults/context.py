"""Give functions what they need to make a fault: the world, random choices, and a way to end the
fault later."""

import random
from collections.abc import Callable, Sequence
from functools import partial

from attrs import frozen

from meshswarm.forecast.clock import EventLoop, Work
from meshswarm.forecast.hosts import Host
from meshswarm.ids import NodeId
from tools.sim.process import Process
from tools.sim.world import World

LONGEST_MS = 8_000
"""The longest duration of a fault in worlds with few faults."""

PAUSES = 3
"""In worlds with many faults, a fault lasts at most this many average pauses between faults.

If everything were broken at once, there would be no leader, and nothing more could break.
"""


LEADERS_SHARE = 0.5
"""The share of faults of a single node that hit the leader."""


@frozen
class FaultContext:
    """The world in which faults are made.

    `loop` belongs to the fault generator. Actions that are scheduled there are dropped when the
    faults end.
    """

    world: World
    rng: random.Random
    loop: EventLoop
    pause_ms: int
    """The average time between two faults."""

    def pick_nodes(self, count: int) -> list[NodeId]:
        """Return `count` random nodes, managers or workers."""
        return self.rng.sample(list(self.world.hosts), count)

    def pick_host(self) -> Host:
        """Return a random host, often the leader's, because most things depend on it."""
        return self._leaders_host() or self.world.hosts[self.pick_nodes(1)[0]]

    def pick_manager(self) -> Host:
        """Return the host of a random manager, member or not. It is often the leader's."""
        any_manager = NodeId(self.rng.choice(self.world.shape.manager_ids))
        return self._leaders_host() or self.world.hosts[any_manager]

    def _leaders_host(self) -> Host | None:
        leader = self.leader() if self.rng.random() < LEADERS_SHARE else None
        return None if leader is None else self.world.hosts[leader.id]

    def leader(self) -> Process | None:
        """Return the first manager that believes it leads; None if there is none."""
        return next((manager for manager in self.world.managers() if manager.leads), None)

    def all_ids(self) -> list[str]:
        """Return the ids of all nodes and users."""
        return [*self.world.hosts, *(user.id for user in self.world.users)]

    def links_of(self, node: NodeId) -> set[tuple[str, str]]:
        """Return the paths between this node and all others, in both directions."""
        others = [name for name in self.all_ids() if name != node]
        return {(node, other) for other in others} | {(other, node) for other in others}

    def duration_ms(self) -> int:
        """Return a random duration, usually short."""
        return int(min(LONGEST_MS, PAUSES * self.pause_ms) * self.rng.random() ** 1.5) + 20

    def later(self, work: Work) -> int:
        """Run `work` after a random duration, to end a fault.

        Return that duration in milliseconds.
        """
        duration_ms = self.duration_ms()
        self.loop.after(duration_ms, work)
        return duration_ms

    def kill(self, nodes: Sequence[NodeId], *, power: bool) -> str:
        """Kill these nodes for a while. Return the names of those that were running."""
        killed = [node for node in nodes if self.world.hosts[node].is_up]
        for node in killed:
            self.world.kill(node, power=power)
            self.later(partial(self.start, node))
        return " ".join(killed)

    def start(self, node: NodeId) -> None:
        """Start a node, unless it runs or its disk is full."""
        host = self.world.hosts[node]
        if not host.is_up and not host.disk.is_full:
            self.world.trace.log("start", node)
            self.world.start(node)


FaultFunction = Callable[[FaultContext], str]
"""Makes a fault. Returns a description, or an empty string if the fault is not possible now."""
