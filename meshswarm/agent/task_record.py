"""Define what an agent knows of its tasks and can do with them: the values that `plan` uses.

Times are milliseconds of the agent's wall clock.
"""

import signal
from collections.abc import Mapping
from enum import IntEnum

from attrs import evolve, field, frozen

from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.file import FileUse
from meshswarm.model.probe import ProbeKind
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import DesiredState, Fencing, Health, Reason, TaskState, TaskStatus
from meshswarm.store.assignments import Assignment

# --- what a runtime holds -----------------------------------------------------------------------


class HeldState(IntEnum):
    """The state of a task's container or process."""

    CREATED = 0
    RUNNING = 1
    EXITED = 2


@frozen(kw_only=True)
class Exit:
    """How a task ended."""

    code: int | None
    """The exit code, or 128 + n for signal n, as shells and engines report it; None if nobody saw
    it."""
    out_of_memory: bool = False
    """Whether the kernel ever killed one of the task's processes for lack of memory."""
    is_stopped: bool = False
    """Whether somebody stopped the task, or it ended with its engine."""
    failure: Reason | None = None
    """Set if the command was never executed; `code` then has no meaning."""
    message: str = ""

    @property
    def signal_name(self) -> str | None:
        """Return the signal that ended the task; None if it ended by itself."""
        try:
            return signal.Signals(self.code - 128).name if self.code else None
        except ValueError:
            return None


@frozen(kw_only=True)
class Held:
    """One of our containers or processes, as its runtime sees it."""

    task_id: TaskId
    service_id: ServiceId
    slot: int
    fencing: Fencing
    runtime: RuntimeKind
    runtime_id: str = ""
    """The container's id, or the process id as text."""
    pid: int = 0
    """The first process of a running container whose sockets the host's kernel has; else 0."""
    state: HeldState = HeldState.CREATED
    started_at_ms: int | None = None
    exit: Exit | None = None
    """Set if and only if `state` is EXITED."""
    health: Health = Health.NONE
    health_message: str = ""
    """The output of the latest failed check."""
    published: tuple[str, ...] = ()
    address: str = ""
    """The address at which this host reaches ports that are not published; empty if there is
    none."""
    warning: str = ""
    """A request that the runtime could not fulfil, for example a limit."""
    memory_killed_at_ms: int = 0
    """When the kernel last killed one of its processes at its memory limit; 0 if not known."""
    grace_s: float = 10.0
    """Time from the stop signal to SIGKILL."""
    stop_after_s: float | None = None
    """The value from the task's spec, so that an agent without saved state can stop the task in
    time."""
    stop_signal: str = "SIGTERM"
    """The signal that asks the task to end."""
    has_unnamed_volumes: bool = False
    has_terminal: bool = False
    """Whether the task writes to a terminal."""
    is_walled: bool = False
    """Whether all its networks are internal, and its engine may pass on no DNS query from there."""
    hooks: str = ""
    """The hooks that run before the start, after it and before the stop, as JSON; empty if there
    are none."""
    before_start: str = ""
    """The tasks that must end before this one can start, in words; empty if there are none."""
    step_id: str = ""
    """The container of `pre_start` that runs or is about to start."""
    log_files: tuple[str, ...] = field(default=(), eq=False)
    """The files that change with each new line of output; empty if they are not known."""

    @property
    def progress(self) -> tuple[int, HeldState]:
        """Return a value that only grows for one `runtime_id`, so that late reports are
        recognized."""
        return (self.started_at_ms or 0, self.state)


# --- what the agent knows -----------------------------------------------------------------------


@frozen(kw_only=True)
class Said:
    """The report of one probe. The health is NONE if there is no such probe."""

    health: Health = Health.NONE
    message: str = ""
    """How the probe fails, as a sentence; empty if it does not."""
    closed_ports: tuple[int, ...] = ()
    """See `TaskStatus.closed_ports`."""


@frozen(kw_only=True)
class Probed:
    """The reports of the probes of a running task."""

    startup: Said = Said()
    readiness: Said = Said()
    liveness: Said = Said()

    def of(self, kind: ProbeKind) -> Said:
        """Return the report of the probe of this kind."""
        match kind:
            case ProbeKind.STARTUP:
                return self.startup
            case ProbeKind.READINESS:
                return self.readiness
            case ProbeKind.LIVENESS:
                return self.liveness

    def changed(self, kind: ProbeKind, said: Said) -> Probed:
        """Return a copy with another report for one probe."""
        match kind:
            case ProbeKind.STARTUP:
                return evolve(self, startup=said)
            case ProbeKind.READINESS:
                return evolve(self, readiness=said)
            case ProbeKind.LIVENESS:
                return evolve(self, liveness=said)


@frozen(kw_only=True)
class Stopping:
    """A stop that is under way, and its reason."""

    since_ms: int
    killed_at_ms: int | None = None
    """When SIGKILL was last sent."""
    fenced: bool = False
    """Whether the task is stopped because no manager knew of this node for too long."""
    unhealthy: bool = False
    """Whether the agent stops the task because it is unhealthy, not because it was asked to."""


@frozen(kw_only=True)
class Trouble:
    """A failed step that will be repeated."""

    since_ms: int
    count: int
    retry_at_ms: int


