"""Make placeholders for `ps`: a sidecar gets a task only once it fits beside its main container."""

from collections.abc import Iterable, Iterator

from meshswarm.control.scheduling.beside import next_beside
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.ids import TaskId
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, Task, TaskState, TaskStatus
from meshswarm.reports.wording import node_name
from meshswarm.store.view import View


def lack_tasks(view: View, sidecars: Iterable[Service]) -> bool:
    """Return whether any slot of these services has no live task."""
    return any(slot.live is None for sidecar in sidecars for slot in slots_wanted(view, sidecar))


def placeholders(view: View, sidecars: Iterable[Service]) -> Iterator[Task]:
    """Yield a pending task for each slot that cannot get one. Its id is the slot's name."""
    for service in sidecars:
        for slot in (slot for slot in slots_wanted(view, service) if slot.live is None):
            if (beside := next_beside(view, service, slot)) is None or not beside.against:
                continue
            reason = Reason.NO_SUITABLE_NODE if beside.node else Reason.WAITS_FOR_DEPENDENCY
            ended_ms = slot.latest.status.since_ms if slot.latest else 0
            yield Task(
                id=TaskId(f"{service.spec.name}.{slot.number or node_name(view, slot.node_id)}"),
                service_id=service.id,
                service_name=service.spec.name,
                slot=slot.number,
                revision=service.revision,
                node_id=slot.node_id,
                status=TaskStatus(state=TaskState.PENDING, reason=reason, message=beside.against),
                created_at_ms=max(service.updated_at_ms, ended_ms),
            )
