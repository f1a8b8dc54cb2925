"""Read from a plain process's directory whether it was executed, is running, and how it ended.

Each process is led by its keeper (`fork_server.keep`), which outlives the agent and writes down the
exit code.
"""

import signal
import time
from pathlib import Path

from meshswarm.agent.probes import verdicts as probes
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.process import cgroup, launch_spec
from meshswarm.agent.runtimes.process.task_dir import Life, Record, TaskDir
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.ids import ServiceId
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import Fencing, Health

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
    running, checked = life.boot_id is not None, probes.check_of(spec) is not None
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
        address=probes.LOOPBACK,
        grace_s=spec.stop_grace_period_s,
        stop_after_s=spec.stop_after_s,
    )
