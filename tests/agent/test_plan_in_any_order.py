"""The agent's decisions hold in any order of news, steps and faults."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from meshswarm.agent import plan
from meshswarm.agent.task_record import (
    Exit,
    Failure,
    HeldState,
    Prepare,
    Remove,
    Start,
    Step,
    Stop,
)
from meshswarm.ids import TaskId
from meshswarm.model.task import DesiredState, Reason
from tests.agent.assignments import assignment, full, gone, upsert
from tests.agent.toy import Toy


class AnyOrder(RuleBasedStateMachine):
    """Managers, tasks and faults do what they like: each task starts once, states move forward.

    The assertions are in `Toy.step`.
    """

    @initialize()
    def begin(self) -> None:
        self.toy = Toy()

    @rule(
        task=st.sampled_from(["t1", "t2"]),
        desired=st.sampled_from(list(DesiredState)),
        fencing=st.integers(1, 2),
    )
    def tell(self, task: str, desired: DesiredState, fencing: int) -> None:
        known = self.toy.records.get(TaskId(task))
        if known and known.assignment and known.assignment.task.desired > desired:
            return
        self.toy.tell(upsert(assignment(task, desired=desired, fencing=fencing)))

    @rule(task=st.sampled_from(["t1", "t2"]))
    def forget(self, task: str) -> None:
        self.toy.tell(gone(task))

    @rule()
    def full_set_of_none(self) -> None:
        self.toy.tell(full())

    @rule(task=st.sampled_from(["t1", "t2"]))
    def step(self, task: str) -> None:
        if TaskId(task) in self.toy.records:
            self.toy.step(TaskId(task))

    @rule(task=st.sampled_from(["t1", "t2"]), code=st.sampled_from([0, 1, 137, None]))
    def end(self, task: str, code: int | None) -> None:
        record = self.toy.records.get(TaskId(task))
        if record and record.held and record.held.state is HeldState.RUNNING:
            self.toy.end(TaskId(task), Exit(code=code))

    @rule(step=st.sampled_from([Prepare, Start, Stop, Remove]), reason=st.sampled_from(Reason))
    def break_runtime(self, step: type[Step], reason: Reason) -> None:
        self.toy.failures[step] = Failure(reason=reason, message="injected")

    @rule()
    def mend_runtime(self) -> None:
        self.toy.failures.clear()

    @rule(ms=st.integers(0, 60_000))
    def wait(self, ms: int) -> None:
        self.toy.now_ms += ms

    @invariant()
    def nothing_runs_that_ended(self) -> None:
        for record in self.toy.records.values():
            step = plan.next_step(record, self.toy.records, self.toy.now_ms)
            if record.status.state.is_terminal:
                assert not isinstance(step, Prepare | Start)


TestAnyOrder = AnyOrder.TestCase
