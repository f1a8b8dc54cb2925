"""Runs of ideal worlds, of two kinds.

- *Wild*: users send random commands while nodes, tasks and leaders fail. No rule may be broken, and
  after the faults the cluster must reach the state that users asked for.
- *Rollout*: the same rollout runs twice, first without faults, then with failing leaders and nodes.
  Both must end in the same phase, for the same reason, and with the same revision, spec and slots.
"""

import random
from collections.abc import Callable

from attrs import evolve, frozen

from meshswarm.agent.task_record import Exit, HeldState
from meshswarm.forecast.clock import EventLoop, Violation, describe
from meshswarm.forecast.hosts import Host
from meshswarm.forecast.ideal import CommitTiming
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.rollout import (
    FailureAction,
    RolloutPhase,
    RolloutReason,
    UpdateOrder,
    UpdatePolicy,
)
from meshswarm.model.service import (
    HealthCheck,
    Mode,
    RestartPolicy,
    RuntimeKind,
    ServiceSpec,
    TaskSpec,
)
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import Health, Reason
from meshswarm.store.commands import PutStack
from meshswarm.store.view import View
from tools.sim.clients import CommandGenerator
from tools.sim.faults import ideal as ideal_faults
from tools.sim.faults.ideal import HARMLESS_TO_TASKS, IdealFault, IdealFaults
from tools.sim.ideal_world import IdealShape, IdealWorld
from tools.sim.run import Result

WILD_SHARE = 0.5

CALMS_MS = (None, None, 1_000, 10_000)
"""How long a node must be ready before leaders move tasks to it unasked; None: they never do."""

DRAINABLE = 2
"""The number of nodes that users may drain and that may stay down. The others always have
capacity."""

DEAD_SHARE = 0.3
"""The share of these nodes that stay down after the faults."""

SAFETY_MS = 60_000
"""The default duration of the faults in a wild run."""

LIVENESS_MS = 180_000
"""How long the cluster may take to settle after the faults."""

REST_MS = 10_000
"""How long nothing may change before the cluster counts as settled."""

AFTERWARDS_MS = 60_000
"""The pause between the end of a rollout with faults and the comparison.

By then, nodes that were away are trusted again and run what they missed.
"""

STEP_MS = 500


def wild(world: IdealWorld, kinds: list[IdealFault], safety_ms: int) -> int:
    """Make faults for `safety_ms`, then wait until the cluster has settled.

    Return how long that took. Raise `Violation` if a rule is broken.
    """
    users = [_User(world) for _ in range(world.shape.users)]
    trouble = IdealFaults(world, kinds, world.rng.choice((300, 1_000, 2_500)))
    world.run_for(safety_ms)
    for user in users:
        user.loop.end()
    trouble.calm()
    dead = [node for node in [*world.hosts][-DRAINABLE:] if world.rng.random() < DEAD_SHARE]
    for node in dead:
        world.kill(node, power=True)
    world.trace.log("calm", f"for good down: {' '.join(dead) or 'nobody'}")
    return _await_rest(world, dead)


def _await_rest(world: IdealWorld, dead: list[NodeId]) -> int:
    """Wait until all is as users asked and nothing changes any more. Return how long that took."""
    began_ms, changes, rested_ms, took_ms = world.clock.now_ms, -1, 0, 0
    while rested_ms < REST_MS:
        world.run_for(STEP_MS)
        waited_ms = world.clock.now_ms - began_ms
        reasons = world.unsettled(dead)
        if not reasons and world.changes == changes:
            rested_ms += STEP_MS
            continue
        if waited_ms >= LIVENESS_MS:
            what = "; ".join(reasons[:8]) or "the state still changes"
            raise Violation(f"not settled {waited_ms} ms after the faults: {what}")
        changes, rested_ms, took_ms = world.changes, 0, waited_ms
    world.trace.log("whole", f"after {took_ms} ms")
    return took_ms


