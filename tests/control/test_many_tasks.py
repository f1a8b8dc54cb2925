"""A service of many tasks: what it costs to create, scale, update, finish and remove them grows
with their number, and not with its square.
"""

from collections.abc import Callable
from functools import partial

import pytest
from attrs import evolve

from meshswarm.control.decide import decide
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.pass_state import Kept
from meshswarm.ids import TaskId
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import (
    Comparison,
    Constraint,
    Mode,
    RestartCondition,
    RestartPolicy,
)
from meshswarm.model.task import DesiredState, TaskState, TaskStatus
from meshswarm.store.commands import (
    Batch,
    Command,
    PutService,
    RemoveService,
    ReportTasks,
    ScaleService,
    TaskReport,
)
from meshswarm.store.view import Key, Table
from tests.support.builders import NOW_MS, commit, node, service_spec, view
from tests.support.effort import effort_of

FEW, MANY = 200, 400
"""Tasks: the cost of twice as many is compared with that of the first number."""

NODES = 4
"""As few for many tasks as for few, so that a cost for each task of a node would show."""

MOST = 20
"""Commands of a pass, so that there are many passes."""

NOWHERE = Constraint(key="node.labels.no", comparison=Comparison.EQUAL, value="way")


class Large:
    """A cluster with a service `web`, whose agents do at once what they are told."""

    def __init__(self, replicas: int, *, is_placed: bool) -> None:
        self.view = view([node(f"n{number}") for number in range(NODES)])
        self.now_ms, self.kept = NOW_MS, Kept()
        self.dirty: frozenset[Key] | None = None
        self.started = TaskState.RUNNING
        """The state that the agents report of a task that they have started."""
        self.spec = service_spec(
            "web",
            replicas=replicas,
            constraints=() if is_placed else (NOWHERE,),
            update=UpdatePolicy(parallelism=10, monitor_s=0.0, min_healthy_s=0.0),
        )

    def propose(self, command: Command) -> None:
        """Commit the command."""
        applied = commit(self.view, command, at_ms=self.now_ms)
        assert applied.outcome.error is None
        self.view = applied.view
        if self.dirty is not None:
            self.dirty |= applied.changed

    def settle(self, command: Command) -> None:
        """Commit the command, and go on until nothing is left to do about it."""
        self.propose(command)
        for _ in range(10_000):
            if not self._pass():
                return
        raise AssertionError("it does not settle")

    def _pass(self) -> bool:
        liveness = Liveness(silent_ms=dict.fromkeys(self.view.nodes, 0), observing_ms=1_000_000)
        policy, dirty = LivenessPolicy(), self.dirty
        decision = decide(self.view, dirty, liveness, policy, self.now_ms, self.kept, MOST)
        self.dirty = decision.revisit
        if decision.commands:
            self.propose(Batch(commands=decision.commands))
            self._report()
        return bool(decision.commands)

    def _report(self) -> None:
        """Have the agents do what they were told last."""
        for node_id in self.view.nodes:
            reports: list[TaskReport] = []
            for table, name in self.dirty or ():
                task = self.view.tasks.get(TaskId(name)) if table is Table.TASKS else None
                if task is None or task.node_id != node_id or task.status.state.is_terminal:
                    continue
                state = self.started
                if task.desired > DesiredState.RUNNING:
                    state = TaskState.SHUTDOWN
                if task.status.state is not state:
                    status = TaskStatus(state=state, since_ms=self.now_ms)
                    reports.append(TaskReport(task_id=task.id, status=status))
            if reports:
                self.propose(ReportTasks(node_id=node_id, reports=tuple(reports)))


def _created(large: Large) -> Command:
    return PutService(spec=large.spec)


def _scaled(large: Large) -> Command:
    large.settle(_created(large))
    service = large.view.service_named("web")
    assert service is not None
    return ScaleService(service_id=service.id, replicas=large.spec.replicas // 2)


def _updated(large: Large) -> Command:
    large.settle(_created(large))
    task = evolve(large.spec.task, command=("sleep", "2"))
    return PutService(spec=evolve(large.spec, task=task))


def _removed(large: Large) -> Command:
    large.settle(_created(large))
    service = large.view.service_named("web")
    assert service is not None
    return RemoveService(service_id=service.id)


@pytest.mark.slow
@pytest.mark.parametrize("is_placed", [True, False], ids=["placed", "waiting"])
@pytest.mark.parametrize("step", [_created, _scaled, _updated, _removed])
def test_twice_as_many_tasks_cost_twice_as_much(
    step: Callable[[Large], Command], is_placed: bool
) -> None:
    efforts: list[int] = []
    for replicas in (FEW, MANY):
        large = Large(replicas, is_placed=is_placed)
        command = step(large)
        efforts.append(effort_of(partial(large.settle, command)))
    assert efforts[1] <= 2.3 * efforts[0], efforts


def _once(large: Large, mode: Mode) -> Command:
    task = evolve(large.spec.task, restart=RestartPolicy(condition=RestartCondition.NONE))
    large.spec = evolve(large.spec, mode=mode, task=task)
    return _created(large)


def _again(large: Large, mode: Mode) -> Command:
    large.settle(_once(large, mode))
    task = evolve(large.spec.task, command=("sleep", "2"))
    return PutService(spec=evolve(large.spec, task=task))


@pytest.mark.slow
@pytest.mark.parametrize("mode", [Mode.REPLICATED, Mode.REPLICATED_JOB])
@pytest.mark.parametrize(
    ("step", "started"),
    [
        (_once, TaskState.COMPLETE),
        (_once, TaskState.FAILED),
        (_once, TaskState.RUNNING),
        (_again, TaskState.COMPLETE),
        (_again, TaskState.RUNNING),
    ],
)
def test_twice_as_many_tasks_that_run_once_cost_twice_as_much(step, started, mode):
    efforts = []
    for replicas in (FEW, MANY):
        large = Large(replicas, is_placed=True)
        large.started = started
        efforts.append(effort_of(partial(large.settle, step(large, mode))))
        newest = large.view.service_named("web").revision
        states = [t.status.state for t in large.view.tasks.values() if t.revision == newest]
        assert states == [started] * replicas
    assert efforts[1] <= 2.3 * efforts[0], efforts


def test_one_more_task_costs_the_same_however_many_the_nodes_have():
    efforts = []
    for replicas in (FEW, 5 * FEW):
        large = Large(replicas, is_placed=True)
        large.settle(_created(large))
        scale = partial(ScaleService, service_id=large.view.service_named("web").id)
        large.settle(scale(replicas=replicas + 1))
        efforts.append(effort_of(partial(large.settle, scale(replicas=replicas + 2))))
    assert efforts[1] <= 1.1 * efforts[0], efforts
