"""Faults of hosts: their processes, clocks and disks."""

from functools import partial

from meshswarm.forecast.disk import SYNC_MS
from meshswarm.forecast.hosts import ELECTION_MS, Host
from meshswarm.ids import NodeId
from tools.sim.faults.context import FaultContext

AWAY_MS, STEP_MS = ELECTION_MS - 150, 50
"""How long a paused leader waits for a new leader, and how often it is checked.

A leader that is paused for longer than that gives up leadership as soon as it continues.
"""

HELPERS_SHARE = 0.5
"""The share of disk wipes that hit a manager which has just voted for a new leader."""

# --- processes --------------------------------------------------------------------------------


def crash(context: FaultContext) -> str:
    """Kill the process of one node. Its tasks continue."""
    return context.kill([context.pick_host().id], power=False)


def crash_in_io(context: FaultContext) -> str:
    """Kill a manager in the middle of its work, before a random one of its next I/O calls.

    Earlier I/O calls have happened or are on their way; later ones never happen.
    """
    host = context.pick_manager()
    if host.loop is None:
        return ""
    power, calls = context.rng.random() < 0.3, context.rng.randrange(1, 40)
    host.loop.crash_after = calls, partial(_die, context, host, power)
    return f"{host.id} within {calls} calls"


def _die(context: FaultContext, host: Host, power: bool) -> None:
    context.world.trace.log("death", f"{host.id} in the midst of its work")
    context.kill([host.id], power=power)


def power(context: FaultContext) -> str:
    """Cut the power of one host. All its tasks end."""
    return context.kill([context.pick_host().id], power=True)


def blackout(context: FaultContext) -> str:
    """Cut the power of all hosts at once."""
    return context.kill(list(context.world.hosts), power=True)


def pause(context: FaultContext) -> str:
    """Pause the process of one node for a while."""
    host = context.pick_host()
    if host.loop is None or host.loop.is_paused:
        return ""
    host.loop.pause()
    return f"{host.id} for {context.later(host.loop.resume)} ms"


# --- clocks -----------------------------------------------------------------------------------


def clock_jump(context: FaultContext) -> str:
    """Set the wall clock of one host forward or back."""
    host, by_ms = context.pick_host(), context.rng.choice((100, 5_000, 3_600_000))
    by_ms *= context.rng.choice((-1, 1))
    host.skew_ms += by_ms
    host.disturb()
    return f"{host.id} by {by_ms} ms"


def clock_drift(context: FaultContext) -> str:
    """Let the wall clock of one host run fast or slow for a while."""
    host, clock_rate = context.pick_host(), context.rng.choice((0.5, 0.9, 1.1, 2.0))
    host.set_clock_rate(clock_rate)
    return f"{host.id} at {clock_rate} for {context.later(partial(host.set_clock_rate, 1.0))} ms"


# --- disks ------------------------------------------------------------------------------------


def slow_disk(context: FaultContext) -> str:
    """Let each sync of one disk take long for a while."""
    disk, name = (host := context.pick_manager()).disk, host.id
    disk.sync_ms = context.rng.choice(((20, 100), (200, 900), (1_500, 3_000)))
    return (
        f"{name} {disk.sync_ms} for {context.later(partial(setattr, disk, 'sync_ms', SYNC_MS))} ms"
    )


def stall(context: FaultContext) -> str:
    """Let no sync of one disk finish for a while."""
    host, duration_ms = context.pick_manager(), context.duration_ms()
    host.disk.stalled_until_ms = context.world.clock.now_ms + duration_ms
    return f"{host.id} for {duration_ms} ms"


def sync_fails(context: FaultContext) -> str:
    """Let the next sync of one disk fail. The manager ends, and starts again later."""
    host = context.pick_manager()
    if not host.is_up:
        return ""
    host.disk.sync_fails = True
    context.later(partial(context.start, host.id))
    return host.id


def disk_full(context: FaultContext) -> str:
    """Fill one disk up to its watermark or completely, for a while.

    Then start its manager if it died.
    """
    host = context.pick_manager()
    disk = host.disk
    disk.is_low, disk.is_full = True, context.rng.random() < 0.5
    duration_ms = context.later(partial(_free_space, context, host))
    return f"{host.id} {'has no room' if disk.is_full else 'is low'} for {duration_ms} ms"


