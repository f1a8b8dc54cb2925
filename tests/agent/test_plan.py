"""The agent's decisions, driven by a synchronous toy that carries out one step after the other."""

import pytest
from attrs import evolve

from meshswarm.agent import plan
from meshswarm.agent.task_record import (
    Exit,
    Failure,
    HeldState,
    Prepare,
    Silence,
    Start,
    Stop,
    TaskRecord,
    Wait,
)
from meshswarm.ids import TaskId
from meshswarm.model.given_names import given_name
from meshswarm.model.task import DesiredState, Health, Reason, TaskState, TaskStatus
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment, full, gone, spec, upsert
from tests.agent.toy import Toy, remains, running

T1 = TaskId("t1")


def test_an_assigned_task_comes_to_run() -> None:
    toy = running()
    assert ["preparing", "Prepare", "starting", "Start", "running"] == toy.did()
    assert "id-t1" == toy.status().runtime_id
    assert 1_000 == toy.status().started_at_ms


def test_desired_ready_prepares_only_and_the_word_starts_it() -> None:
    toy = Toy()
    toy.tell(full(assignment(desired=DesiredState.READY)))
    toy.settle()
    assert ["preparing", "Prepare", "ready"] == toy.did()
    toy.tell(upsert(assignment()))
    toy.settle()
    assert ["starting", "Start", "running"] == toy.did()[3:]


def test_a_container_that_was_only_found_is_prepared_before_its_start() -> None:
    toy = Toy()
    toy.tell(full(assignment(desired=DesiredState.READY)))
    toy.settle()
    toy.records[T1] = plan.seen(toy.records[T1], None)
    toy.find(remains())
    toy.tell(upsert(assignment()))
    toy.settle()
    assert ["Prepare", "starting", "Start", "running"] == toy.did()[3:]


def test_desired_fetched_gets_the_image_and_creates_nothing() -> None:
    toy = Toy()
    toy.tell(full(assignment(desired=DesiredState.FETCHED)))
    toy.settle()
    assert ["preparing", "Fetch"] == toy.did()
    assert (TaskState.READY, None) == (toy.status().state, toy.records[T1].held)
    toy.tell(upsert(assignment()))
    toy.settle()
    assert ["Prepare", "starting", "Start", "running"] == toy.did()[2:]


def test_what_runs_before_the_start_is_told_and_waited_for() -> None:
    toy = Toy()
    toy.tell(full(assignment(desired=DesiredState.READY)))
    toy.settle()
    prepared = toy.records[T1].held
    assert prepared is not None
    toy.find(evolve(prepared, before_start="its pre_start `migrate` runs"))
    toy.tell(upsert(assignment()))
    toy.settle()
    assert (TaskState.STARTING, "its pre_start `migrate` runs") == (
        toy.status().state,
        toy.status().message,
    )
    toy.find(prepared)
    toy.settle()
    assert ["Start", "running"] == toy.did()[-2:]
    assert "" == toy.status().message


def test_desired_shutdown_stops_and_keeps_the_remains_for_their_logs() -> None:
    toy = running()
    toy.tell(upsert(assignment(desired=DesiredState.SHUTDOWN)))
    toy.settle()
    assert ["Stop", "shutdown"] == toy.did()[5:]
    assert (Reason.STOPPED, 143) == (toy.status().reason, toy.status().exit_code)
    assert toy.records[T1].held is not None
    toy.tell(gone("t1"))
    toy.settle()
    assert ["Remove", "Forget"] == toy.did()[7:]
    assert {} == toy.records


def test_desired_remove_leaves_nothing() -> None:
    toy = running()
    toy.tell(upsert(assignment(desired=DesiredState.REMOVE)))
    toy.settle()
    assert ["Stop", "shutdown", "Remove"] == toy.did()[5:]


def test_what_ignores_its_stop_signal_is_killed_after_the_grace_and_again_later() -> None:
    toy = running()
    toy.stubborn = True
    toy.tell(upsert(assignment(desired=DesiredState.SHUTDOWN, runs=spec(stop_grace_period_s=3.0))))
    toy.settle()
    step = plan.next_step(toy.records[T1], toy.records, toy.now_ms)
    assert Wait(until_ms=4_000) == step
    toy.now_ms = 4_000
    toy.settle()
    assert ["Stop", "Kill", "shutdown"] == toy.did()[5:]


