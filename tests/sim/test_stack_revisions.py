"""Whenever the leader is lost during a stack's rollout or rollback, the stack ends the same."""

import random
from functools import partial

import pytest

from meshswarm.agent.task_record import Exit
from meshswarm.forecast.hosts import Shape
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import (
    Condition,
    Dependency,
    Mode,
    RestartCondition,
    RestartPolicy,
    RuntimeKind,
    ServiceSpec,
    TaskSpec,
)
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote, RevisionOutcome
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.topics.stack_revisions import RollBackStack
from tools.sim.world import World

LOOK_MS = 20
AWAY_MS = 1_500
LONGEST_MS = 120_000
POLICY = UpdatePolicy(min_healthy_s=0.2, monitor_s=0.3)
MIGRATED = Dependency(service="shop_migrate", condition=Condition.COMPLETED)


def deploy(version):
    def spec(name, restart=RestartCondition.ANY, **fields):
        task = TaskSpec(
            runtime=RuntimeKind.PROCESS,
            command=(name, version),
            restart=RestartPolicy(condition=restart),
        )
        full = f"shop_{name}"
        return ServiceSpec(
            name=full, stack="shop", update=POLICY, rollback=POLICY, task=task, **fields
        )

    services = (
        spec("migrate", RestartCondition.NONE, mode=Mode.REPLICATED_JOB),
        spec("web", depends_on=(MIGRATED,)),
        spec("worker"),
    )
    note = RevisionNote(rollback_on_failure=True)
    return PutStack(spec=StackSpec(name="shop", services=services), note=note)


class Release:
    """A stack goes from version a to b, in which the service `bad` crashes."""

    def __init__(self, bad, *, by_hand, kill_at=None):
        self.world = World(random.Random(7), Shape(clients=0, workers=0))
        self.user = self.world.caller("c1")
        self.bad, self.kill_at, self.steps = bad, None, 0
        self.migrations = {}
        self._change(deploy("a"))
        if by_hand:
            self._change(deploy("b"))
        self.kill_at, self.steps = kill_at, 0
        self._change(RollBackStack(name="shop", to=1) if by_hand else deploy("b"))
        live = (task for task in self.view.tasks.values() if task.is_live and task.is_healthy)
        self.end = (
            [row.outcome.value for row in revisions_of(self.view, "shop")],
            sorted(" ".join(self.view.spec_of(task).task.command) for task in live),
            list(self.migrations.values()),
        )
        self.world.end()

    @property
    def view(self):
        return self.world.checkers.states.newest

    def _change(self, command):
        """Propose the command, and run until the revisions after it have ended."""
        known, seen = len(self.view.stack_revisions), None
        self.user.loop.spawn(self.user.propose(command))
        while True:
            assert self.world.clock.now_ms < LONGEST_MS, revisions_of(self.view, "shop")[-1]
            self._let_time_pass()
            rows = revisions_of(self.view, "shop")[known:]
            if rows and rows[-1].outcome is not RevisionOutcome.DEPLOYING:
                return
            mark = (
                len(rows),
                {key: (row.phase, row.well) for key, row in self.view.rollouts.items()},
                {key: (row.is_live, row.is_healthy) for key, row in self.view.tasks.items()},
            )
            if rows and mark != seen:
                seen, self.steps = mark, self.steps + 1
                if self.steps == self.kill_at:
                    leader = next(manager for manager in self.world.managers() if manager.leads)
                    self.world.kill(leader.id)
                    self.world.clock.after(AWAY_MS, partial(self.world.start, leader.id))

    def _let_time_pass(self):
        self.world.clock.run_until(self.world.clock.now_ms + LOOK_MS)
        for host in self.world.hosts.values():
            for task in filter(None, map(self.view.tasks.get, host.running())):
                name, version = self.view.spec_of(task).task.command
                if name == "migrate":
                    self.migrations[task.id] = version
                if (name, version) == (self.bad, "b"):
                    host.runtime.end(task.id, Exit(code=3))
                elif name == "migrate":
                    host.runtime.end(task.id, Exit(code=0))


GOOD, BACK = "succeeded", "rolled_back"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bad", "by_hand", "end"),
    [
        (None, False, ([GOOD, GOOD], ["web b", "worker b"], ["a", "b"])),
        ("web", False, ([GOOD, BACK, GOOD], ["web a", "worker a"], ["a", "b"])),
        ("migrate", False, ([GOOD, BACK, GOOD], ["web a", "worker a"], ["a", "b", "a"])),
        (None, True, ([GOOD, GOOD, GOOD], ["web a", "worker a"], ["a", "b"])),
    ],
)
def test_a_leader_lost_at_any_step_changes_nothing_of_the_end(bad, by_hand, end):
    calm = Release(bad, by_hand=by_hand)
    assert calm.end == end
    assert calm.steps > 4
    for step in range(1, calm.steps + 1):
        assert Release(bad, by_hand=by_hand, kill_at=step).end == end, f"at step {step}"
