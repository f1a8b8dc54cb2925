"""The directory of a plain process: all that survives the agent, readable after any crash.

record.cbor   the assignment, with our cluster and node; written when it is prepared, encrypted
launch.json   the cgroups of the task; earlier releases also kept its command and environment here
life          lines appended as it happens, each in one write:
                  port TARGET FREE            by the agent, for each free port that it chose
                  starting BOOT_ID AT_MS      by the agent, before anything is started
                  keeper PID START            by the keeper
                  task PID START              by the command's process, just before it executes
                  failed REASON MESSAGE       by the same, instead of executing
                  health HEALTH               by the agent, when it changed
                  enough_memory               by the keeper, if no process of the host was killed
                                              for lack of memory while the task ran
                  exit CODE                   by the keeper
stdout stderr  what the task wrote; beside each, in NAME.times, when
"""

import contextlib
import json
import os
import shutil
import signal
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from attrs import Factory, evolve, frozen

from meshswarm.agent.probes.verdicts import LOOPBACK, check_of
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.process import cgroup, launch_spec
from meshswarm.agent.runtimes.procfs import Mark
from meshswarm.agent.saved.state_keys import StateKeys, write_atomically
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.errors import Corrupt
from meshswarm.formats import codec
from meshswarm.ids import ClusterId, NodeId, ServiceId, TaskId
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import Fencing, Health, Reason
from meshswarm.store.assignments import Assignment

MAX_LIFE = 16 * 1024
"""How many bytes of a life file are read. Its few lines need only a fraction."""


@frozen(kw_only=True)
class Record:
    """The task, and the cluster and node that it belongs to."""

    cluster_id: ClusterId
    node_id: NodeId
    assignment: Assignment


@frozen(kw_only=True)
class Life:
    """The content of a life file."""

    boot_id: str | None = None
    """The boot on which the task was started; None before its start."""
    started_at_ms: int = 0
    keeper: Mark | None = None
    task: Mark | None = None
    failure: tuple[Reason, str] | None = None
    health: Health | None = None
    had_memory: bool = False
    """Whether it is certain that the task did not end because memory ran out."""
    exit_code: int | None = None
    free_ports: Mapping[int, int] = Factory(dict)
    """The port on which the task listens in place of each target port."""

    @property
    def is_settled(self) -> bool:
        """Return whether it is known if the command was executed."""
        return not (self.task is None and self.failure is None and self.exit_code is None)


