"""The watchdog while a container starts: the runtime's processes fork and end between two looks."""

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

    def expect(self, *, until_ms, grace_ms):
        order = {"until_ms": until_ms, "grace_ms": grace_ms, "lease_ms": 0, "stop_signal": 0}
        order |= {"container": CONTAINER, "is_starting": True, "can_be_cut": True}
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
