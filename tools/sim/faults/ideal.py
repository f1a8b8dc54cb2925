"""Faults of an ideal world: leaders fail, nodes die or lose contact, tasks end.

Every fault ends by itself, and `calm` ends all of them at once.
"""

import random
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial

from meshswarm.agent.task_record import Exit
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.task import Reason
from meshswarm.store.apply import Applied
from meshswarm.store.commands import Command
from meshswarm.store.view import Table, View
from tools.sim.ideal_world import IdealWorld

LONGEST_MS = 12_000
"""The longest time that a node is away."""

NO_LEADER_MS = 3_000
"""The longest time without a leader."""

STRIKE_MS = 60
"""The longest time from an entry that changes a rollout to the planned failure of its leader."""


class IdealFault(Enum):
    """The kinds of faults, each with the real event that it stands for."""

    LEADER = "leader"
    """The leader fails at any moment of a decision, and a new one may take a while."""
    CRASH = "crash"
    """An agent is killed. Its tasks continue."""
    POWER = "power"
    """A power cut at one host."""
    CUT = "cut"
    """A host can't reach any manager. Its tasks continue."""
    FLAP = "flap"
    """A loose cable: the host is cut off again and again, each time for about `suspect_ms` or
    `down_ms`."""
    TASK_ENDS = "task_ends"
    """A program exits, crashes or is killed for lack of memory."""
    TASK_VANISHES = "task_vanishes"
    """A person removes a container by hand."""
    RUNTIME_FAILS = "runtime_fails"
    """The container engine returns errors."""
    STUBBORN = "stubborn"
    """A program ignores its stop signal."""


HARMLESS_TO_TASKS = (IdealFault.LEADER, IdealFault.CRASH, IdealFault.CUT, IdealFault.FLAP)
"""Faults that make no task fail, so a rollout must end as it would without them."""