class TaskDir:
    """The files of one task."""

    def __init__(self, root: Path, task_id: TaskId) -> None:
        self.task_id = task_id
        self.path = root / task_id
        self.life_file = self.path / "life"
        self.launch_file = self.path / "launch.json"

    def create(self, record: Record, keys: StateKeys | None = None) -> None:
        """Create the directory with its record. Files that exist already stay."""
        self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
        (keys or StateKeys()).write(self.path / "record.cbor", codec.encode(record))

    def record(self, keys: StateKeys | None = None) -> Record | None:
        """Return the record; None if it is damaged or missing, or if its data key is lost."""
        try:
            data = (keys or StateKeys()).read(self.path / "record.cbor")
            return codec.decode(data, Record)
        except FileNotFoundError, Corrupt, codec.Undecodable:
            return None

    def note_cgroups(self, cgroups: Sequence[str]) -> None:
        """Write down the `cgroup.procs` of each of the task's cgroups."""
        write_atomically(self.launch_file, json.dumps({"cgroups": list(cgroups)}).encode())

    def cgroups(self) -> list[Path]:
        """Return the cgroups that the task was put into; none if the file is damaged or missing."""
        try:
            launch = json.loads(self.launch_file.read_bytes())
        except FileNotFoundError, ValueError, RecursionError:
            return []
        match launch:
            case {"cgroups": [*files]}:
                return [Path(procs).parent for procs in files if isinstance(procs, str)]
            case _:
                return []

    def note(self, line: str) -> None:
        """Append a line to the life file."""
        descriptor = self.open_life()
        try:
            os.write(descriptor, f"{line}\n".encode())
        finally:
            os.close(descriptor)

    def open_life(self) -> int:
        """Return a descriptor that appends to the life file."""
        return os.open(self.life_file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def life(self) -> Life:
        """Return the content of the life file. Unfinished and unknown lines are skipped."""
        try:
            with self.life_file.open("rb") as file:
                text = file.read(MAX_LIFE).decode(errors="replace")
        except FileNotFoundError:
            return Life()
        return life_of(text)

    def log(self, stream: str) -> Path:
        """Return the file with one output stream."""
        return self.path / stream

    def times(self, stream: str) -> Path:
        """Return the file that says when the output was written, see `output.Times`."""
        return self.path / f"{stream}.times"

    def remove(self) -> None:
        """Delete the directory, if it exists."""
        if self.path.exists():
            shutil.rmtree(self.path)


def life_of(text: str) -> Life:
    """Return the content of these lines. Unfinished and unknown lines are skipped."""
    life = Life()
    for line in text.splitlines(keepends=True):
        if line.endswith("\n"):
            life = _with_line(life, line.split())
    return life


def _with_line(life: Life, words: list[str]) -> Life:
    with contextlib.suppress(ValueError):
        match words:
            case ["starting", boot_id, at_ms]:
                return evolve(life, boot_id=boot_id, started_at_ms=int(at_ms))
            case ["keeper", pid, start]:
                return evolve(life, keeper=Mark(int(pid), int(start)))
            case ["task", pid, start]:
                return evolve(life, task=Mark(int(pid), int(start)))
            case ["failed", reason, *message]:
                return evolve(life, failure=(Reason(reason), " ".join(message)))
            case ["health", health]:
                return evolve(life, health=Health(health))
            case ["enough_memory"]:
                return evolve(life, had_memory=True)
            case ["exit", code]:
                return evolve(life, exit_code=int(code))
            case ["port", target, free]:
                return evolve(life, free_ports={**life.free_ports, int(target): int(free)})
    return life


# --- whether a process was executed, is running, and how it ended ---------------------------------
# Each process is led by its keeper (`fork_server.keep`), which outlives the agent and writes down
# the exit code.

LAUNCH_TIMEOUT_S = 10.0
"""How long it may take from the start of a keeper until its command is executed."""


def settled(task_dir: TaskDir) -> Life:
    """Wait until the task's life file says whether the command was executed, and return its
    content.

    This only takes time if an earlier process of the agent began to start the task a moment ago.
    """
    life = task_dir.life()
    if life.boot_id is None or life.boot_id != procfs.boot_id():
        return life
    deadline = time.monotonic() + LAUNCH_TIMEOUT_S
    while not life.is_settled and time.monotonic() < deadline:
        if life.keeper is not None and not life.keeper.is_alive:
            return task_dir.life()
        time.sleep(0.003)
        life = task_dir.life()
    return life


def exit_of(life: Life, cgroups: list[Path], spec: TaskSpec) -> Exit:
    """Return how a task ended. Its keeper must be gone."""
    if life.failure is not None:
        reason, message = life.failure
        return Exit(code=life.exit_code, failure=reason, message=message)
    if life.exit_code is not None:
        out_of_memory = life.exit_code != 0 and cgroup.ran_out_of_memory(cgroups)
        return Exit(
            code=life.exit_code,
            out_of_memory=out_of_memory,
            is_stopped=_was_stopped(life, launch_spec.stop_signal(spec)),
        )
    if life.boot_id != procfs.boot_id():
        return Exit(code=None, message="its host was restarted")
    return Exit(
        code=None, message="the process that watched it was killed, so its exit code is unknown"
    )


def _was_stopped(life: Life, stop_signal: signal.Signals) -> bool:
    """Return whether a signal with which people and hosts end programs has ended the task.

    The kernel does not tell who sent it: a program that sends itself such a signal looks the same.
    SIGKILL also comes from the kernel when memory runs out.
    """
    ended_by = (life.exit_code or 0) - 128
    if ended_by == signal.SIGKILL:
        return life.had_memory
    return ended_by in (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, stop_signal)


def held_of(task_dir: TaskDir, life: Life, record: Record | None) -> Held:
    """Return the task's state from its directory, before it is known whether the task has ended.

    Without a readable record the task's id is still known, so that it can be stopped.
    """
    task = record.assignment.task if record else None
    spec = record.assignment.spec if record else TaskSpec()
    running, checked = life.boot_id is not None, check_of(spec) is not None
    return Held(
        task_id=task_dir.task_id,
        service_id=task.service_id if task else ServiceId(""),
        slot=task.slot if task else 0,
        fencing=task.fencing if task else Fencing(),
        runtime=RuntimeKind.PROCESS,
        runtime_id=str(life.task.pid) if life.task else "",
        state=HeldState.RUNNING if running else HeldState.CREATED,
        started_at_ms=life.started_at_ms if running else None,
        health=life.health or (Health.STARTING if running and checked else Health.NONE),
        published=launch_spec.published(spec, life.free_ports),
        address=LOOPBACK,
        grace_s=spec.stop_grace_period_s,
        stop_after_s=spec.stop_after_s,
        log_files=(str(task_dir.log("stdout")), str(task_dir.log("stderr"))),
    )