def test_sigkill_is_repeated_for_what_does_not_die() -> None:
    record = plan.seen(
        TaskRecord(task_id=T1, confirmed=True), evolve(remains(), state=HeldState.RUNNING)
    )
    record = plan.after(record, Stop(kill=False), None, 0)
    assert Wait(until_ms=10_000) == plan.next_step(record, {}, 0)
    record = plan.after(record, Stop(kill=True), None, 10_000)
    assert Wait(until_ms=20_000) == plan.next_step(record, {}, 10_000)
    assert Stop(kill=True) == plan.next_step(record, {}, 20_000)


def test_each_end_has_its_state_and_reason() -> None:
    for how, state, reason in (
        (Exit(code=0), TaskState.COMPLETE, Reason.COMPLETED),
        (Exit(code=3), TaskState.FAILED, Reason.EXITED),
        (Exit(code=137), TaskState.FAILED, Reason.SIGNALLED),
        (Exit(code=137, out_of_memory=True), TaskState.FAILED, Reason.OUT_OF_MEMORY),
        (Exit(code=3, out_of_memory=True), TaskState.FAILED, Reason.EXITED),
        (Exit(code=143, out_of_memory=True), TaskState.FAILED, Reason.SIGNALLED),
        (Exit(code=137, out_of_memory=True, is_stopped=True), TaskState.FAILED, Reason.STOPPED),
        (Exit(code=0, is_stopped=True), TaskState.FAILED, Reason.STOPPED),
        (Exit(code=1, is_stopped=True), TaskState.FAILED, Reason.STOPPED),
        (Exit(code=143, is_stopped=True), TaskState.FAILED, Reason.STOPPED),
        (Exit(code=None), TaskState.FAILED, Reason.VANISHED),
        (Exit(code=255), TaskState.FAILED, Reason.EXITED),
        (
            Exit(code=127, failure=Reason.COMMAND_NOT_FOUND),
            TaskState.REJECTED,
            Reason.COMMAND_NOT_FOUND,
        ),
    ):
        toy = running()
        toy.end(T1, how)
        toy.settle()
        assert (state, reason) == (toy.status().state, toy.status().reason)


@pytest.mark.parametrize(("limit", "words"), [(0, "its host ran out"), (1 << 26, "than its limit")])
def test_only_a_task_with_a_memory_limit_is_said_to_have_exceeded_it(limit, words):
    toy, wanted = running(), assignment()
    runs = evolve(wanted.spec, limits=evolve(wanted.spec.limits, memory_bytes=limit))
    toy.tell(upsert(assignment(runs=runs)))
    toy.end(T1, Exit(code=137, out_of_memory=True))
    toy.settle()
    assert words in toy.status().message


def test_an_ended_task_never_starts_again() -> None:
    toy = running()
    toy.end(T1, Exit(code=1))
    toy.settle()
    toy.tell(upsert(assignment()))
    toy.records[T1] = plan.seen(toy.records[T1], None)
    toy.settle()
    assert TaskState.FAILED is toy.status().state
    assert 1 == toy.did().count("Start")


def test_what_vanished_has_failed() -> None:
    toy = running()
    toy.records[T1] = plan.seen(toy.records[T1], None)
    toy.settle()
    assert Reason.VANISHED is toy.status().reason


def test_an_unhealthy_task_is_stopped_and_has_failed() -> None:
    toy = running()
    held = toy.records[T1].held
    assert held is not None
    unwell = evolve(held, health=Health.UNHEALTHY, health_message="\x1b[31mno\r\nanswer\x07")
    toy.records[T1] = plan.seen(toy.records[T1], unwell)
    toy.settle()
    assert ["running", "Stop", "failed"] == toy.did()[5:]
    assert (Reason.UNHEALTHY, "its health check failed: no answer") == (
        toy.status().reason,
        toy.status().message,
    )


def test_a_change_of_health_is_reported() -> None:
    toy = running()
    held = toy.records[T1].held
    assert held is not None
    toy.records[T1] = plan.seen(toy.records[T1], evolve(held, health=Health.HEALTHY))
    toy.settle()
    assert Health.HEALTHY is toy.status().health


