"""Faults of the network: cuts, held-back messages and bad lines."""

from collections.abc import Set
from functools import partial

from tools.sim.faults.context import FaultContext
from tools.sim.network import Weather


def split(context: FaultContext) -> str:
    """Cut some nodes and users off from all others."""
    if len(context.world.hosts) < 2:
        return ""
    users = [user.id for user in context.world.users if context.rng.random() < 0.5]
    size = context.rng.randrange(1, len(context.world.hosts))
    return _cut_off(context, {*context.pick_nodes(size), *users})


def isolate(context: FaultContext) -> str:
    """Cut one node off from the other nodes. Usually, users still reach it."""
    users = {user.id for user in context.world.users} if context.rng.random() < 0.8 else set[str]()
    return _cut_off(context, {context.pick_host().id}, spared=users)


def _cut_off(context: FaultContext, inside: set[str], spared: Set[str] = frozenset()) -> str:
    outside = [name for name in context.all_ids() if name not in inside | spared]
    pairs = {(a, b) for a in inside for b in outside}
    return f"{' '.join(sorted(inside))} {_cut(context, pairs | {(b, a) for a, b in pairs})}"


def unlink(context: FaultContext) -> str:
    """Cut the link between two nodes. Both still reach all others."""
    if len(context.world.hosts) < 2:
        return ""
    one, other = context.pick_nodes(2)
    return f"{one} and {other} {_cut(context, {(one, other), (other, one)})}"


def one_way(context: FaultContext) -> str:
    """Lose everything that a node sends to some others. Their messages still arrive."""
    node = context.pick_host().id
    others = [name for name in context.all_ids() if name != node]
    if not others:
        return ""
    deaf = context.rng.sample(others, context.rng.randrange(1, len(others) + 1))
    return f"{node} is not heard by {' '.join(deaf)} {_cut(context, {(node, o) for o in deaf})}"


def _cut(context: FaultContext, pairs: set[tuple[str, str]]) -> str:
    cuts = context.world.network.cuts
    cuts |= pairs
    return f"for {context.later(partial(cuts.difference_update, pairs))} ms"


def flap(context: FaultContext) -> str:
    """Cut one node off several times, each time for long enough to make it down."""
    node, times = context.pick_host().id, context.rng.randrange(2, 6)
    pairs, cuts, at_ms = context.links_of(node), context.world.network.cuts, 0
    for _ in range(times):
        context.loop.after(at_ms, partial(cuts.update, pairs))
        at_ms += context.rng.randrange(4_000, 7_000)
        context.loop.after(at_ms, partial(cuts.difference_update, pairs))
        at_ms += context.rng.randrange(500, 3_000)
    return f"{node}, {times} times in {at_ms} ms"


def silence(context: FaultContext) -> str:
    """Cut most nodes off from everybody, also from each other."""
    nodes = list(context.world.hosts)
    cut = context.pick_nodes(context.rng.randrange(len(nodes) // 2, len(nodes)))
    pairs = {(str(a), b) for a in cut for b in context.all_ids() if a != b}
    pairs |= {(b, a) for a, b in pairs}
    cuts, duration_ms = context.world.network.cuts, context.rng.randrange(3_000, 20_000)
    cuts |= pairs
    context.loop.after(duration_ms, partial(cuts.difference_update, pairs))
    return f"{' '.join(sorted(cut))} for {duration_ms} ms"


def clog(context: FaultContext) -> str:
    """Hold back what a node sends to some others, then deliver it all at once."""
    (node,) = context.pick_nodes(1)
    others = [name for name in context.all_ids() if name != node]
    if not others:
        return ""
    stuck = context.rng.sample(others, context.rng.randrange(1, len(others) + 1))
    leader = context.leader()
    if leader is not None and leader.id not in (node, *stuck):
        stuck.append(leader.id)
    network, duration_ms = context.world.network, context.duration_ms()
    until_ms = context.world.clock.now_ms + duration_ms
    for other in stuck:
        network.clogs[node, other] = max(until_ms, network.clogs.get((node, other), 0))
    context.loop.after(duration_ms, network.forget_clogs)
    return f"{node} to {' '.join(stuck)} for {duration_ms} ms"


def storm(context: FaultContext) -> str:
    """Lose, delay, repeat and reorder messages for a while."""
    network, rng = context.world.network, context.rng
    network.weather = Weather(
        loss=rng.choice((0.0, 0.05, 0.3)),
        duplication=rng.choice((0.0, 0.05, 0.3)),
        delay_ms=rng.choice(((1, 3), (5, 60), (50, 400))),
        gusts=rng.choice((0.0, 0.1, 0.5)),
    )
    duration_ms = context.later(partial(setattr, network, "weather", Weather()))
    return f"{network.weather} for {duration_ms} ms"
