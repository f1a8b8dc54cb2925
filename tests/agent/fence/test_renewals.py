"""The deadlines that an agent gives to its fence, and what it makes of a task that was cut off."""

from collections.abc import Collection, Mapping, Sequence

import pytest
from attrs import evolve

from meshswarm.agent import plan
from meshswarm.agent.carry_out import StepRunner
from meshswarm.agent.fence.interface import Leased
from meshswarm.agent.fence.renewals import HELD_MS, RELEASE_MS, Renewals, leased_of
from meshswarm.agent.lease import CUT_MS
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.task_record import Exit, Failure, HeldState, Report, Start, Stop, TaskRecord
from meshswarm.ids import TaskId
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import DesiredState, Reason, TaskState, TaskStatus
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment, full, spec
from tests.agent.toy import Toy

T1 = TaskId("t1")
LEASED = spec(stop_after_s=10.0, stop_grace_period_s=5.0)
NFS = Mount(kind=MountKind.VOLUME, source="v", target="/v", driver_options={"type": "nfs"})


def running(volume_group: str = "", runs: TaskSpec = LEASED) -> TaskRecord:
    toy = Toy()
    toy.tell(full(evolve(assignment(runs=runs), volume_group=volume_group)))
    toy.settle()
    return toy.records[T1]


def exited(record: TaskRecord) -> TaskRecord:
    assert record.held is not None
    return plan.seen(record, evolve(record.held, state=HeldState.EXITED, exit=Exit(code=137)))


def without_lease(record: TaskRecord) -> TaskRecord:
    return evolve(record, assignment=assignment())


class Notes:
    """A fence that notes what it is given, with the agent's side of it."""

    def __init__(self, record: TaskRecord) -> None:
        self.records = {T1: record}
        self.held: dict[TaskId, Leased] = {}
        self.cut: set[TaskId] = set()
        self.warnings: list[str] = []
        self.nudged: list[TaskId] = []
        self.why_not, self.is_broken, self.saves = "", False, 0
        self.now_ms = self.start_ms = 0
        self.renewals = Renewals(
            self,
            self.records,
            lambda: self.now_ms,
            lambda record: self.now_ms + 1_000,
            lambda record, warning: self.warnings.append(warning),
            self.nudged.append,
            self._save,
        )

    async def _save(self) -> None:
        self.saves += 1

    def obstacle(self, spec: TaskSpec) -> str:
        return self.why_not

    async def prepare(self) -> None:
        self.now_ms += self.start_ms

    async def hold(
        self, tasks: Sequence[Leased], released: Collection[TaskId]
    ) -> Mapping[TaskId, str]:
        if self.is_broken:
            raise OSError("the watchdog does not work")
        self.held |= {leased.task_id: leased for leased in tasks}
        self.held = {key: leased for key, leased in self.held.items() if key not in released}
        return {}

    def has_cut(self, task_id: TaskId) -> bool:
        return task_id in self.cut

    async def after(self, record: TaskRecord) -> list[TaskId]:
        """Return the tasks that the fence holds after this change."""
        self.records[T1] = record
        self.renewals.look(record)
        await self.renewals.renew()
        return list(self.held)


def test_the_deadline_is_one_lease_after_the_last_renewal() -> None:
    task = leased_of(running(), 2_000)
    assert task is not None
    assert (12_000, 5.0, "SIGTERM") == (task.until_ms, task.grace_s, task.stop_signal)
    assert (False, False) == (task.is_starting, task.must_be_cut)
    assert leased_of(without_lease(running()), 2_000) is None
    assert leased_of(exited(running()), 2_000) is None


@pytest.mark.parametrize(
    ("volume_group", "mount", "grace_s"),
    [
        ("s", NFS, 0),
        ("s", Mount(kind=MountKind.BIND, source="/mnt/nfs", target="/v"), 0),
        ("s", Mount(kind=MountKind.BIND, source="/etc/localtime", target="/v"), 5),
        ("s", evolve(NFS, read_only=True), 5),
        ("s", evolve(NFS, driver_options={}), 5),
        ("", NFS, 5),
    ],
)
def test_a_task_of_a_volume_group_that_writes_to_shared_storage_is_killed_at_its_deadline(
    volume_group: str, mount: Mount, grace_s: float
) -> None:
    task = leased_of(running(volume_group, evolve(LEASED, mounts=(mount,))), 0)
    assert task is not None
    assert grace_s == task.grace_s


async def test_a_slow_start_of_the_watchdog_takes_nothing_from_the_first_lease():
    notes = Notes(record := running("s"))
    notes.start_ms = 20_000
    await notes.renewals.before_start(record)
    assert 31_000 == notes.held[T1].until_ms


