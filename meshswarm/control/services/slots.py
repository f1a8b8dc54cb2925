"""Group a service's tasks by slot, as live, stopping or ended, and count its replicas."""

from collections.abc import Iterable
from typing import NamedTuple

from attrs import evolve, frozen

from meshswarm.ids import NodeId
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.store.view import View


@frozen(kw_only=True)
class Slot:
    """One slot of a service and all its tasks, oldest first; an unfilled slot has none."""

    number: int
    """1, 2, ...; 0 in a global service."""
    node_id: NodeId | None = None
    """The node of a global service's slot; None in other services."""
    tasks: tuple[Task, ...] = ()

    @property
    def key(self) -> str:
        """Return the slot's number, or its node in a global service."""
        return self.node_id or str(self.number)

    @property
    def latest(self) -> Task | None:
        """Return the newest task, live or not."""
        return self.tasks[-1] if self.tasks else None

    @property
    def live(self) -> Task | None:
        """Return the newest task that is meant to run and has not ended."""
        for task in reversed(self.tasks):
            if task.is_live:
                return task
        return None

    @property
    def surplus(self) -> tuple[Task, ...]:
        """Return the live tasks besides the newest.

        There is none, except for the old task while its successor starts (start-first).
        """
        return tuple(task for task in self.tasks if task.is_live)[:-1]

    @property
    def stopping(self) -> tuple[Task, ...]:
        """Return the tasks that were told to stop and may still run."""
        return tuple(t for t in self.tasks if not t.is_live and not t.status.state.is_terminal)

    @property
    def dead(self) -> tuple[Task, ...]:
        """Return the tasks that have ended."""
        return tuple(task for task in self.tasks if task.status.state.is_terminal)

    @property
    def is_left(self) -> bool:
        """Return whether all tasks of the slot are to be removed. A new slot may then have its
        number."""
        return all(task.desired is DesiredState.REMOVE for task in self.tasks)


def slots_of(tasks: Iterable[Task]) -> list[Slot]:
    """Return the slots of these tasks of one service, in order."""
    found: dict[tuple[int, str], list[Task]] = {}
    for task in tasks:
        node_id = "" if task.slot else task.node_id or ""
        found.setdefault((task.slot, node_id), []).append(task)
    return [
        Slot(
            number=number,
            node_id=NodeId(node_id) if node_id else None,
            tasks=tuple(sorted(found[number, node_id], key=_age)),
        )
        for number, node_id in sorted(found)
    ]


def is_outdated(slot: Slot, service: Service) -> bool:
    """Return whether the slot's live task, or else its last one, has another revision than the
    service."""
    task = slot.live or slot.latest
    return task is not None and task.revision != service.revision


def without_trials(slot: Slot) -> Slot:
    """Return the slot without the tasks of another revision that its last working task outlived.

    They were tried beside that task, and failed. So the slot continues with the revision that
    worked, if the task crashes or is interrupted while the rollout is paused or finds no node.
    """
    latest = slot.latest
    if latest is None or len(slot.tasks) == 1 or not latest.status.state.is_terminal:
        return slot
    for count in range(len(slot.tasks) - 1, 0, -1):
        task = slot.tasks[count - 1]
        if task.revision != latest.revision:
            has_ended = task.desired is DesiredState.RUNNING and task.status.state.is_terminal
            # A takeover gives up both tasks in one entry, also one that was only fetching.
            is_tie = task.version == latest.version and latest.status.started_at_ms is None
            is_later = task.version > latest.version or is_tie
            has_outlived = task.status.started_at_ms is not None and is_later
            if has_outlived and (has_ended or was_interrupted(task)):
                return evolve(slot, tasks=slot.tasks[:count])
    return slot


def was_interrupted(task: Task) -> bool:
    """Return whether the task was stopped for a transfer of volumes, or was preempted."""
    return task.ending in (Reason.VOLUME_TRANSFER, Reason.PREEMPTED)


def is_on_unready_node(view: View, slot: Slot) -> bool:
    """Return whether a global slot's node is not ready, so that waiting for it is pointless."""
    return slot.node_id is not None and view.nodes[slot.node_id].state is not NodeState.READY


def is_halted(slot: Slot) -> bool:
    """Return whether `stop` has ended the slot. It then starts like one that never had a task."""
    return slot.live is None and slot.latest is not None and slot.latest.ending is Reason.STOPPED


def _age(task: Task) -> tuple[int, bool, int, int, str]:
    """Sort tasks oldest first. If two were created in the same millisecond, the live one is
    newer."""
    return (task.created_at_ms, task.is_live, task.revision, task.attempt, task.id)


# --- counts of replicas ---------------------------------------------------------------------------


class Replicas(NamedTuple):
    """The counts that `service ls` and the metrics show."""

    desired: int
    """For a global service, the number of nodes with a live task."""
    running: int
    """A task whose node is down does not count: nobody knows whether it runs."""
    healthy: int


def replicas_of(view: View, service: Service, tasks: Iterable[Task]) -> Replicas:
    """Return the counts of the service with these tasks."""
    live = [task for task in tasks if task.is_live]
    running = [t for t in live if t.status.state is TaskState.RUNNING and not is_cut_off(view, t)]
    desired, run = service.spec.replicas, view.runs.get(service.id)
    if service.spec.mode.is_global:
        nodes = {task.node_id for task in live}
        desired = len(nodes) + (0 if run is None else run.completed + run.failed)
    return Replicas(desired, len(running), sum(task.is_healthy for task in running))


def is_cut_off(view: View, task: Task) -> bool:
    """Return whether the node of the task is down."""
    node = view.nodes.get(task.node_id) if task.node_id else None
    return node is not None and node.state is NodeState.DOWN