class IdealFaults:
    """Makes random faults of the given kinds until `calm` is called."""

    def __init__(
        self,
        world: IdealWorld,
        kinds: Sequence[IdealFault],
        pause_ms: int,
        *,
        most_away: int | None = None,
        most_blows: int | None = None,
    ) -> None:
        """Start to make faults.

        At most `most_away` nodes are away at the same time, and nodes have at most `most_blows`
        faults altogether. None means no limit.
        """
        self._world = world
        self._most_away, self._blows_left = most_away, most_blows
        self._rng = random.Random(world.rng.getrandbits(64))
        self._kinds, self._pause_ms = kinds, pause_ms
        self._loop = EventLoop(world.clock)
        self._strike_share = self._rng.choice((0.0, 0.1, 0.4))
        self._loop.spawn(self._go_on())
        if IdealFault.LEADER in kinds:
            world.ideal.observers.append(self._entry)

    def calm(self) -> None:
        """End all faults: start every agent, connect every host and elect a leader."""
        self._loop.end()
        world = self._world
        for node_id, host in world.hosts.items():
            host.runtime.stubborn.clear()
            if host.loop is None:
                world.start(node_id)
            world.link(node_id, True)
        world.elect_leader()

    async def _go_on(self) -> None:
        while True:
            await self._loop.sleep(self._rng.randrange(1, 2 * self._pause_ms))
            kind = self._rng.choice(self._kinds)
            what = _FUNCTIONS[kind](self)
            if what:
                self._world.trace.log("fault", f"{kind.value}: {what}")
                self._world.trace.counts[f"of {kind.value}"] += 1

    def duration_ms(self) -> int:
        """Return a random duration, usually short."""
        return int(LONGEST_MS * self._rng.random() ** 2) + 20

    # --- leaders ------------------------------------------------------------------------------

    def leader_falls(self) -> str:
        """End the leader. A new one starts at once or after a while."""
        world = self._world
        if not world.ideal.has_leader:
            return ""
        for rollout in world.view.rollouts.values():
            world.trace.counts[f"without a leader while {rollout.phase.value}"] += 1
        world.ideal.remove_leader()
        gap_ms = self._rng.choice((0, 0, self._rng.randrange(NO_LEADER_MS)))
        self._loop.after(gap_ms, world.elect_leader)
        return f"none for {gap_ms} ms"

    def _entry(self, before: View, command: Command, applied: Applied) -> None:
        """Plan the leader's failure shortly after some of the entries that change a rollout."""
        if self._loop.is_over or self._rng.random() >= self._strike_share:
            return
        if any(table is Table.ROLLOUTS for table, _ in applied.changed):
            self._loop.after(self._rng.randrange(STRIKE_MS), self._strike)

    def _strike(self) -> None:
        if self.leader_falls():
            self._world.trace.log("strike", "the leader falls as a rollout moves")

    # --- nodes --------------------------------------------------------------------------------

    def _pick_node(self) -> NodeId | None:
        """Return a random node that works; None if there is none, or if a limit is reached."""
        hosts = self._world.hosts.items()
        fit = [node for node, host in hosts if host.loop is not None and host.is_linked]
        away = len(self._world.hosts) - len(fit)
        if not fit or self._blows_left == 0 or away == self._most_away:
            return None
        if self._blows_left is not None:
            self._blows_left -= 1
        return self._rng.choice(fit)

    def node_dies(self, *, power: bool) -> str:
        """Kill a node's agent for a while. With `power`, its tasks end too."""
        node = self._pick_node()
        if node is None:
            return ""
        self._world.kill(node, power=power)
        duration_ms = self.duration_ms()
        self._loop.after(duration_ms, partial(self._start, node))
        return f"{node} for {duration_ms} ms"

    def _start(self, node: NodeId) -> None:
        if self._world.hosts[node].loop is None:
            self._world.start(node)

    def node_is_cut_off(self) -> str:
        """Cut a node off for a while."""
        node = self._pick_node()
        if node is None:
            return ""
        duration_ms = self.duration_ms()
        self._cut(node, duration_ms)
        return f"{node} for {duration_ms} ms"

    def _cut(self, node: NodeId, duration_ms: int) -> None:
        if self._world.hosts[node].is_linked:
            self._world.link(node, False)
            self._loop.after(duration_ms, partial(self._world.link, node, True))

    def node_flaps(self) -> str:
        """Cut a node off several times, each time for about as long as makes it suspect or down."""
        node, times = self._pick_node(), self._rng.randrange(3, 7)
        if node is None:
            return ""
        at_ms, policy = 0, self._world.shape.policy
        for _ in range(times):
            limit_ms = self._rng.choice((policy.suspect_ms, policy.down_ms))
            cut_ms = max(20, limit_ms + self._rng.randrange(-300, 300))
            self._loop.after(at_ms, partial(self._cut, node, cut_ms))
            at_ms += cut_ms + self._rng.randrange(20, 1_500)
        return f"{node}, {times} times in {at_ms} ms"

    # --- tasks --------------------------------------------------------------------------------

    def task_ends(self) -> str:
        """Let a task exit by itself."""
        code = self._rng.choice((0, 1, 137))
        return self._to_a_task("ends", lambda host, task: host.runtime.end(task, Exit(code=code)))

    def task_vanishes(self) -> str:
        """Remove a container without telling the agent."""
        return self._to_a_task("is removed", lambda host, task: host.runtime.lose(task))

    def task_is_stubborn(self) -> str:
        """Let a task ignore its stop signal, so that only SIGKILL ends it."""
        return self._to_a_task("is stubborn", lambda host, task: host.runtime.stubborn.add(task))

    def _to_a_task(self, text: str, happen: Callable[[Host, TaskId], None]) -> str:
        hosts = self._world.hosts.values()
        running = [(host, task) for host in hosts for task in host.running()]
        if not running:
            return ""
        host, task = self._rng.choice(running)
        happen(host, task)
        return f"{task} on {host.id} {text}"

    def runtime_fails(self) -> str:
        """Let one operation of a runtime fail a few times."""
        host = self._world.hosts[self._rng.choice(tuple(self._world.hosts))]
        verb = self._rng.choice(("prepare", "start", "stop", "remove"))
        reason = self._rng.choice((Reason.RUNTIME_UNAVAILABLE, Reason.START_FAILED))
        host.runtime.fail(verb, reason, times=self._rng.randrange(1, 4))
        return f"{verb} on {host.id}: {reason.value}"


_FUNCTIONS: dict[IdealFault, Callable[[IdealFaults], str]] = {
    IdealFault.LEADER: IdealFaults.leader_falls,
    IdealFault.CRASH: lambda faults: faults.node_dies(power=False),
    IdealFault.POWER: lambda faults: faults.node_dies(power=True),
    IdealFault.CUT: IdealFaults.node_is_cut_off,
    IdealFault.FLAP: IdealFaults.node_flaps,
    IdealFault.TASK_ENDS: IdealFaults.task_ends,
    IdealFault.TASK_VANISHES: IdealFaults.task_vanishes,
    IdealFault.RUNTIME_FAILS: IdealFaults.runtime_fails,
    IdealFault.STUBBORN: IdealFaults.task_is_stubborn,
}


def random_kinds(rng: random.Random) -> list[IdealFault]:
    """Draw the kinds of faults for one run. Failing leaders are always among them."""
    share = rng.choice((0.2, 0.5, 1.0))
    return [kind for kind in IdealFault if kind is IdealFault.LEADER or rng.random() < share]