def test_a_spec_that_cannot_be_started_is_rejected_and_cleared_away() -> None:
    toy = Toy()
    toy.failures[Start] = Failure(reason=Reason.PORT_IN_USE, message="port 80 is taken")
    toy.tell(full(assignment()))
    toy.settle()
    assert ["preparing", "Prepare", "starting", "Start", "Remove"] == toy.did()
    assert (TaskState.REJECTED, Reason.PORT_IN_USE, "port 80 is taken") == (
        toy.status().state,
        toy.status().reason,
        toy.status().message,
    )


def test_a_silent_runtime_is_tried_again_for_a_while_then_the_task_is_rejected() -> None:
    toy = Toy()
    toy.failures[Prepare] = Failure(reason=Reason.RUNTIME_UNAVAILABLE, message="no engine")
    toy.tell(full(assignment()))
    toy.settle()
    assert (TaskState.PREPARING, Reason.RUNTIME_UNAVAILABLE) == (
        toy.status().state,
        toy.status().reason,
    )
    while not toy.status().state.is_terminal:
        step = plan.next_step(toy.records[T1], toy.records, toy.now_ms)
        assert isinstance(step, Wait)
        assert step.until_ms is not None
        toy.now_ms = step.until_ms
        toy.settle()
    assert TaskState.REJECTED is toy.status().state
    assert plan.PATIENCE_MS <= toy.now_ms <= plan.PATIENCE_MS + 2 * plan.RETRY_MAX_MS


def test_a_long_wait_for_a_user_uses_up_no_patience_with_the_runtime() -> None:
    toy = Toy()
    in_use = Failure(reason=Reason.MOUNT_FAILED, message="in use", waits_for_user=True)
    hiccup = Failure(reason=Reason.RUNTIME_UNAVAILABLE, message="no engine")
    toy.tell(full(assignment()))
    for failure in (*[in_use] * 10, hiccup):
        toy.failures[Prepare] = failure
        toy.settle()
        toy.now_ms += plan.RETRY_MAX_MS
    assert (TaskState.PREPARING, "no engine") == (toy.status().state, toy.status().message)


def test_a_silent_runtime_that_comes_back_is_used() -> None:
    toy = Toy()
    toy.failures[Start] = Failure(reason=Reason.RUNTIME_UNAVAILABLE, message="no engine")
    toy.tell(full(assignment()))
    toy.settle()
    toy.failures.clear()
    toy.now_ms += plan.RETRY_FIRST_MS
    toy.settle()
    assert (TaskState.RUNNING, Reason.NONE) == (toy.status().state, toy.status().reason)
    assert toy.records[T1].trouble is None


def test_one_long_failure_among_answers_is_tried_a_second_time_and_no_more() -> None:
    toy = Toy()
    toy.now_ms = 100_000
    long = Failure(reason=Reason.RUNTIME_UNAVAILABLE, message="no answer", lasted_ms=60_000)
    toy.failures[Start] = long
    toy.tell(full(assignment()))
    toy.settle()
    assert (TaskState.STARTING, Reason.RUNTIME_UNAVAILABLE) == (
        toy.status().state,
        toy.status().reason,
    )
    toy.now_ms += plan.RETRY_FIRST_MS
    toy.settle()
    assert TaskState.REJECTED is toy.status().state


def test_while_the_runtime_is_silent_long_failures_are_not_tried_again() -> None:
    toy = Toy()
    toy.now_ms = 100_000
    toy.tell(full(assignment()))
    toy.failures[Prepare] = Failure(
        reason=Reason.RUNTIME_UNAVAILABLE, message="x", lasted_ms=60_000
    )
    toy.records[T1] = evolve(toy.records[T1], silence=Silence(since_ms=60_000, message="x"))
    toy.settle()
    assert TaskState.REJECTED is toy.status().state


