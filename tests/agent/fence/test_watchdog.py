"""The watchdog while a container starts: the runtime's processes fork and end between two looks."""

import os
import signal
import subprocess

import pytest

from meshswarm.agent.fence import processes, watchdog

CONTAINER = "c" * 64


class Start:
    """A watchdog on a clock that stands still, and processes that count as a container's."""

    def __init__(self, markers):
        self.watchdog, self.now_ms = watchdog.Watchdog(markers), 1_000
        self.spawned, self.members = [], set()

    def expect(self, *, until_ms, grace_ms, **more):
        order = {"until_ms": until_ms, "grace_ms": grace_ms, "lease_ms": 0, "stop_signal": 0}
        order |= {"container": CONTAINER, "is_starting": True, "can_be_cut": True} | more
        self.watchdog.answer({"tasks": {"t1": order}, "released": []})

    def spawn(self, *, is_member=True):
        self.spawned.append(process := subprocess.Popen(["sleep", "600"]))
        if is_member:
            self.members.add(process.pid)
        return process

    def step(self, after_ms):
        self.now_ms += after_ms
        self.watchdog.step()

    def containers_of(self, pid):
        return {CONTAINER} if int(pid) in self.members else set()


@pytest.fixture
def start(tmp_path, monkeypatch):
    made = Start(tmp_path)
    monkeypatch.setattr(watchdog, "boot_ms", lambda: made.now_ms)
    monkeypatch.setattr(processes, "_containers_of", made.containers_of)
    yield made
    for process in made.spawned:
        process.kill()
        process.wait()


def test_a_late_container_is_killed_although_the_first_look_missed_its_program(start):
    start.expect(until_ms=start.now_ms, grace_ms=600_000)
    runtime = start.spawn()
    start.step(watchdog.STARTING_MS)
    assert -signal.SIGKILL == runtime.wait(10)
    program = start.spawn()
    start.step(watchdog.ENDING_MS)
    assert -signal.SIGKILL == program.wait(10)


def test_a_container_that_started_in_time_keeps_its_grace_period(start):
    start.expect(until_ms=start.now_ms + 500, grace_ms=600_000)
    program = start.spawn()
    for _ in range(3):
        start.step(300)
    program.terminate()
    assert (True, -signal.SIGTERM) == (start.watchdog.tasks["t1"].is_cut, program.wait(10))


def test_a_program_that_was_first_seen_outside_its_control_group_is_still_watched(start):
    start.expect(until_ms=start.now_ms + 5_000, grace_ms=0)
    runtime, program = start.spawn(), start.spawn(is_member=False)
    start.step(processes.ALL_AGAIN_MS)
    start.members.add(program.pid)
    runtime.kill()
    runtime.wait()
    for _ in range(5):
        start.step(watchdog.STARTING_MS)
    start.step(5_000)
    assert -signal.SIGKILL == program.wait(10)


def test_a_start_that_is_repeated_is_watched_although_the_first_has_left_no_process(start):
    runtime = start.spawn()
    start.expect(until_ms=start.now_ms + 5_000, grace_ms=0)
    runtime.kill()
    runtime.wait()
    start.expect(until_ms=start.now_ms + 5_000, grace_ms=0)
    for _ in range(5):
        start.step(watchdog.STARTING_MS)
    program = start.spawn()
    start.step(5_000)
    assert -signal.SIGKILL == program.wait(10)


def test_a_container_that_has_ended_by_itself_is_not_cut_off_later(start, tmp_path):
    program = start.spawn()
    start.expect(until_ms=start.now_ms + 5_000, grace_ms=0)
    program.kill()
    program.wait()
    for after_ms in [watchdog.STARTING_MS] * 5 + [5_000]:
        start.step(after_ms)
    assert ({}, []) == (start.watchdog.tasks, list(tmp_path.iterdir()))


@pytest.fixture
def permit(tmp_path_factory):
    path = tmp_path_factory.mktemp("may-start") / "t1"
    path.symlink_to(os.devnull)
    return path


def ended_in_time(start, permit):
    """Let a container run and end, about 5 s before its deadline, and return that deadline."""
    program, until_ms = start.spawn(), start.now_ms + 10_000
    start.expect(until_ms=until_ms, grace_ms=600_000, permit=str(permit), must_be_cut=True)
    program.kill()
    program.wait()
    for after_ms in [5_000] + [watchdog.STARTING_MS] * 5:
        start.step(after_ms)
    return until_ms


@pytest.mark.parametrize("runs", [True, False])
def test_a_container_loses_its_permit_at_the_deadline_and_no_sooner(start, permit, runs):
    if runs:
        start.spawn()
    for _ in range(2):  # the second order renews the lease
        start.expect(until_ms=start.now_ms + 5_000, grace_ms=600_000, permit=str(permit))
        start.step(4_999)
        assert permit.exists()
    start.step(1)
    assert not permit.exists()


def test_a_permit_that_a_paused_agent_gives_after_the_deadline_is_withdrawn(start, permit):
    start.expect(until_ms=start.now_ms, grace_ms=0, permit=str(permit))
    permit.symlink_to(os.devnull)
    start.step(watchdog.ENDING_MS)
    assert not permit.exists()


def test_a_container_that_has_ended_loses_its_permit_but_is_not_cut_off(start, permit, tmp_path):
    until_ms = ended_in_time(start, permit)
    assert permit.exists()
    start.step(until_ms - start.now_ms)
    assert not permit.exists()
    assert watchdog.ENDING_MS == start.watchdog.step(), "the watchdog does not spin"
    start.step(watchdog.START_UNDER_WAY_MS)
    assert ({}, []) == (start.watchdog.tasks, list(tmp_path.iterdir()))


@pytest.mark.parametrize("late_ms", [-3_000, 500])
def test_a_start_by_hand_that_got_its_permit_in_time_is_ended(start, permit, late_ms):
    until_ms = ended_in_time(start, permit)
    start.step(until_ms + late_ms - start.now_ms)
    program = start.spawn()
    start.step(watchdog.RETRY_MS)
    assert (program.poll() is None) or late_ms > 0
    start.step(3_000)
    assert -signal.SIGKILL == program.wait(10)


def test_a_container_that_has_ended_keeps_its_permit_while_its_lease_is_renewed(start, permit):
    ended_in_time(start, permit)
    start.expect(until_ms=start.now_ms + 60_000, grace_ms=0, permit=str(permit))
    start.step(59_999)
    assert permit.exists()


def test_a_container_whose_agent_has_taken_its_permit_is_not_watched_after_its_end(start, permit):
    permit.unlink()
    ended_in_time(start, permit)
    assert {} == start.watchdog.tasks