async def test_a_hold_is_renewed_while_its_cause_lasts_and_moves_no_deadline():
    record = running("s")
    task = evolve(record.assignment.task, addresses={"net": "10.0.0.7"})
    notes = Notes(record := evolve(record, assignment=evolve(record.assignment, task=task)))
    notes.renewals.hold_traffic("other", True)
    await notes.after(record)
    free = notes.held[T1]
    assert (0, False) == (free.held_until_ms, notes.renewals.was_held(record, 60))

    notes.renewals.hold_traffic("s", True)
    for notes.now_ms in (0, 1_000):
        await notes.after(record)
        until_ms = notes.now_ms + HELD_MS
        free = evolve(free, until_ms=notes.now_ms + 11_000)
        assert evolve(free, held_until_ms=until_ms, companions=("10.0.0.7",)) == notes.held[T1]
    assert {"s": [free]} == notes.renewals.of_volume_groups(), "a deputy could never end a hold"

    notes.renewals.hold_traffic("s", False)
    await notes.after(record)
    assert free == notes.held[T1]
    notes.now_ms += RELEASE_MS + 2_000
    assert [False, True] == [notes.renewals.was_held(record, within_s) for within_s in (2, 3)]


def test_a_container_is_named_from_the_moment_when_its_start_may_be_under_way() -> None:
    record = running()
    assert record.held is not None
    created = plan.seen(record, evolve(record.held, state=HeldState.CREATED))
    assert leased_of(evolve(created, status=TaskStatus(state=TaskState.READY)), 0) is None
    for state in (TaskState.STARTING, TaskState.SHUTDOWN):
        task = leased_of(evolve(created, status=TaskStatus(state=state)), 0)
        assert task is not None
        assert task.is_starting


def test_a_restarted_agent_renews_before_its_engine_answers() -> None:
    record = running()
    task = leased_of(evolve(record, held=None, looked=False, confirmed=False), 0)
    assert task is not None
    assert (record.status.runtime_id, 10_000) == (task.runtime_id, task.until_ms)


def test_the_stop_signal_is_sent_only_once() -> None:
    task = leased_of(plan.after(running(), Stop(kill=False), None, 0), 0)
    assert task is not None
    assert "" == task.stop_signal


async def test_a_task_is_released_when_it_loses_its_lease_or_its_end_is_reported() -> None:
    notes, record = Notes(running()), running()
    assert [T1] == await notes.after(record)
    assert [] == await notes.after(without_lease(record))
    assert [T1] == await notes.after(record)
    assert [T1] == await notes.after(exited(record))
    assert [] == await notes.after(
        evolve(exited(record), status=TaskStatus(state=TaskState.FAILED))
    )


async def test_a_task_that_was_cut_off_ends_as_fenced_whatever_happens_later() -> None:
    notes, record = Notes(running()), without_lease(running())
    await notes.renewals.renew()
    notes.cut.add(T1)
    assert [T1] == await notes.after(record)
    assert (True, [T1]) == (notes.renewals.is_cut(record), notes.nudged)
    record = plan.after(record, plan.next_step(record, {}, 0, CUT_MS), None, 0)
    assert Stop(kill=False, fenced=True) == plan.next_step(record, {}, 0, CUT_MS)
    for desired in (DesiredState.RUNNING, DesiredState.SHUTDOWN):
        ended = evolve(exited(record), assignment=assignment(desired=desired))
        step = plan.next_step(ended, {}, 0, CUT_MS)
        assert isinstance(step, Report)
        assert (TaskState.SHUTDOWN, Reason.FENCED) == (step.status.state, step.status.reason)


@pytest.mark.parametrize("is_cut", [True, False])
async def test_a_start_that_the_fence_has_killed_is_no_failure_of_the_task(is_cut) -> None:
    class Killed:
        board = Board()

        async def start(self, task_id):
            notes.cut |= {task_id} if is_cut else set()
            raise RuntimeFailure(Reason.START_FAILED, "write init-p: broken pipe")

    notes = Notes(record := running())
    runner = StepRunner(dict.fromkeys(RuntimeKind, Killed()), None, None, lambda: notes.renewals)
    assert is_cut != isinstance(await runner.perform(record, Start()), Failure)


async def test_without_a_kernel_fence_a_task_warns_and_one_of_a_volume_group_waits() -> None:
    notes = Notes(running())
    notes.why_not = "its node does not run as root"
    await notes.renewals.renew()
    assert not notes.held[T1].can_be_cut
    assert [True] == [warning.endswith(notes.why_not) for warning in notes.warnings]
    assert "" == notes.renewals.why_wait(running())
    assert notes.renewals.why_wait(running("s1")).endswith(notes.why_not)


async def test_without_a_watchdog_only_a_task_of_a_volume_group_does_not_start() -> None:
    notes = Notes(running())
    notes.is_broken = True
    await notes.renewals.before_start(running())
    assert 1 == notes.saves
    with pytest.raises(RuntimeFailure, match="the watchdog does not work"):
        await notes.renewals.before_start(running("s1"))


async def test_a_restarted_agent_releases_no_task_before_its_engine_has_answered() -> None:
    """The managers have removed the task, but its container still runs behind the fence."""
    notes = Notes(running("set"))
    await notes.renewals.renew()
    notes.renewals.knows_runtimes = lambda: False
    notes.records.clear()
    await notes.renewals.renew()
    assert [T1] == list(notes.held)
    notes.renewals.knows_runtimes = lambda: True
    await notes.renewals.renew()
    assert [] == list(notes.held)