@frozen(kw_only=True)
class Silence:
    """A runtime that does not answer."""

    since_ms: int
    message: str
    sees_tasks: bool = False
    """Whether the state of its running tasks is known all the same."""


@frozen(kw_only=True)
class TaskRecord:
    """All that an agent knows of one task."""

    task_id: TaskId
    assignment: Assignment | None = None
    """The assignment by the managers; None if the task does not belong to this node."""
    confirmed: bool = False
    """Whether a manager has sent `assignment` to this process of the agent, not only to an earlier
    one."""
    told_at_ms: int = 0
    """When this node first heard of the task."""
    looked: bool = False
    """Whether the runtime has reported on the task since the agent started."""
    held: Held | None = None
    is_prepared: bool = False
    """Whether `Prepare` has succeeded. A container that was only found may lack its networks."""
    status: TaskStatus = TaskStatus()
    """The status that the agent reports. The managers know it already, or will soon."""
    stopping: Stopping | None = None
    trouble: Trouble | None = None
    silence: Silence | None = None
    files: tuple[FileUse, ...] | None = None
    """The configs and secrets in the task's directory; None if this process of the agent does not
    know."""
    probed: Probed | None = None
    """The reports of the task's probes; None if it has none, or if they have not started."""
    last_line: str | None = None
    """The last line that the task wrote before it failed; None if the log has not been read."""

    @property
    def runs(self) -> bool:
        """Return whether the runtime says that the task is running."""
        return self.held is not None and self.held.state is HeldState.RUNNING

    @property
    def is_checked(self) -> bool:
        """Return whether the task has a probe, or a health check from its spec or its image."""
        has_probes = self.assignment is not None and bool(self.assignment.spec.probes)
        return has_probes or (self.held is not None and self.held.health is not Health.NONE)

    @property
    def awaited_ports(self) -> tuple[int, ...]:
        """Return the ports of the task's routes, unless it has a check or was ready before."""
        if self.assignment is None or self.held is None or not self.held.pid:
            return ()
        was_ready = self.status.state is TaskState.RUNNING and self.status.health is Health.NONE
        return () if was_ready or self.is_checked else self.assignment.route_ports

    @property
    def is_doubted(self) -> bool:
        """Return whether the status is "running", and the managers await the runtime's word."""
        reason = self.assignment and self.assignment.task.status.reason
        return reason is Reason.RUNTIME_UNAVAILABLE and self.status.state is TaskState.RUNNING

    @property
    def is_wanted(self) -> bool:
        """Return whether the task should start or keep running."""
        return (
            self.assignment is not None
            and self.assignment.task.desired <= DesiredState.RUNNING
            and not self.status.state.is_terminal
            and self.stopping is None
        )

    @property
    def stop_after_s(self) -> float | None:
        """Return the length of the task's lease; None if it has none."""
        if self.assignment is not None:
            return self.assignment.spec.stop_after_s
        return self.held.stop_after_s if self.held else None

    @property
    def place(self) -> tuple[ServiceId, int] | None:
        """Return the task's service and slot; None until a manager or the runtime has named
        them."""
        if self.assignment is not None:
            return (self.assignment.task.service_id, self.assignment.task.slot)
        return (self.held.service_id, self.held.slot) if self.held else None

    @property
    def main(self) -> TaskId | None:
        """Return the task whose network, processes or memory this one shares, if any."""
        return None if self.assignment is None else self.assignment.task.network_task

    @property
    def network_owner(self) -> TaskId:
        """Return the task that has the address for this task's ports: itself, or the one whose
        network it shares."""
        shares = self.assignment is not None and self.assignment.spec.network_service is not None
        return self.main if shares and self.main is not None else self.task_id


Records = Mapping[TaskId, TaskRecord]


# --- steps --------------------------------------------------------------------------------------


@frozen(kw_only=True)
class Fetch:
    """Get the task's images, and create nothing."""

    assignment: Assignment


@frozen(kw_only=True)
class Prepare:
    """Prepare the start: pull the image and create the container."""

    assignment: Assignment


@frozen(kw_only=True)
class Place:
    """Put the task's files in place. If the task is running, tell it of the change."""

    assignment: Assignment


@frozen(kw_only=True)
class Start:
    """Start the prepared task."""


@frozen(kw_only=True)
class Stop:
    """Send the stop signal, or SIGKILL."""

    kill: bool
    fenced: bool = False
    """Whether the reason is that no manager knew of this node for too long."""


@frozen(kw_only=True)
class Remove:
    """Remove the task's container or process, with its logs."""


@frozen(kw_only=True)
class Report:
    """Report this status to the managers from now on."""

    status: TaskStatus


@frozen(kw_only=True)
class Wait:
    """Do nothing until something changes, or until this instant."""

    until_ms: int | None = None


@frozen(kw_only=True)
class Forget:
    """Drop the task's record, since nothing of the task is left here."""


Step = Place | Fetch | Prepare | Start | Stop | Remove | Report | Wait | Forget


@frozen(kw_only=True)
class Failure:
    """Why a runtime could not carry out a step."""

    reason: Reason
    message: str
    lasted_ms: int = 0
    """How long the attempt took before it failed."""
    waits_for_user: bool = False
    """Whether the step is repeated for as long as it fails, until a user mends the cause."""