class _User:
    """Sends random commands that fit a view, which may be outdated when the command arrives."""

    def __init__(self, world: IdealWorld) -> None:
        self.loop = EventLoop(world.clock)
        self._world, self._rng = world, random.Random(world.rng.getrandbits(64))
        self._commands = CommandGenerator(self._rng, [*world.hosts][-DRAINABLE:])
        self.loop.spawn(self._use())

    async def _use(self) -> None:
        world, rng = self._world, self._rng
        while True:
            await self.loop.sleep(rng.randrange(100, world.shape.think_ms))
            command = self._commands.next(world.view)
            await self.loop.sleep(rng.randrange(200))
            if world.ideal.has_leader:
                outcome = world.ideal.commit(command)
                world.trace.log("ack", f"{type(command).__name__} at {outcome.index}")


# --- rollouts -----------------------------------------------------------------------------------


@frozen(kw_only=True)
class Behaviour:
    """The behaviour of all tasks of a new version."""

    exit: Exit | None = None
    """How they exit; None: they run on."""
    health: Health | None = None
    """The result of their health check; None: the check never ends."""
    after_ms: int = 0
    """The time from the start of a task to its exit or to the result of its health check."""

    @property
    def is_good(self) -> bool:
        """Whether the tasks become healthy and stay so."""
        return self.exit is None and self.health in (Health.NONE, Health.HEALTHY)


BEHAVIOURS = (
    Behaviour(health=Health.HEALTHY, after_ms=200),
    Behaviour(health=Health.HEALTHY, after_ms=4_000),
    Behaviour(health=Health.NONE),
    Behaviour(exit=Exit(code=3)),
    Behaviour(exit=Exit(code=1), after_ms=700),
    Behaviour(exit=Exit(code=None, failure=Reason.IMAGE_NOT_FOUND, message="no such image")),
    Behaviour(health=Health.UNHEALTHY, after_ms=300),
    Behaviour(health=None),
)


@frozen(kw_only=True)
class Scenario:
    """A rollout from a version that works to another one."""

    replicas: int
    """The number of tasks; 0: one on each node."""
    policy: UpdatePolicy
    behaviour: Behaviour

    def spec(self, version: str) -> StackSpec:
        """Return the stack at this version, with a second service that the rollout must not
        touch."""
        has_check = self.behaviour.health is not Health.NONE and self.behaviour.exit is None
        check = HealthCheck(test=("CMD", "true")) if has_check else None
        task = TaskSpec(
            runtime=RuntimeKind.DOCKER,
            image="shop",
            command=(version,),
            stop_grace_period_s=1.0,
            healthcheck=check,
            restart=RestartPolicy(max_delay_s=2.0),
        )
        web = ServiceSpec(
            name="shop_web",
            stack="shop",
            mode=Mode.REPLICATED if self.replicas else Mode.GLOBAL,
            replicas=self.replicas or 1,
            update=self.policy,
            rollback=evolve(self.policy, failure_action=FailureAction.PAUSE),
            task=task,
        )
        neighbour = evolve(task, command=("db",), healthcheck=None)
        db = ServiceSpec(name="shop_db", stack="shop", replicas=2, task=neighbour)
        return StackSpec(name="shop", services=(web, db))


def random_scenario(rng: random.Random) -> Scenario:
    """Draw a rollout. Its deadlines are longer than any fault of a node."""
    behaviour = rng.choice(BEHAVIOURS)
    return Scenario(
        replicas=rng.choice((0, 1, 2, 3, 5)),
        behaviour=behaviour,
        policy=UpdatePolicy(
            parallelism=rng.choice((0, 1, 1, 2)),
            delay_s=rng.choice((0.0, 0.0, 1.5)),
            order=rng.choice(tuple(UpdateOrder)),
            failure_action=rng.choice(tuple(FailureAction)),
            monitor_s=rng.choice((1.0, 4.0)),
            max_failure_ratio=rng.choice((0.0, 0.0, 0.5)),
            healthy_deadline_s=40.0,
            progress_deadline_s=240.0,
        ),
    )


