"""Run one seed: first with faults, when no rule may be broken, then without, until all has
settled."""

import random

from attrs import frozen

from meshswarm.forecast import hosts
from meshswarm.forecast.clock import Violation, describe
from meshswarm.forecast.hosts import ELECTION_MS, Shape
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId
from tools.sim.faults import drawing as faults
from tools.sim.faults.drawing import Faults
from tools.sim.world import World

SAFETY_MS = 60_000
"""The default duration of the faults."""

LIVENESS_MS = 180_000
"""How long the cluster may take to settle after the faults."""

REST_MS = 10_000
"""How long nothing may change before the cluster counts as settled."""

ELECT_MS = 10 * ELECTION_MS
"""How long the managers may take to elect a leader after the faults."""

BARE_SHARE = 0.9
"""The share of bare worlds. They are faster than whole ones, and show most bugs."""

STEP_MS = 500
"""The pause between two checks whether the cluster has settled."""


@frozen(kw_only=True)
class Result:
    """The result of one run."""

    seed: int
    world: str
    """`bare`, `whole`, `ideal`, `standby`, `postgres` or `placement`."""
    violation: str | None
    """The rule that was broken; None if none was."""
    digest: str
    """A hash of everything that happened. Equal runs have equal hashes."""
    simulated_ms: int
    whole_after_ms: int
    """The time from the end of the faults until the cluster had settled."""
    counts: dict[str, int]
    """How often each kind of event happened."""


def run(
    seed: int,
    *,
    safety_ms: int = SAFETY_MS,
    managers: int = 3,
    kinds: tuple[faults.Fault, ...] | None = None,
    is_bare: bool | None = None,
    listener: Listener | None = None,
) -> Result:
    """Run a seed and return the result.

    `kinds` are the faults that may happen. `is_bare` chooses between a bare and a whole world. None
    leaves the choice to chance.
    """
    rng = random.Random(f"{seed} {managers}")
    bare_by_chance = rng.random() < BARE_SHARE
    drawn = hosts.random_shape(
        rng, managers, is_bare=bare_by_chance if is_bare is None else is_bare
    )
    chosen = faults.random_kinds(rng, is_bare=drawn.is_bare)
    if kinds is not None:
        chosen = list(kinds)
    world = World(rng, drawn, listener)
    world.trace.log("world", f"{drawn}")
    violation, whole_after_ms = None, 0
    try:
        whole_after_ms = _both_phases(world, chosen, safety_ms)
    except (Violation, AssertionError) as broken:
        violation = describe(broken)
        world.trace.log("violation", violation)
    world.end()
    return result_of(seed, "bare" if drawn.is_bare else "whole", world, violation, whole_after_ms)


def idle(seed: int, *, managers: int = 3, simulated_ms: int, is_bare: bool = False) -> Result:
    """Run a cluster without workers, users and faults, to measure the speed of the simulation."""
    calm = Shape(managers=managers, workers=0, clients=0, is_bare=is_bare)
    world = World(random.Random(seed), calm)
    world.clock.run_until(simulated_ms)
    world.end()
    return result_of(seed, "bare" if is_bare else "whole", world, None, 0)


def _both_phases(world: World, kinds: list[faults.Fault], safety_ms: int) -> int:
    """Run both phases.

    Return how long the cluster took to settle. Raise `Violation` if a rule is broken.
    """
    trouble = None
    if kinds:
        pause_ms = world.rng.choice((500, 1_500, 3_000))
        trouble = Faults(world, kinds, pause_ms)
    world.clock.run_until(safety_ms)
    if trouble is not None:
        trouble.calm()
    for user in world.users:
        user.rest()
    dead = _kill_some_for_good(world)
    world.trace.log("calm", f"for good down: {' '.join(dead) or 'nobody'}")
    return _await_rest(world, dead)


def _kill_some_for_good(world: World) -> list[NodeId]:
    """Cut the power of some random nodes, and return them.

    Most nodes stay up, and so do enough voters with a complete log.
    """
    nodes = [node for node in world.hosts if node not in world.removed]
    dead = world.rng.sample(nodes, world.rng.randrange((len(world.hosts) - 1) // 2 + 1))
    while dead and not world.has_sound_quorum(without=dead):
        dead.pop()
    for node in dead:
        world.kill(node, power=True)
    return dead


def _await_rest(world: World, dead: list[NodeId]) -> int:
    """Wait until all is as users asked and nothing changes any more. Return how long that took."""
    states, began_ms = world.checkers.states, world.clock.now_ms
    changes, rested_ms, took_ms = -1, 0, 0
    while rested_ms < REST_MS:
        world.clock.run_until(world.clock.now_ms + STEP_MS)
        waited_ms = world.clock.now_ms - began_ms
        if waited_ms >= ELECT_MS and not any(manager.leads for manager in world.managers()):
            raise Violation(f"no leader {waited_ms} ms after the faults")
        reasons = world.unsettled(dead)
        if not reasons and states.changes == changes:
            rested_ms += STEP_MS
            continue
        if waited_ms >= LIVENESS_MS:
            what = "; ".join(reasons[:8]) or "the state still changes"
            raise Violation(f"not settled {waited_ms} ms after the faults: {what}")
        changes, rested_ms, took_ms = states.changes, 0, waited_ms
    world.checkers.registers.check()
    world.trace.log("whole", f"after {took_ms} ms")
    return took_ms


def result_of(
    seed: int, kind: str, world: World, violation: str | None, whole_after_ms: int
) -> Result:
    """Return the result of a run in a world of this kind."""
    return Result(
        seed=seed,
        world=kind,
        violation=violation,
        digest=world.trace.digest,
        simulated_ms=world.clock.now_ms,
        whole_after_ms=whole_after_ms,
        counts=dict(world.trace.counts),
    )
