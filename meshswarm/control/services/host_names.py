"""Choose the host name of a slot's next container.

Compose restarts the same container, so its host name lasts, and programs such as RabbitMQ name
their data after it. Here each task has a new container, which inherits the name within its slot.
A slot's first name follows from its service and number, so it also returns after `down`, and in a
cluster that is rebuilt from a backup. A slot that has replaced a container of Compose begins with
that container's name instead, which a label of its service keeps.
"""

import hashlib
import re
from collections.abc import Collection

from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.model.host_data import path_of
from meshswarm.model.network import NetworkMode
from meshswarm.model.service import RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.model.task import SHORT_ID, Task, TaskState
from meshswarm.store.view import View

INHERITED = "meshswarm.hostname."
"""With a slot's key, the label of a service with the host name of the slot's Compose container."""

ENGINE_NAME = re.compile(rf"[0-9a-f]{{{SHORT_ID}}}")
"""The form of the host names that an engine chooses. No other name is inherited."""

_ENGINE_SOCKETS = ("/docker.sock", "/podman.sock")


def needs_name(spec: TaskSpec) -> bool:
    """Return whether the cluster names the task's container, and not the file, host or engine.

    A program with the engine's socket often looks up its own container by its host name. That works
    only with the engine's name, which is the container's id.
    """
    options = spec.options
    is_shared = spec.network_mode is NetworkMode.HOST or spec.network_service or options.get("uts")
    return spec.runtime is RuntimeKind.DOCKER and not (
        options.get("hostname")
        or is_shared
        or spec.is_one_off
        or any(path_of(mount).endswith(_ENGINE_SOCKETS) for mount in spec.mounts)
    )


def next_name(
    view: View, service: ServiceSpec, slot: Slot, spec: TaskSpec, beside: Collection[Task] = ()
) -> str:
    """Return the host name for a new task with this spec; empty unless the spec `needs_name`.

    `beside` has the slot's tasks that run on while the new one starts. A new version gets another
    name than these, as in Compose, so that their peers can tell the two versions apart.
    """
    if not needs_name(spec):
        return ""

    def is_same(task: Task) -> bool:
        return view.spec_of(task).task == spec

    named = [task for task in reversed(slot.tasks) if _name_of(view, task)]
    if beside and not any(map(is_same, beside)):
        return _made_of(service.name, slot.key, *(task.id for task in beside))
    if not named:
        return _first_name(service, slot.key)
    last = max(named, key=lambda task: (task.status.state is TaskState.RUNNING, is_same(task)))
    return _name_of(view, last)


def name_in_slot(view: View, service: ServiceSpec, key: str) -> str:
    """Return the host name under which a container finds the data of the slot with this key."""
    present = view.service_named(service.name)
    slots = slots_of(view.tasks_of(present.id)) if present else ()
    slot = next((slot for slot in slots if slot.key == key), None)
    if slot is None:
        return _first_name(service, key) if needs_name(service.task) else ""
    return next_name(view, service, slot, service.task)


def _first_name(service: ServiceSpec, key: str) -> str:
    inherited = service.labels.get(INHERITED + key, "")
    return inherited if ENGINE_NAME.fullmatch(inherited) else _made_of(service.name, key)


def _name_of(view: View, task: Task) -> str:
    """Return the task's host name; empty if it has none to pass on.

    The engine has named the containers of tasks that release 0.6 created.
    """
    if task.hostname:
        return task.hostname
    has_run = task.status.started_at_ms is not None and needs_name(view.spec_of(task).task)
    return task.status.runtime_id[:SHORT_ID] if has_run else ""


def _made_of(*parts: str) -> str:
    """Return a name like a container's short id. The letter keeps it from being a number."""
    return f"c{hashlib.sha256(' '.join(parts).encode()).hexdigest()}"[:SHORT_ID]
