"""Fill Swarm's placeholders in a task's spec with values that only its node knows."""

import platform
from collections.abc import Mapping

from attrs import evolve

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.formats import placeholders
from meshswarm.ids import NodeId
from meshswarm.model.node import ARCHITECTURES
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume import Mount
from meshswarm.store.assignments import Assignment


def filled(assignment: Assignment, node_id: NodeId, node_name: str) -> Assignment:
    """Return the task with the placeholders in its environment, hostname and mounts filled in.

    :raises RuntimeFailure: if a placeholder is unknown.
    """
    spec, values = assignment.spec, values_on_node(assignment.task, node_id, node_name)
    try:
        environment = {
            name: placeholders.filled(text, values) for name, text in spec.environment.items()
        }
        mounts = tuple(_mount(mount, values) for mount in spec.mounts)
        kept = tuple(placeholders.filled(name, values) for name in assignment.kept_volumes)
        options = dict(spec.options)
        if "hostname" in options:
            options["hostname"] = placeholders.filled(str(options["hostname"]), values)
    except placeholders.UnknownPlaceholder as error:
        raise RuntimeFailure(Reason.CREATE_FAILED, str(error)) from error
    named = evolve(spec, environment=environment, mounts=mounts, options=options)
    return evolve(assignment, spec=named, kept_volumes=kept)


def values_on_node(task: Task, node_id: NodeId, node_name: str) -> dict[str, str]:
    """Return the value of each placeholder for a task on this host."""
    machine = platform.machine()
    return task.placeholder_values(node_id, node_name) | {
        ".Node.Platform.OS": "linux",
        ".Node.Platform.Architecture": ARCHITECTURES.get(machine, machine),
    }


def _mount(mount: Mount, values: Mapping[str, str]) -> Mount:
    if mount.source is None:
        return mount
    options = {
        name: placeholders.filled(text, values) for name, text in mount.driver_options.items()
    }
    source = placeholders.filled(mount.source, values)
    return evolve(mount, source=source, driver_options=options)