def test_what_waits_for_a_silent_runtime_says_so_until_it_answers() -> None:
    preparing = evolve(
        running().records[T1], status=TaskStatus(state=TaskState.PREPARING), held=None
    )
    waiting = plan.heard(preparing, Silence(since_ms=1, message="no engine"))
    assert (TaskState.PREPARING, Reason.RUNTIME_UNAVAILABLE, "no engine") == (
        waiting.status.state,
        waiting.status.reason,
        waiting.status.message,
    )
    assert preparing == plan.heard(waiting, None)
    done = running().records[T1]
    assert done.status == plan.heard(done, Silence(since_ms=1, message="no engine")).status


def silent(toy: Toy, since_ms: int = 0) -> None:
    silence = Silence(since_ms=since_ms, message="no engine")
    toy.records[T1] = evolve(toy.records[T1], silence=silence)
    toy.settle()


def test_a_task_whose_runtime_falls_silent_says_so_and_is_fine_when_it_is_back() -> None:
    toy = running()
    silent(toy)
    assert (TaskState.RUNNING, Reason.RUNTIME_UNAVAILABLE, "no engine") == (
        toy.status().state,
        toy.status().reason,
        toy.status().message,
    )
    toy.records[T1] = evolve(toy.records[T1], silence=None)
    toy.settle()
    assert (TaskState.RUNNING, Reason.NONE) == (toy.status().state, toy.status().reason)


def test_a_task_whose_runtime_stays_silent_is_given_up_and_stopped_if_it_still_runs() -> None:
    toy = running()
    silent(toy)
    toy.now_ms = plan.PATIENCE_MS - 1
    toy.settle()
    assert TaskState.RUNNING is toy.status().state
    toy.now_ms = plan.PATIENCE_MS
    toy.settle()
    assert (TaskState.FAILED, Reason.RUNTIME_UNAVAILABLE, "no engine (for 30 s)") == (
        toy.status().state,
        toy.status().reason,
        toy.status().message,
    )
    assert "Stop" == toy.did()[-1]


def test_a_stop_does_not_wait_for_ever_for_a_silent_runtime() -> None:
    toy = running()
    toy.stubborn = True
    silent(toy)
    toy.tell(upsert(assignment(desired=DesiredState.SHUTDOWN)))
    toy.now_ms = plan.PATIENCE_MS
    toy.settle()
    assert TaskState.FAILED is toy.status().state


def test_an_end_that_was_seen_before_the_silence_is_told_as_it_was() -> None:
    toy = running()
    toy.end(T1, Exit(code=3))
    silent(toy)
    assert (TaskState.FAILED, Reason.EXITED) == (toy.status().state, toy.status().reason)


def test_a_pull_is_said_as_long_as_it_lasts() -> None:
    toy = Toy()
    toy.failures[Prepare] = Failure(reason=Reason.RUNTIME_UNAVAILABLE, message="no engine")
    toy.tell(full(assignment()))
    toy.settle()
    pulling = plan.pulled(toy.records[T1], "app:1")
    assert (Reason.PULLING_IMAGE, "the image app:1 is being pulled") == (
        pulling.status.reason,
        pulling.status.message,
    )
    over = plan.pulled(pulling, "")
    assert (TaskState.PREPARING, Reason.NONE) == (over.status.state, over.status.reason)
    assert toy.records[T1] == plan.pulled(toy.records[T1], ""), "other reasons stay"
    assert running().records[T1] == plan.pulled(running().records[T1], "app:1")


def test_a_failed_stop_is_said_and_tried_again() -> None:
    toy = running()
    toy.failures[Stop] = Failure(reason=Reason.STOP_FAILED, message="engine says no")
    toy.tell(upsert(assignment(desired=DesiredState.SHUTDOWN)))
    toy.settle()
    assert (TaskState.RUNNING, Reason.STOP_FAILED) == (toy.status().state, toy.status().reason)
    toy.failures.clear()
    toy.now_ms += plan.RETRY_FIRST_MS
    toy.settle()
    assert TaskState.SHUTDOWN is toy.status().state


def test_a_backoff_that_an_agent_remembers_is_waited_for_by_its_own_clock_too() -> None:
    """A leader an hour ahead, and a restart: the task was not started for an hour."""
    ahead = assignment(created_at_ms=3_600_000, not_before_ms=3_602_000)
    remembered = TaskRecord(task_id=T1, assignment=ahead, told_at_ms=3_600_000)
    records = plan.assigned({T1: remembered}, full(ahead), 1_000)
    record = plan.seen(records[T1], None)
    assert Wait(until_ms=3_000) == plan.next_step(record, {T1: record}, 1_000)


