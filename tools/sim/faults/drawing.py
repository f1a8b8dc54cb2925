"""The faults of a run. Each run draws which kinds may happen in it.

Every fault ends by itself, and `calm` ends all of them at once. The functions that make the faults
are in `network_faults`, `host_faults` and `cluster_faults`.
"""

import random
from collections.abc import Sequence
from enum import Enum

from meshswarm.agent.task_record import HeldState
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.disk import SYNC_MS
from meshswarm.model.task import Health
from tools.sim.faults import cluster as cluster_faults
from tools.sim.faults import hosts as host_faults
from tools.sim.faults import members as member_faults
from tools.sim.faults import network as network_faults
from tools.sim.faults.context import FaultContext, FaultFunction
from tools.sim.network import Weather
from tools.sim.world import World


class Fault(Enum):
    """The kinds of faults, each with the real event that it stands for."""

    CRASH = "crash"
    """`kill -9`, or a bug that ends the process."""
    CRASH_IN_IO = "crash_in_io"
    """A crash between two I/O calls, for example after a message was sent and before its content
    was saved."""
    POWER = "power"
    """A power cut at one host."""
    BLACKOUT = "blackout"
    """A power cut at all hosts: only synced data remains."""
    PAUSE = "pause"
    """SIGSTOP, a suspended machine, or heavy swapping. Afterwards everything that waited happens at
    once."""
    SPLIT = "split"
    """A switch or a line between two parts of the network fails, in both directions."""
    ISOLATE = "isolate"
    """The network cable of one host is unplugged."""
    UNLINK = "unlink"
    """Two hosts can't reach each other, but all others reach both."""
    ONE_WAY = "one_way"
    """A wrong firewall rule or route blocks one direction."""
    CLOG = "clog"
    """A connection hangs, then delivers its queue at once: old messages arrive late."""
    STORM = "storm"
    """A bad line: messages are lost, repeated, delayed and reordered."""
    SLOW_DISK = "slow_disk"
    """A busy or failing disk."""
    STALL = "stall"
    """fsync hangs: a disk controller resets, or a network disk is unreachable for a while."""
    SYNC_FAILS = "sync_fails"
    """fsync reports an error once. The data that it should have saved can't be trusted."""
    DISK_FULL = "disk_full"
    """Free space falls below the watermark, where proposals are refused, or to zero."""
    DAMAGE = "damage"
    """Damaged or misdirected sectors in the log or in the journal's mark."""
    OLD_SNAPSHOT = "old_snapshot"
    """Damaged sectors in the newest snapshot."""
    WIPE = "wipe"
    """The data directory is lost, and the node starts again as if it were new."""
    CLOCK_JUMP = "clock_jump"
    """A person or a wrong time server sets the clock."""
    CLOCK_DRIFT = "clock_drift"
    """The clock runs fast or slow."""
    HAND_OVER = "hand_over"
    """An operator transfers leadership."""
    MEMBERS = "members"
    """An operator adds, promotes, demotes or removes managers."""
    TASK_ENDS = "task_ends"
    """A program exits, crashes or is killed for lack of memory."""
    TASK_VANISHES = "task_vanishes"
    """A person removes a container by hand."""
    RUNTIME_FAILS = "runtime_fails"
    """The container engine returns errors."""
    STUBBORN = "stubborn"
    """A program ignores its stop signal."""
    UNREADY = "unready"
    """A program waits for another one, and fails its readiness probe meanwhile."""
    FLAP = "flap"
    """A loose cable: one host is reachable and unreachable in turns."""
    SILENCE = "silence"
    """The switch to which most hosts are connected fails."""