@frozen(kw_only=True)
class RolloutEnd:
    """How a rollout ended."""

    phase: RolloutPhase
    reason: RolloutReason
    version: tuple[str, ...] | None
    """The command that the service's tasks run in the end."""
    revision: int
    slots: tuple[tuple[int, bool], ...]
    """The revision and health of each live task. Empty if the rollout failed, as the tasks then
    depend on chance."""
    neighbours: int
    """The number of healthy slots of the second service."""


def compare(
    world: IdealWorld, scenario: Scenario, kinds: list[IdealFault], expected: RolloutEnd
) -> None:
    """Run the rollout with faults. Raise `Violation` if it does not end as `expected`."""
    actual = run_scenario(world, scenario, kinds)
    if expected != actual:
        words = f"{[kind.value for kind in kinds]}: {actual}, without faults {expected}"
        raise Violation(f"the rollout ends differently with {words}; it was {scenario}")


def run_scenario(world: IdealWorld, scenario: Scenario, kinds: list[IdealFault]) -> RolloutEnd:
    """Run the rollout with these kinds of faults, and return how it ended."""
    for host in world.hosts.values():
        _Programs(world, host, scenario.behaviour)
    world.run_for(3_000)
    world.later(1, PutStack(spec=scenario.spec("old")))
    _run_until(world, lambda: _is_there(world.view, scenario), "the first version runs")
    world.run_for(5_000)
    world.later(1, PutStack(spec=scenario.spec("new")))
    trouble = None
    if kinds:
        pause_ms = world.rng.choice((150, 700, 2_000))
        trouble = IdealFaults(world, kinds, pause_ms, most_away=1, most_blows=4)
    _run_until(world, lambda: _is_over(world.view), "the rollout is over")
    if trouble is not None:
        trouble.calm()
    world.run_for(AFTERWARDS_MS)
    _run_until(world, lambda: _is_over(world.view), "the rollout is over again")
    return _end(world.view, scenario)


def _run_until(world: IdealWorld, holds: Callable[[], bool], what: str) -> None:
    until_ms = world.clock.now_ms + LIVENESS_MS + 400_000
    while not holds():
        if world.clock.now_ms >= until_ms:
            rollouts = list(world.view.rollouts.values())
            raise Violation(f"timed out waiting until {what}: {rollouts}")
        world.run_for(100)


def _is_there(view: View, scenario: Scenario) -> bool:
    """Return whether the first version and the second service run completely."""
    wanted = (scenario.replicas or len(view.nodes)) + 2
    return sum(task.is_healthy and task.is_live for task in view.tasks.values()) == wanted


def _is_over(view: View) -> bool:
    service = view.service_named("shop_web")
    rollout = view.rollouts.get(service.id) if service else None
    return rollout is not None and not rollout.phase.is_active


def _end(view: View, scenario: Scenario) -> RolloutEnd:
    web, db = view.service_named("shop_web"), view.service_named("shop_db")
    assert web is not None, "nobody removes it"
    assert db is not None, "nobody removes it"
    rollout = view.rollouts[web.id]
    is_whole = rollout.phase is RolloutPhase.ROLLED_BACK or (
        rollout.phase is RolloutPhase.COMPLETED and scenario.behaviour.is_good
    )
    live = [task for task in view.tasks_of(web.id) if task.is_live] if is_whole else []
    return RolloutEnd(
        phase=rollout.phase,
        reason=rollout.reason,
        version=web.spec.task.command,
        revision=web.revision,
        slots=tuple((task.revision, task.is_healthy) for task in live),
        neighbours=len({t.slot for t in view.tasks_of(db.id) if t.is_live and t.is_healthy}),
    )


