"""Judge one replica: whether it serves, waits or is in trouble, and why, in the words of `why`.

Nodes may also warn about healthy tasks, for example about a limit that an engine ignored.
"""

from attrs import evolve, frozen

from meshswarm.control.scheduling.fit import CAPACITY, fits
from meshswarm.control.scheduling.loads import UNOCCUPIED
from meshswarm.control.scheduling.units import Unit
from meshswarm.control.services.crash_loops import History, history_of
from meshswarm.control.services.dependencies import unmet
from meshswarm.control.services.slots import Slot
from meshswarm.formats.wording import size
from meshswarm.model.node import Node, NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Health, Reason, Task, TaskState
from meshswarm.reports.explain.slots import (
    fate_while_silent,
    is_known_well,
    needs_nothing,
    reason_of,
    silent_node,
)
from meshswarm.reports.wording import Tone, is_restarting, node_name
from meshswarm.store.view import View

WAITS = {
    Reason.NONE: "Starts",
    Reason.PULLING_IMAGE: "Pulls its image",
    Reason.BACKOFF: "Waits to start",
    Reason.WAITS_FOR_PREDECESSOR: "Waits for the old task",
    Reason.WAITS_FOR_DEPENDENCY: "Waits for a dependency",
    Reason.WAITS_FOR_ROOM: "Waits for capacity",
    Reason.VOLUME_TRANSFER: "Waits for its volume",
}
"""The reasons that pass by themselves. A wait is not a failure."""

TROUBLES = {
    Reason.NO_SUITABLE_NODE: "No node fits",
    Reason.IMAGE_NOT_FOUND: "Image not found",
    Reason.PULL_FAILED: "Pull failed",
    Reason.COMMAND_NOT_FOUND: "Command not found",
    Reason.PORT_IN_USE: "Port in use",
    Reason.MOUNT_FAILED: "Mount failed",
    Reason.DISK_FULL: "Disk full",
    Reason.NETWORK_FAILED: "Network failed",
    Reason.ADDRESS_POOL_EXHAUSTED: "No addresses left",
    Reason.FILES_UNAVAILABLE: "Files missing",
    Reason.RUNTIME_UNAVAILABLE: "Engine does not answer",
    Reason.OUT_OF_MEMORY: "Out of memory",
    Reason.UNHEALTHY: "Unhealthy",
    Reason.NOT_READY: "Not ready",
    Reason.EXITED: "Exited",
    Reason.COMPLETED: "Exited",
    Reason.SIGNALLED: "Killed",
}
"""The cause in a few words. Other reasons are shown as `Failed`."""


@frozen(kw_only=True)
class Replica:
    """The state of one slot."""

    slot: Slot
    name: str
    """The slot's number, or its host in a global service."""
    serves: bool = True
    """Whether a task of the slot is well, or the slot has completed."""
    tone: Tone = Tone.OK
    """OK, MOVE for a wait, or WARN for trouble."""
    reason: Reason = Reason.NONE
    cause: str = ""
    """The reason in a few words."""
    since_ms: int = 0
    blamed: str = ""
    """The node whose loss or silence has caused the trouble; else empty."""
    history: History = History()

    @property
    def clause(self) -> str:
        """The cause as a part of a sentence."""
        return self.cause[:1].lower() + self.cause[1:]

    @property
    def task(self) -> Task | None:
        """The live task, or else the last one."""
        return self.slot.live or self.slot.latest