def test_a_backoff_is_waited_for_by_our_clock_if_the_leaders_is_ahead() -> None:
    toy = Toy()
    toy.tell(full(assignment(created_at_ms=9_000_000, not_before_ms=9_002_000)))
    toy.settle()
    assert [] == toy.did(), "what fails to prepare must back off as well"
    step = plan.next_step(toy.records[T1], toy.records, toy.now_ms)
    assert Wait(until_ms=3_000) == step
    toy.now_ms = 3_000
    toy.settle()
    assert TaskState.RUNNING is toy.status().state


def test_orphans_are_stopped_and_removed_but_only_once_a_manager_spoke() -> None:
    toy = Toy()
    toy.find(remains("old", state=HeldState.RUNNING))
    toy.settle()
    assert [] == toy.did("old")
    toy.tell(full())
    toy.settle()
    assert ["Stop", "shutdown", "Remove", "Forget"] == toy.did("old")
    assert Reason.NODE_RETURNED is toy.said[-1][1].reason


def test_a_successor_starts_once_its_superseded_predecessor_has_stopped() -> None:
    toy = Toy()
    toy.stubborn = True
    toy.find(remains("old", state=HeldState.RUNNING))
    toy.tell(full(assignment("new", fencing=2)))
    toy.settle()
    assert (TaskState.READY, Reason.WAITS_FOR_PREDECESSOR) == (
        toy.status("new").state,
        toy.status("new").reason,
    )
    toy.end(TaskId("old"), Exit(code=143))
    toy.settle()
    assert TaskState.RUNNING is toy.status("new").state


@pytest.mark.parametrize(("kept", "is_early"), [((), False), (("demo_web_rows_1",), True)])
def test_unnamed_data_is_copied_only_after_its_writer_has_stopped(kept, is_early) -> None:
    toy = Toy()
    toy.stubborn = True
    toy.find(remains("old", state=HeldState.RUNNING))
    rows = Mount(kind=MountKind.VOLUME, source=given_name("demo_web", "/rows"), target="/rows")
    new = assignment("new", fencing=2, runs=spec(mounts=(rows,)))
    toy.tell(full(evolve(new, kept_volumes=kept)))
    toy.settle()
    assert is_early == toy.records[TaskId("new")].is_prepared
    toy.end(TaskId("old"), Exit(code=143))
    toy.settle()
    assert TaskState.RUNNING is toy.status("new").state


def test_start_first_lets_both_run() -> None:
    toy = running()
    toy.tell(upsert(assignment("t2", fencing=2)))
    toy.settle()
    assert TaskState.RUNNING is toy.status("t1").state
    assert TaskState.RUNNING is toy.status("t2").state


def test_a_restarted_agent_adopts_what_runs() -> None:
    toy = Toy()
    healthy = evolve(remains(state=HeldState.RUNNING), started_at_ms=500)
    toy.records[T1] = TaskRecord(
        task_id=T1, assignment=assignment(), status=TaskStatus(state=TaskState.RUNNING)
    )
    toy.settle()
    assert [] == toy.did(), "before the runtime answered nobody knows"
    toy.find(healthy)
    toy.tell(full(assignment(state=TaskState.RUNNING)))
    toy.settle()
    assert ["running"] == toy.did()
    assert 500 == toy.status().started_at_ms


def test_a_restarted_agent_starts_nothing_on_its_own_memory() -> None:
    toy = Toy()
    toy.records[T1] = plan.seen(TaskRecord(task_id=T1, assignment=assignment()), None)
    toy.settle()
    assert [] == toy.did()
    toy.tell(full(assignment()))
    toy.settle()
    assert TaskState.RUNNING is toy.status().state


def test_a_task_that_was_asked_to_stop_before_it_ran_is_over() -> None:
    toy = Toy()
    toy.tell(full(assignment(desired=DesiredState.SHUTDOWN)))
    toy.settle()
    assert ["shutdown"] == toy.did()