_FUNCTIONS: dict[Fault, FaultFunction] = {
    Fault.CRASH: host_faults.crash,
    Fault.CRASH_IN_IO: host_faults.crash_in_io,
    Fault.POWER: host_faults.power,
    Fault.BLACKOUT: host_faults.blackout,
    Fault.PAUSE: host_faults.pause,
    Fault.SPLIT: network_faults.split,
    Fault.ISOLATE: network_faults.isolate,
    Fault.UNLINK: network_faults.unlink,
    Fault.ONE_WAY: network_faults.one_way,
    Fault.CLOG: network_faults.clog,
    Fault.STORM: network_faults.storm,
    Fault.SLOW_DISK: host_faults.slow_disk,
    Fault.STALL: host_faults.stall,
    Fault.SYNC_FAILS: host_faults.sync_fails,
    Fault.DISK_FULL: host_faults.disk_full,
    Fault.DAMAGE: host_faults.damage,
    Fault.OLD_SNAPSHOT: host_faults.old_snapshot,
    Fault.WIPE: host_faults.wipe,
    Fault.CLOCK_JUMP: host_faults.clock_jump,
    Fault.CLOCK_DRIFT: host_faults.clock_drift,
    Fault.HAND_OVER: cluster_faults.hand_over,
    Fault.MEMBERS: member_faults.members,
    Fault.TASK_ENDS: cluster_faults.task_ends,
    Fault.TASK_VANISHES: cluster_faults.task_vanishes,
    Fault.RUNTIME_FAILS: cluster_faults.runtime_fails,
    Fault.STUBBORN: cluster_faults.stubborn,
    Fault.UNREADY: cluster_faults.unready,
    Fault.FLAP: network_faults.flap,
    Fault.SILENCE: network_faults.silence,
}

_OF_TASKS = {Fault.TASK_ENDS, Fault.TASK_VANISHES, Fault.RUNTIME_FAILS, Fault.STUBBORN}
_LATER = {Fault.UNREADY, Fault.FLAP, Fault.SILENCE}
"""Kinds that were added later. Bare worlds don't draw them, so that old seeds give the same runs.
"""

NEEDS_TASKS = _OF_TASKS | _LATER
"""Kinds that make no sense in a bare world, which has no tasks."""


class Faults:
    """Makes random faults of the given kinds until `calm` is called."""

    def __init__(self, world: World, kinds: Sequence[Fault], pause_ms: int) -> None:
        rng = random.Random(world.rng.getrandbits(64))
        self._context = FaultContext(world, rng, EventLoop(world.clock), pause_ms)
        self._kinds = kinds
        self._context.loop.spawn(self._go_on())

    def calm(self) -> None:
        """End all faults: start every node, connect every link and repair every disk.

        Clocks that have jumped are set right in half of the runs.
        """
        self._context.loop.end()
        world = self._context.world
        world.network.cuts.clear()
        world.network.clogs.clear()
        world.network.weather = Weather()
        sets_clocks = Fault.CLOCK_JUMP in self._kinds and self._context.rng.random() < 0.5
        for node_id, host in world.hosts.items():
            disk = host.disk
            disk.sync_ms, disk.stalled_until_ms = SYNC_MS, 0
            disk.is_low = disk.is_full = disk.sync_fails = False
            host.set_clock_rate(1.0)
            host.skew_ms = 0 if sets_clocks else host.skew_ms
            host.runtime.stubborn.clear()
            for held in host.runtime.board.all():
                if held.health is Health.NOT_READY and held.state is HeldState.RUNNING:
                    host.runtime.feel(held.task_id, Health.NONE)
            if host.loop is not None and disk.is_failing:
                world.kill(node_id)  # its process is about to end by itself
            if host.loop is None:
                world.start(node_id)
            else:
                host.loop.crash_after = None
                host.loop.resume()

    async def _go_on(self) -> None:
        context = self._context
        while True:
            await context.loop.sleep(context.rng.randrange(1, 2 * context.pause_ms))
            kind = context.rng.choice(self._kinds)
            what = _FUNCTIONS[kind](context)
            if what:
                context.world.trace.log("fault", f"{kind.value}: {what}")
                context.world.trace.counts[f"of {kind.value}"] += 1


def random_kinds(rng: random.Random, *, is_bare: bool) -> list[Fault]:
    """Draw the kinds of faults for one run.

    Some runs get only a few kinds, and so test these alone.
    """
    share = rng.choice((0.15, 0.3, 0.6, 1.0))
    drawn_of = [kind for kind in Fault if not (is_bare and kind in _LATER)]
    kinds = [kind for kind in drawn_of if rng.random() < share]
    return [kind for kind in kinds if not (is_bare and kind in NEEDS_TASKS)] or [Fault.CRASH]
