"""Run one seed: until the groups are whole, then with faults, then until they are whole again."""

import asyncio
import logging
import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from meshswarm.control.standby.wanted import volumes_in
from meshswarm.forecast.clock import Violation, describe
from meshswarm.forecast.hosts import Shape
from meshswarm.forecast.trace import Listener
from meshswarm.store.lookups.volume_groups import groups_by_volume
from tools.sim.checkers.control import slot_faults
from tools.sim.run import SAFETY_MS, STEP_MS, Result, result_of
from tools.sim.standby.faults import StandbyFaults
from tools.sim.standby.storage import NO_POOL
from tools.sim.standby.users import StandbyUser
from tools.sim.standby.verdicts import Verdicts
from tools.sim.standby.world import StandbyWorld

SIZES = ((1, 2), (1, 2), (1, 3), (1, 3), (3, 0), (3, 0), (3, 1))
"""The numbers of managers and workers from which a seed chooses."""

GENTLE_SHARE = 0.15
"""The share of the seeds whose faults must be harmless."""

LAST_CUT_SHARE = 0.5
"""The share of the seeds that end with the power cut of a primary, if all is well by then."""

LIVENESS_MS = 150_000
"""How long the cluster may take to become whole."""


class Cast(NamedTuple):
    """The classes that make one kind of world."""

    name: str
    world: type[StandbyWorld]
    user: type[StandbyUser]
    faults: type[StandbyFaults]
    sizes: tuple[tuple[int, int], ...] = SIZES


def run(
    seed: int,
    *,
    cast: Cast,
    safety_ms: int = SAFETY_MS,
    listener: Listener | None = None,
) -> Result:
    """Run a seed with `safety_ms` of faults, and return the result."""
    rng = random.Random(f"{cast.name} {seed}")
    managers, workers = rng.choice(cast.sizes)
    skew_ms = rng.choice((0, 1_000, 3_600_000))
    shape = Shape(managers=managers, workers=workers, clients=0, skew_ms=skew_ms)
    violation, whole_after_ms = None, 0
    with _no_logged_errors():
        world = cast.world(rng, shape, listener)
        try:
            whole_after_ms = _all_phases(world, safety_ms, cast)
        except (Violation, AssertionError) as broken:
            violation = describe(broken)
            world.trace.log("violation", violation)
        world.end()
    return result_of(seed, cast.name, world, violation, whole_after_ms)


def _all_phases(world: StandbyWorld, safety_ms: int, cast: Cast) -> int:
    """Return how long the cluster took to become whole after the faults."""
    is_gentle, (first, *others) = world.rng.random() < GENTLE_SHARE, world.standby_hosts.values()
    has_spare = world.shape.managers == 1 and len(others) > 1
    if has_spare and world.rng.random() < (0.9 if len(others) > 2 else 0.7):
        first.storage.facts = NO_POOL
    world.trace.log("gentle world" if is_gentle else "harsh world", " ".join(world.hosts))
    user, verdicts = cast.user(world), Verdicts(world)
    _await_whole(world, user, verdicts)
    faults, user.is_resting = cast.faults(world, is_gentle=is_gentle), is_gentle
    verdicts.watch(safety_ms)
    world.trace.log("calm", "all faults end")
    faults.calm()
    user.is_resting = True
    whole_after_ms = _await_whole(world, user, verdicts)
    if world.rng.random() < LAST_CUT_SHARE:
        verdicts.lose_a_primary()
        _await_whole(world, user, verdicts)
    return whole_after_ms


def _await_whole(world: StandbyWorld, user: StandbyUser, verdicts: Verdicts) -> int:
    began_ms = world.clock.now_ms
    while True:
        verdicts.watch(2 * STEP_MS)
        waited_ms = world.clock.now_ms - began_ms
        reason = next(_unsettled(world, user), None) or next(verdicts.errors(), None)
        if reason is None:
            return waited_ms
        if waited_ms >= LIVENESS_MS:
            raise Violation(f"not whole after {waited_ms} ms: {reason}")


def _unsettled(world: StandbyWorld, user: StandbyUser) -> Iterator[str]:
    view, answering = world.ledger.view, world.ledger.check_answering()
    for spec in user.specs.values():
        for name in volumes_in(spec, 1):
            if name not in answering:
                yield f"{name} does not answer"
            if spec.standby and name not in groups_by_volume(view):
                yield f"{name} has no standby"
    if (command := user.next_chore(view)) is not None:
        yield f"the user has yet to send {command}"
    yield from user.unsettled(view)
    yield from slot_faults(view, world.hosts)
    yield from world.ledger.unsettled()


class _Strict(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        """Raise `Violation` if a living process logs an exception."""
        if record.exc_info and not asyncio.get_running_loop().is_closed():
            raise Violation(self.format(record))


@contextmanager
def _no_logged_errors() -> Iterator[None]:
    """End the run at an exception that an agent only logs, and drop all other messages."""
    logger, handler = logging.getLogger("meshswarm"), _Strict()
    logger.addHandler(handler)
    propagates, logger.propagate = logger.propagate, False
    try:
        yield
    finally:
        logger.propagate = propagates
        logger.removeHandler(handler)
