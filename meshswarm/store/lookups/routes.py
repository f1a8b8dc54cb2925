"""Find the ports at which the entry reaches a task."""

from meshswarm.entry.services import route_ports
from meshswarm.model.entry import ENTRY
from meshswarm.model.task import Task
from meshswarm.store.lookups.backups import rehearsed_by
from meshswarm.store.view import View


def route_ports_of(view: View, task: Task) -> tuple[int, ...]:
    """Return the ports that the entry uses now. Labels can change them without a new revision."""
    service = view.services.get(task.service_id) if ENTRY in view.service_ids else None
    return () if service is None else route_ports(rehearsed_by(view, service.spec) or service.spec)
