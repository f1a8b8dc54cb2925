"""Judge one replica: whether it serves, waits or is in trouble, and why, in the words of `why`."""

import re

from attrs import frozen

from meshswarm.api.dashboard.models.words import Tone
from meshswarm.control.explain.why import (
    has_just_restarted,
    is_known_well,
    needs_nothing,
    reason_of,
    silent_node,
)
from meshswarm.control.services.crash_loops import failures, last_failure
from meshswarm.control.services.slots import Slot
from meshswarm.formats.wording import size
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Health, Reason, Task, TaskState
from meshswarm.reports.wording import is_restarting, node_name
from meshswarm.store.view import View

CRASH_LOOP = 2
"""After this many failures in a row, a replica that has just started again counts as failing."""

_NO_TASK = "no task was created for this slot yet"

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
    since_ms: int = 0

    @property
    def task(self) -> Task | None:
        """The live task, or else the last one."""
        return self.slot.live or self.slot.latest


def replica_of(view: View, service: Service, slot: Slot, now_ms: int) -> Replica:
    """Return the state of a slot."""
    name = str(slot.number or node_name(view, slot.node_id))
    task = slot.live or slot.latest
    since_ms = (task.status.since_ms or task.created_at_ms) if task else service.updated_at_ms
    is_well = needs_nothing(view, service, slot)
    is_looping = is_well and task is not None and task.attempt >= CRASH_LOOP
    if is_well and not (is_looping and has_just_restarted(view, service, slot, now_ms)):
        return Replica(slot=slot, name=name, since_ms=since_ms)
    trouble = _trouble(view, slot)
    if trouble is None:
        reason = task.status.reason if task else reason_of(view, service, slot, now_ms)[0]
        trouble = _of_its_own(slot, reason, since_ms)
    tone, reason, cause, since_ms = trouble
    return Replica(
        slot=slot,
        name=name,
        serves=is_well or any(is_known_well(view, old) for old in slot.surplus),
        tone=tone,
        reason=reason,
        cause=cause,
        since_ms=since_ms,
    )


def _trouble(view: View, slot: Slot) -> tuple[Tone, Reason, str, int] | None:
    """Return tone, reason, cause and beginning if the slot's host or its earlier tasks failed."""
    live, dead = slot.live, slot.dead
    if live is not None and (node := silent_node(view, live)) is not None:
        if is_restarting(node):
            verb = "has shut down" if node.is_shutting_down else "restarts"
            return Tone.MOVE, Reason.NODE_DOWN, f"{node.name} {verb}", node.since_ms
        state = "down" if node.state is NodeState.DOWN else "silent"
        return Tone.WARN, Reason.NODE_DOWN, f"{node.name} is {state}", node.since_ms
    if live is not None and live.status.reason in TROUBLES:
        return None
    if (count := failures(slot)) and (failed := last_failure(slot)) is not None:
        reason = failed.status.reason
        return Tone.WARN, reason, TROUBLES.get(reason, "Failed"), dead[-count:][0].status.since_ms
    if dead and dead[-1].status.state is TaskState.LOST:
        cause = f"Lost with {node_name(view, dead[-1].node_id)}"
        return Tone.WARN, Reason.NODE_DOWN, cause, dead[-1].status.since_ms
    return None


def _of_its_own(slot: Slot, reason: Reason, since_ms: int) -> tuple[Tone, Reason, str, int]:
    """Return the same from the slot's present task."""
    live = slot.live
    if live is not None and live.status.health is Health.UNHEALTHY:
        reason = Reason.UNHEALTHY
    if reason in WAITS:
        return Tone.MOVE, reason, WAITS[reason], since_ms
    return Tone.WARN, reason, TROUBLES.get(reason, "Failed"), since_ms


_SILENT_NODE = re.compile(r"^its node is (?:down|suspect): ")
"""The cause already names the host and its state."""


SILENCE = re.compile(r"nothing was heard from it for ([\d.]+ s)")
"""A node's message names the limit that it passed, which would contradict the age on a page."""

_TALLY = re.compile(r"\d+ of \d+ slots failed(?:, more than the \d+ allowed)?: (?:\S+\.\S+: )?")
_NO_IMAGE = re.compile(
    r"image (\S+) (?:is not on this node and )?cannot be pulled: "
    r"(?:manifest unknown|manifest for \S+ not found|failed to resolve [^;]*: not found)[^;]*"
)


def plainly(message: str) -> str:
    """Return a failure without the count of slots before it, and a missing image in few words."""
    return _NO_IMAGE.sub(r"the registry has no image \1", _TALLY.sub("", message))


def _too_large(view: View, spec: TaskSpec) -> str:
    """Return what the task reserves beyond the size of every node; "" if nothing."""
    wanted, sizes = spec.reservations, [one.description.resources for one in view.nodes.values()]
    if 0 < (most := max((one.memory_bytes for one in sizes), default=0)) < wanted.memory_bytes:
        return f"it needs {size(wanted.memory_bytes)} of memory; the largest node has {size(most)}"
    if 0 < (most := max((one.nano_cpus for one in sizes), default=0)) < wanted.nano_cpus:
        return f"it needs {wanted.nano_cpus / 1e9:g} cores; the largest node has {most / 1e9:g}"
    return ""


def explanation(view: View, service: Service, replica: Replica, now_ms: int) -> str:
    """Return what `why` says of the replica. This may look at every node."""
    slot = replica.slot
    unplaced = slot.live if replica.reason is Reason.NO_SUITABLE_NODE else None
    if unplaced and (lack := _too_large(view, view.spec_of(unplaced).task)):
        return lack
    now = reason_of(view, service, slot, now_ms)[1]
    now = now.removeprefix("no suitable node: ").removeprefix(f"{_NO_TASK}: ")  # as the cause says
    now = "; ".join(one for one in _SILENT_NODE.sub("", now).split("; ") if not SILENCE.match(one))
    failed = last_failure(slot) if failures(slot) else None
    before = failed.status.message if failed and failed.status.reason is replica.reason else ""
    return "; ".join(plainly(text) for text in (before if before not in now else "", now) if text)