def _free_space(context: FaultContext, host: Host) -> None:
    host.disk.is_low = host.disk.is_full = False
    context.start(host.id)


def damage(context: FaultContext) -> str:
    """Kill a manager and make its log unreadable.

    Enough voters with a complete log always remain (`World.has_sound_quorum`).
    """
    host = context.pick_manager()
    if not context.world.has_sound_quorum(without=[host.id]):
        return ""
    context.kill([host.id], power=False)
    host.disk.lose_log()
    context.world.checkers.lost(host.id)
    return host.id


def old_snapshot(context: FaultContext) -> str:
    """Kill a manager and make its newest snapshot unreadable.

    It starts from the previous one, if any.
    """
    host = context.pick_manager()
    if host.disk.snapshot is None or not context.world.has_sound_quorum(without=[host.id]):
        return ""
    context.kill([host.id], power=False)
    if host.disk.lose_snapshot():
        context.world.checkers.lost(host.id)
    return f"{host.id}, which is left with {host.disk.meta}"


def wipe(context: FaultContext) -> str:
    """Kill a manager and delete everything on its disk, also term and vote.

    Enough others keep theirs.
    """
    if context.rng.random() < HELPERS_SHARE and (what := _wipe_a_helper(context)):
        return what
    host = context.pick_manager()
    if not _may_lose_all(context, host):
        return ""
    context.kill([host.id], power=False)
    _lose_all(context, host)
    return host.id


def _wipe_a_helper(context: FaultContext) -> str:
    """Wipe the disk of a manager that has just elected a new leader.

    The old leader is paused until then. When it continues, it does not know of the new leader,
    which is cut off, and the wiped manager has forgotten its vote.
    """
    leader = context.leader()
    if leader is None or (loop := context.world.hosts[leader.id].loop) is None or loop.is_paused:
        return ""
    pairs = context.links_of(leader.id)
    context.world.network.cuts |= pairs
    loop.pause()
    context.loop.after(STEP_MS, partial(_await_new, context, leader.id, pairs, AWAY_MS))
    return f"one that helps to replace {leader.id}"


def _await_new(
    context: FaultContext, old: NodeId, pairs: set[tuple[str, str]], left_ms: int
) -> None:
    """Let the old leader continue when there is a new one, or after `left_ms`."""
    new = _another(context, old)
    if new is None and left_ms > 0:
        again = partial(_await_new, context, old, pairs, left_ms - STEP_MS)
        context.loop.after(STEP_MS, again)
    else:
        context.loop.after(context.rng.randrange(100), partial(_come_back, context, old, pairs))


def _come_back(context: FaultContext, old: NodeId, pairs: set[tuple[str, str]]) -> None:
    world, cuts = context.world, context.world.network.cuts
    cuts -= pairs
    new = _another(context, old)
    helpers = [
        host
        for node, host in world.hosts.items()
        if node in world.shape.manager_ids and node not in (old, new) and host.is_up
    ]
    helper = context.rng.choice(helpers) if helpers else None
    if new is not None and helper is not None and _may_lose_all(context, helper):
        away = context.links_of(new)
        cuts |= away
        context.later(partial(cuts.difference_update, away))
        world.kill(helper.id)
        _lose_all(context, helper)
        context.loop.after(
            context.rng.randrange(20, ELECTION_MS // 2), partial(context.start, helper.id)
        )
    if (loop := world.hosts[old].loop) is not None:
        loop.resume()


def _another(context: FaultContext, old: NodeId) -> NodeId | None:
    return next(
        (manager.id for manager in context.world.managers() if manager.leads and manager.id != old),
        None,
    )


def _may_lose_all(context: FaultContext, host: Host) -> bool:
    """Return whether the host has a log, and the others still have a quorum of complete logs."""
    sound = context.world.has_sound_quorum(without=[host.id], founders=True)
    return sound and not host.disk.is_blank


def _lose_all(context: FaultContext, host: Host) -> None:
    context.world.trace.log("wipe", host.id)
    host.disk.wipe()
    context.world.checkers.lost(host.id, term_and_vote=True)