class _Programs:
    """The programs on a host: the old version works, the new one behaves as the scenario says."""

    def __init__(self, world: IdealWorld, host: Host, behaviour: Behaviour) -> None:
        self._world, self._host, self._behaviour = world, host, behaviour
        self._seen: set[TaskId] = set()
        host.runtime.board.listen(self._look)

    def _look(self, task_id: TaskId) -> None:
        held = self._host.runtime.board.look(task_id)
        task = self._world.view.tasks.get(task_id)
        if task is None or held is None or held.state is not HeldState.RUNNING:
            return
        if task_id in self._seen:
            return
        self._seen.add(task_id)
        is_new = self._world.view.spec_of(task).task.command == ("new",)
        behaviour = self._behaviour if is_new else Behaviour(health=Health.HEALTHY, after_ms=100)
        self._world.clock.after(behaviour.after_ms + 1, lambda: self._act(task_id, behaviour))

    def _act(self, task_id: TaskId, behaviour: Behaviour) -> None:
        held = self._host.runtime.board.look(task_id)
        if held is None or held.state is not HeldState.RUNNING:
            return
        if behaviour.exit is not None:
            self._host.runtime.end(task_id, behaviour.exit)
        elif behaviour.health is not None and held.health is not Health.NONE:
            self._host.runtime.feel(task_id, behaviour.health, "set by the scenario")


# --- a seed -------------------------------------------------------------------------------------


def shape_of(rng: random.Random, *, is_wild: bool) -> IdealShape:
    """Draw the shape of a world.

    Only in wild runs are clocks wrong, as rollouts depend on deadlines.
    """
    return IdealShape(
        nodes=rng.randrange(3, 7),
        users=rng.randrange(1, 4),
        think_ms=rng.choice((500, 2_000, 4_000)),
        delay_ms=rng.choice(((1, 5), (1, 30), (20, 400))),
        verb_ms=rng.choice(((1, 10), (5, 300), (200, 1_500))),
        skew_ms=rng.choice((0, 50, 1_000, 3_600_000)) if is_wild else 0,
        timing=CommitTiming(commit_ms=rng.choice(((1, 2), (2, 40), (50, 500)))),
    )


def run(
    seed: int,
    *,
    safety_ms: int = SAFETY_MS,
    kinds: tuple[IdealFault, ...] | None = None,
    is_wild: bool | None = None,
    listener: Listener | None = None,
) -> Result:
    """Run a seed and return the result.

    `kinds` are the faults that may happen, and `is_wild` is the kind of run. None leaves the choice
    to chance.
    """
    rng = random.Random(f"ideal {seed}")
    wild_by_chance = rng.random() < WILD_SHARE
    is_wild = wild_by_chance if is_wild is None else is_wild
    calm_ms = random.Random(f"rebalance {seed}").choice(CALMS_MS)
    shape = evolve(shape_of(rng, is_wild=is_wild), calm_ms=calm_ms)
    chosen = ideal_faults.random_kinds(rng) if kinds is None else list(kinds)
    scenario, world_seed = random_scenario(rng), rng.getrandbits(64)
    world = IdealWorld(random.Random(world_seed), shape, listener)
    violation, whole_after_ms = None, 0
    try:
        if is_wild:
            whole_after_ms = wild(world, chosen, safety_ms)
        else:
            calm = IdealWorld(random.Random(world_seed), shape)
            expected = run_scenario(calm, scenario, [])
            calm.end()
            compare(
                world, scenario, [kind for kind in chosen if kind in HARMLESS_TO_TASKS], expected
            )
    except (Violation, AssertionError) as broken:
        violation = describe(broken)
        world.trace.log("violation", violation)
    world.end()
    return Result(
        seed=seed,
        world="ideal",
        violation=violation,
        digest=world.trace.digest,
        simulated_ms=world.clock.now_ms,
        whole_after_ms=whole_after_ms,
        counts=dict(world.trace.counts),
    )
