"""The parts of the sentences with which `cluster log` describes commands.

Objects have the names that they have in a view. An object that the view lacks is called by its id.
"""

from datetime import UTC, datetime
from enum import Enum
from typing import Any

from attrs import frozen

from meshswarm.formats.wording import count
from meshswarm.model.service import Mode
from meshswarm.store import commands
from meshswarm.store.topics.jobs import SetRun
from meshswarm.store.topics.members import PutClientKey
from meshswarm.store.topics.nodes import RecordNodeEvent
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import View

LISTED = 3
"""The number of items that a sentence lists before it says "and N more"."""


@frozen
class Phrases:
    """A command's attributes in words, for the `{attribute}` placeholders in its sentence."""

    command: Any
    view: View

    def __getitem__(self, attribute: str) -> str:
        value = getattr(self.command, "id" if attribute == "group" else attribute)
        match attribute:
            case "group":
                volumes = self.view.volume_sets.get(value)
                return f"volume group {value}" if volumes is None else volumes.title
            case "node_id" | "member_id":
                row = self.view.nodes.get(value) or self.view.members.get(value)
                return value if row is None else row.name
            case "service_id":
                service = self.view.services.get(value)
                return value if service is None else service.spec.name
            case "job_id":
                job = self.view.jobs.get(value)
                return value if job is None else job.spec.name
            case "task_id":
                task = self.view.tasks.get(value)
                return value if task is None else f"{task.service_name}.{task.slot} ({value})"
            case "message":
                return because(value)
            case "names":
                return ", ".join(value)
            case "next_fire_ms" | "scheduled_ms":
                return _instant(value)
            case _:
                return str(value.value).replace("_", " ") if isinstance(value, Enum) else str(value)


def because(message: str) -> str:
    """Return the message in parentheses, or an empty text if there is no message."""
    return f" ({message})" if message else ""


def _instant(at_ms: int | None) -> str:
    """Return the time in UTC, to the second. A time that no calendar date can show stays a
    number."""
    if at_ms is None:
        return "no time"
    try:
        return datetime.fromtimestamp(at_ms // 1_000, UTC).isoformat().replace("+00:00", "Z")
    except OverflowError, OSError, ValueError:
        return str(at_ms)


# --- sentences that depend on more than names -----------------------------------------------------


def put_stack(command: commands.PutStack, _: View) -> str:
    """Name the stack, and count its services and jobs."""
    spec = command.spec
    jobs = f" and {count(len(spec.jobs), 'job')}" if spec.jobs else ""
    return f"put stack {spec.name}: {count(len(spec.services), 'service')}{jobs}"


def record_node_event(command: RecordNodeEvent, view: View) -> str:
    """Say what happened to the node, or what it did as the leader."""
    about = Phrases(command, view)
    verb = "" if command.event == "forgot" else "is "
    return f"note that node {about['node_id']} {verb}{command.event}{about['message']}"


def put_client_key(command: PutClientKey, _: View) -> str:
    """Name the client, and say what it may do."""
    access = command.access
    where = f" in {', '.join(access.stacks)}" if access.stacks else ""
    powers = f", with {', '.join(access.powers)}" if access.powers else ""
    return f"let client {command.name} connect: {access.role.value}{where}{powers}"


def put_service(command: commands.PutService, _: View) -> str:
    """Name the service, and say how many tasks it has."""
    spec = command.spec
    size = {
        Mode.REPLICATED: count(spec.replicas, "replica"),
        Mode.GLOBAL: "global",
        Mode.REPLICATED_JOB: f"job of {count(spec.replicas, 'completion')}",
        Mode.GLOBAL_JOB: "job on every node",
    }[spec.mode]
    return f"put service {spec.name}: {size}"


def update_node(command: commands.UpdateNode, view: View) -> str:
    """Say which settings of a node a user changes."""
    changes = []
    if command.availability is not None:
        within = f" within {command.drain_s:g} s" if command.drain_s else ""
        changes.append(f"{command.availability.value}{within}")
    if command.labels is not None:
        labels = ", ".join(f"{key}={value}" for key, value in sorted(command.labels.items()))
        changes.append(f"labels {labels or 'none'}")
    return f"update node {Phrases(command, view)['node_id']}: {'; '.join(changes) or 'nothing'}"


def move_tasks(command: commands.MoveTasks, _: View) -> str:
    """Say how many tasks move, or stay after all."""
    verb = "move" if command.leaves else "leave in place"
    return f"{verb} {count(len(command.task_ids), 'task')}"


def roll_back_service(command: commands.RollBackService, view: View) -> str:
    """Name the service, and the revision if the user gave one."""
    to = "" if command.revision is None else f" to revision {command.revision}"
    return f"roll back service {Phrases(command, view)['service_id']}{to}"


def resume_rollout(command: commands.ResumeRollout, view: View) -> str:
    """Name the service, and say whether its rollout continues for one step only."""
    step = " for one step" if command.step else ""
    return f"resume the rollout of {Phrases(command, view)['service_id']}{step}"


def register_node(command: commands.RegisterNode, _: View) -> str:
    """Name the node, with its role, id and address."""
    at = f" at {command.address}" if command.address else ""
    return f"register {command.role.value} {command.name} ({command.node_id}){at}"


def report_tasks(command: commands.ReportTasks, view: View) -> str:
    """List the states of the first tasks, and count the others."""
    states = [
        f"{Phrases(report, view)['task_id']} {report.status.state.label}"
        f"{because(report.status.message)}"
        for report in command.reports[:LISTED]
    ]
    more = len(command.reports) - LISTED
    node = Phrases(command, view)["node_id"]
    return f"report from {node}: {', '.join(states)}" + (f" and {more} more" if more > 0 else "")


def create_task(command: commands.CreateTask, view: View) -> str:
    """Say which slot, revision and node the new task has."""
    about = Phrases(command, view)
    slot = f".{command.slot}" if command.slot else ""
    what = f"{about['service_id']}{slot} revision {command.revision} ({command.task_id})"
    where = "pending" if command.node_id is None else f"on {about['node_id']}"
    return f"create task {what} {where}{about['message']}"


def set_desired(command: commands.SetDesired, view: View) -> str:
    """Say which desired state the task gets, and why."""
    about = Phrases(command, view)
    return f"task {about['task_id']} desired {command.desired.label}" + because(
        command.reason.value.replace("_", " ")
    )


def set_rollout(command: commands.SetRollout, view: View) -> str:
    """Say how far the rollout has come."""
    about = Phrases(command, view)
    well = f"{count(command.well, 'slot')} well"
    return f"rollout of {about['service_id']} {about['phase']}, {well}{about['message']}"


def set_run(command: SetRun, view: View) -> str:
    """Say how far the job's run has come."""
    about = Phrases(command, view)
    complete = f"{count(command.completed, 'slot')} complete"
    return f"run of {about['service_id']} {about['phase']}, {complete}{about['message']}"


def bind_paths(command: BindPaths, view: View) -> str:
    """Say which data keeps the slot on its node."""
    data = [*command.paths, *command.volumes, *["unnamed volumes"] * command.has_unnamed]
    node = Phrases(command, view)["node_id"]
    return f"{command.service}.{command.slot} has data on {node}: {', '.join(data)}"