def replica_of(view: View, service: Service, slot: Slot, now_ms: int) -> Replica:
    """Return the state of a slot."""
    name = str(slot.number or node_name(view, slot.node_id))
    task = slot.live or slot.latest
    since_ms = (task.status.since_ms or task.created_at_ms) if task else service.updated_at_ms
    is_well, history = needs_nothing(view, service, slot), history_of(view, service, slot, now_ms)
    serves = is_well or any(is_known_well(view, old) for old in slot.surplus)
    found = Replica(slot=slot, name=name, serves=serves, since_ms=since_ms, history=history)
    if is_well and not history.is_looping:
        return found
    live, dead = slot.live, slot.dead
    if live is not None and (node := silent_node(view, live)) is not None:
        return _on_silent_node(found, node)
    has_own_trouble = live is not None and live.status.reason in TROUBLES and not live.is_closed
    is_current = history.failed is not None and (history.is_looping or history.failed is dead[-1])
    found = evolve(found, since_ms=history.since_ms) if is_current else found
    if history.failed is not None and is_current and not has_own_trouble:
        return _with_reason(found, history.failed.status.reason)
    if dead and dead[-1].status.state is TaskState.LOST:
        lost_on = node_name(view, dead[-1].node_id) or ""
        found = evolve(found, since_ms=dead[-1].status.since_ms, blamed=lost_on)
        if not has_own_trouble:
            cause = f"Lost with {lost_on}"
            return evolve(found, tone=Tone.WARN, reason=Reason.NODE_DOWN, cause=cause)
    reason = task.status.reason if task else reason_of(view, service, slot, now_ms)[0]
    if live is not None and live.status.health is Health.UNHEALTHY:
        reason = Reason.UNHEALTHY
    if live is not None and live.is_closed:
        is_late = now_ms - since_ms >= 1_000 * service.spec.update.healthy_deadline_s
        tone = Tone.WARN if is_late else Tone.MOVE
        return evolve(found, tone=tone, reason=reason, cause="Its port is not open yet")
    if reason in WAITS:
        return evolve(found, tone=Tone.MOVE, reason=reason, cause=WAITS[reason])
    return _with_reason(found, reason)


def _with_reason(replica: Replica, reason: Reason) -> Replica:
    return evolve(replica, tone=Tone.WARN, reason=reason, cause=TROUBLES.get(reason, "Failed"))


def _on_silent_node(replica: Replica, node: Node) -> Replica:
    tone, state = Tone.WARN, "is down" if node.state is NodeState.DOWN else "is silent"
    if is_restarting(node):
        tone, state = Tone.MOVE, "has shut down" if node.is_shutting_down else "restarts"
    return evolve(
        replica,
        tone=tone,
        reason=Reason.NODE_DOWN,
        cause=f"Node {node.name} {state}",
        since_ms=node.since_ms,
        blamed=node.name,
    )


def _too_large(view: View, spec: TaskSpec) -> str:
    """Return what the task reserves beyond the size of every node; "" if nothing."""
    wanted, nodes = spec.reservations, list(view.servers())
    sizes = [node.description.resources for node in nodes]

    def fits_nowhere(reserved: Resources) -> bool:
        unit = Unit(tasks=(("", TaskSpec(reservations=reserved)),))
        return not any(fits(unit, node, UNOCCUPIED, CAPACITY) for node in nodes)

    most = max((has.memory_bytes for has in sizes), default=0)
    if most and fits_nowhere(Resources(memory_bytes=wanted.memory_bytes)):
        return f"it needs {size(wanted.memory_bytes)} of memory; the largest node has {size(most)}"
    most = max((has.nano_cpus for has in sizes), default=0)
    if most and fits_nowhere(Resources(nano_cpus=wanted.nano_cpus)):
        return f"it needs {wanted.nano_cpus / 1e9:g} cores; the largest node has {most / 1e9:g}"
    return ""


def explanation(view: View, service: Service, replica: Replica, now_ms: int) -> str:
    """Return what `why` says of the replica. This may look at every node."""
    slot = replica.slot
    unplaced = slot.live if replica.reason is Reason.NO_SUITABLE_NODE else None
    if unplaced and (lack := _too_large(view, view.spec_of(unplaced).task)):
        return lack
    live, failed = slot.live, replica.history.failed
    if live is not None and (node := silent_node(view, live)):
        return fate_while_silent(view, node, live, now_ms)
    if slot.latest is None and (held := unmet(view, service)):
        return f"it {held.message}"
    reason, now = reason_of(view, service, slot, now_ms)
    is_earlier = failed and failed.status.reason is replica.reason and reason is not replica.reason
    before = failed.status.message if failed and is_earlier else ""
    return "; ".join(filter(None, (before, now)))


def warnings_of(view: View, service: Service) -> list[str]:
    """Return the warnings about a service's running tasks, each of them once, with its nodes."""
    nodes: dict[str, set[str]] = {}
    for task in view.tasks_of(service.id):
        status = task.status
        if status.state is TaskState.RUNNING and status.reason is Reason.NONE and status.message:
            node = view.nodes.get(task.node_id) if task.node_id is not None else None
            nodes.setdefault(status.message, set()).add(node.name if node else "its node")
    name = service.spec.name
    return [f"{name} on {', '.join(sorted(where))}: {said}" for said, where in nodes.items()]
