"""Describe the change of a row as the events that Docker has for a swarm. Pure."""

from collections.abc import Iterator, Mapping

from attrs import Factory, frozen

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.filters import Filters
from meshswarm.api.docker.node_json import STATES
from meshswarm.api.docker.service_rows import UPDATE_STATES
from meshswarm.api.docker.specs.names import file_id, network_id
from meshswarm.api.docker.task_rows import state_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.file import FileKind
from meshswarm.store.lookups.docker_swarm import wanted_role
from meshswarm.store.view import Key, Table, View

TYPES = {
    Table.SERVICES: "service",
    Table.ROLLOUTS: "service",
    Table.NODES: "node",
    Table.MEMBERS: "node",
    Table.SECRETS: "secret",
    Table.CONFIGS: "config",
    Table.NETWORKS: "network",
    Table.DECLARED_NETWORKS: "network",
    Table.TASKS: "task",
}
"""The type of the objects that each table describes. An object has one key in all its tables."""


@frozen
class Seen:
    """An object as events show it. It is updated when `watched` or `edition` changes."""

    id: str
    name: str
    created_at_ms: int
    updated_at_ms: int = 0
    watched: Mapping[str, str] = Factory(dict)
    """The values that an update reports as `KEY.old` and `KEY.new`."""
    edition: object = None


def objects_of(keys: frozenset[Key]) -> list[tuple[str, str]]:
    """Return the type and key of each object that these rows describe."""
    return sorted({(TYPES[table], key) for table, key in keys if table in TYPES})


def change(before: View, after: View, kind: str, key: str) -> Json | None:
    """Return the event that leads from one view to the other; None if the object is the same."""
    old, new = _seen(before, kind, key), _seen(after, kind, key)
    if old is None or new is None or old.id != new.id:
        one, action = (new, "create") if new else (old, "remove")
        return _event(kind, action, one, after.clock_ms) if one else None
    changed = {
        f"{name}.{side}": value
        for name in new.watched
        if old.watched.get(name) != new.watched[name]
        for side, value in (("old", old.watched.get(name)), ("new", new.watched[name]))
        if value
    }
    if changed or old.edition != new.edition:
        return _event(kind, "update", new, after.clock_ms, changed)
    return None


def past(view: View, kind: str, key: str) -> Iterator[Json]:
    """Yield what the state still tells of an object: its creation and its last update."""
    if (one := _seen(view, kind, key)) is not None:
        yield _event(kind, "create", one, one.created_at_ms)
        if one.updated_at_ms > one.created_at_ms:
            yield _event(kind, "update", one, one.updated_at_ms)


def passes(event: Json, filters: Filters) -> bool:
    """Return whether an event of the swarm passes Docker's filters."""
    actor = event["Actor"]
    names = (actor["ID"], actor["Attributes"]["name"])
    kinds = (*TYPES.values(), "container", "image", "volume", "plugin", "daemon")
    return (
        filters.equals("event", event["Action"])
        and filters.labelled(actor["Attributes"])
        and all(any(filters.begins(kind, name) for name in names) for kind in kinds)
    )


def _event(
    kind: str, action: str, seen: Seen, at_ms: int, changed: Mapping[str, str] | None = None
) -> Json:
    return {
        "Type": kind,
        "Action": action,
        "Actor": {"ID": seen.id, "Attributes": {"name": seen.name, **(changed or {})}},
        "scope": "swarm",
        "time": at_ms // 1_000,
        "timeNano": at_ms * 1_000_000,
    }


def _seen(view: View, kind: str, key: str) -> Seen | None:
    if kind == "service":
        return _service(view, ServiceId(key))
    if kind == "node":
        return _node(view, NodeId(key))
    if kind == "task":
        task = view.tasks.get(TaskId(key))
        if task is None:
            return None
        return Seen(key, task.name, task.created_at_ms, watched={"state": state_of(task)})
    if kind == "network":
        declared = view.declared_networks.get(key)
        exists = declared is not None or key in view.networks
        at_ms = declared.created_at_ms if declared else 0
        return Seen(network_id(key), key, at_ms) if exists else None
    row = view.file(FileKind(kind), key)
    if row is None:
        return None
    own_id = file_id(view, FileKind(kind), key)
    return Seen(own_id, key, row.created_at_ms, row.updated_at_ms, edition=row.version)


def _service(view: View, key: ServiceId) -> Seen | None:
    service, rollout = view.services.get(key), view.rollouts.get(key)
    if service is None:
        return None
    spec = service.spec
    watched = {
        "image": spec.task.image or "",
        "replicas": "" if spec.mode.is_global else str(spec.replicas),
        "updatestate": UPDATE_STATES[rollout.phase][0] if rollout else "",
    }
    times = service.created_at_ms, service.updated_at_ms
    return Seen(key, spec.name, *times, watched, service.version)


def _node(view: View, key: NodeId) -> Seen | None:
    node, member = view.nodes.get(key), view.members.get(key)
    if node is None:
        return None
    watched = {
        "state": STATES[node.state],
        "availability": node.availability.value,
        "role": node.role.value,
        "desiredrole": wanted_role(view, node).value,
    }
    born_ms = member.since_ms if member else node.since_ms
    return Seen(key, node.name, born_ms, node.since_ms, watched, node.labels)
