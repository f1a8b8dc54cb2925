"""The judges' own arithmetic: what fits on a node, and which service may outrank which.

Nothing here calls the scheduler, so that a mistake of the scheduler cannot hide itself.
"""

from collections.abc import Collection, Mapping

from attrs import frozen

from meshswarm.ids import NodeId
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Task, TaskState
from meshswarm.store.view import View
from tools.sim.placement.story import GIB, App, Host

Apps = Mapping[str, App]


@frozen(order=True)
class Need:
    """What one slot takes of a node."""

    service: str
    slot: int
    gib: int
    ports: tuple[int, ...]
    shuns: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.service}.{self.slot}" if self.slot else self.service


def need_of(service: str, slot: int, spec: TaskSpec) -> Need:
    """Return what a slot with this spec takes."""
    ports = tuple(port.published for port in spec.ports)
    shuns = tuple(rule.service for rule in spec.placement.affinities if rule.is_apart)
    return Need(service, slot, spec.reservations.memory_bytes // GIB, ports, shuns)


def need_of_task(view: View, task: Task) -> Need:
    """Return what the task takes."""
    return need_of(task.service_name, task.slot, view.spec_of(task).task)


def needs_on(view: View, node_id: NodeId) -> list[Need]:
    """Return what the node's tasks take. A task that waits for its predecessor takes its place."""
    found: list[Need] = []
    waiting: list[Need] = []
    for task in view.tasks_on(node_id):
        if task.status.state is TaskState.RUNNING:
            found.append(need_of_task(view, task))
        elif task.is_live:
            waiting.append(need_of_task(view, task))
    taken = {str(need) for need in found}
    return sorted([*found, *{str(x): x for x in waiting if str(x) not in taken}.values()])


def excess(host: Host, needs: Collection[Need]) -> str:
    """Return what these needs take too much of; "" if the host has enough."""
    ports = [port for need in needs for port in need.ports]
    if (gib := sum(need.gib for need in needs)) > host.gib:
        return f"{gib} of {host.gib} GiB"
    return "one port twice" if len(ports) > len(set(ports)) else ""


def fits(host: Host, new: Collection[Need], present: Collection[Need]) -> bool:
    """Return whether the new slots can run on the host beside the present ones."""
    own = {str(need) for need in new}
    everybody = [*new, *(need for need in present if str(need) not in own)]
    clashes = (x.service in y.shuns or y.service in x.shuns for x in new for y in everybody)
    return not excess(host, everybody) and not any(clashes)


def leaders_of(apps: Apps, name: str) -> set[str]:
    """Return the services without which this one cannot run on a node, directly or indirectly."""
    app = apps.get(name)
    direct = {app.sidecar_of, app.affinity} - {""} if app else set()
    return direct.union(*(leaders_of(apps, other) for other in direct))


def unit_of(apps: Apps, name: str) -> set[str]:
    """Return the service and all that data, a namespace or an affinity connects with it."""
    bonds = {x.name: {x.name, x.volume, x.sidecar_of, x.affinity} - {""} for x in apps.values()}
    bonds |= {x.name: bonds[x.name] | {x.stack} for x in apps.values() if x.standby == "joint"}
    reached = {name}
    while more := [own for own in bonds.values() if own & reached and not own <= reached]:
        reached = reached.union(*more)
    return reached & apps.keys()


def may_outrank(apps: Apps, other: str, name: str) -> bool:
    """Return whether `other` could take the place of `name`, under any rule of inheritance."""
    highest = max((apps[member].priority for member in unit_of(apps, other)), default=None)
    needed = ({name} | leaders_of(apps, name)) & apps.keys()
    return highest is not None and other != name and any(apps[x].priority < highest for x in needed)
