"""Carry out commands about volumes: record which node has the data of a slot, or release the
slot."""

from collections.abc import Iterator, Set

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import NodeId
from meshswarm.model.host_data import is_path, path_of
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.task import Task, TaskState
from meshswarm.model.volume import OF_COMPOSE, HeldVolumes, MountKind
from meshswarm.store.handlers.standby.volume_groups import put_group, without_volumes
from meshswarm.store.lookups.volume_groups import group_among
from meshswarm.store.lookups.volumes import name_for, names_on, places_of, slot_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.volumes import BindPaths, ForgetVolumes, HoldVolumes
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_HELD = 500_000
"""How many slots may have remembered volumes, including slots of removed services."""

MAX_PATHS, MAX_PATH = 1_000, 4_096
"""How many paths one command may bind, and how many characters a path may have."""


def hold_volumes(transaction: Transaction, command: HoldVolumes) -> Effects:
    """Record the volumes that the slot's latest task used."""
    view = transaction.view
    held = HeldVolumes(
        service=command.service,
        slot=command.slot,
        node_id=command.node_id,
        names=command.names,
        unnamed_of=command.unnamed_of,
        elsewhere=command.elsewhere,
        unnamed_left=command.unnamed_left,
        unnamed_removed=command.unnamed_removed,
        database=command.database,
        placed_at=command.placed_at,
        since_ms=view.clock_ms,
    )
    before = view.held_volumes.get(held.key)
    if before is None and len(view.held_volumes) >= MAX_HELD:
        raise Invalid(
            f"the volumes of {MAX_HELD} slots are remembered, the limit: {held.key} is not bound "
            "to its node",
            hint="meshswarm volume ls; meshswarm volume forget VOLUME --node NODE",
        )
    if before is not None and command.placed_at < before.placed_at:
        raise Conflict(f"a later task of {held.key} is known")
    transaction.put_row(Table.HELD_VOLUMES, held.key, held)
    return ()


def bind_paths(transaction: Transaction, command: BindPaths) -> Effects:
    """Add the paths to the slot's row, as if a task had used them on the node."""
    view, node_id, paths = transaction.view, command.node_id, command.paths
    if node_id not in view.nodes:
        raise NotFound(f"there is no node {node_id}", hint="meshswarm node ls")
    names = (*paths, *command.volumes)
    are_valid = all(map(is_path, paths)) and all(len(name) <= MAX_PATH for name in names)
    if command.slot < 1 or not are_valid or not 0 < len(names) + command.has_unnamed <= MAX_PATHS:
        raise Invalid(f"a slot from 1 up is bound by 1 to {MAX_PATHS:,} absolute paths")
    held = HeldVolumes(service=command.service, slot=str(command.slot), node_id=None)
    if held.key not in view.held_volumes and len(view.held_volumes) >= MAX_HELD:
        raise Invalid(f"the volumes of {MAX_HELD} slots are remembered, the limit")
    held = view.held_volumes.get(held.key, held)
    new = set(names) - places_of(held).keys()
    if command.has_unnamed:
        others = {name: on for name, on in places_of(held).items() if on != node_id}
        here = tuple(sorted(names_on(held, node_id)))
        held = evolve(held, node_id=node_id, names=here, elsewhere=others, unnamed_of=OF_COMPOSE)
    if held.node_id in (None, node_id):
        held = evolve(held, node_id=node_id, names=tuple(sorted({*held.names, *new})))
    else:
        held = evolve(held, elsewhere={**held.elsewhere, **dict.fromkeys(sorted(new), node_id)})
    if new or command.has_unnamed:
        transaction.put_row(Table.HELD_VOLUMES, held.key, evolve(held, since_ms=view.clock_ms))
    return ()


def forget_volumes(transaction: Transaction, command: ForgetVolumes) -> Effects:
    """Release the slots that these volumes bind to the node."""
    view, names = transaction.view, frozenset(command.names)
    bound = bound_by(view, command.node_id, names)
    node = view.nodes.get(command.node_id)
    where = node.name if node is not None else command.node_id
    unknown = names - {name for row in bound for name in _names_on(row, command.node_id)}
    unknown -= {name for name in unknown if group_among(view, (name,), (command.node_id,))}
    if unknown or not names:
        raise NotFound(
            f"no slot is bound to {where} by a volume {', '.join(sorted(unknown))}",
            hint="meshswarm volume ls",
        )
    used = [] if command.force else in_use(view, command.node_id, names)
    if used:
        raise Conflict(
            f"{used[0][0]} runs on {where} with its volumes: {', '.join(used[0][1])}",
            hint="with --force it may start elsewhere without that data at its next update",
        )
    for task in view.tasks_on(command.node_id) if command.if_unused else ():
        if not task.status.state.is_terminal and names.intersection(_mounted(view, task)):
            raise Conflict(f"{task.name} is on {where} with one of these volumes")
    deletes, force = command.if_unused, command.force
    for changed in without_volumes(view, command.node_id, names, deletes=deletes, force=force):
        put_group(transaction, changed)
    for row in bound:
        freed = _without(row, command.node_id, names)
        if freed.node_id or freed.elsewhere or freed.unnamed_removed or _exists(view, row):
            freed = evolve(freed, placed_at=view.index, since_ms=view.clock_ms)
            transaction.put_row(Table.HELD_VOLUMES, freed.key, freed)
        else:
            transaction.drop_row(Table.HELD_VOLUMES, row.key)
    return tuple((row.key, "forgotten") for row in bound)


def _without(held: HeldVolumes, node_id: NodeId, names: Set[str]) -> HeldVolumes:
    """Return the row without these volumes of the node."""
    elsewhere = {
        name: place
        for name, place in held.elsewhere.items()
        if place != node_id or name not in names
    }
    if held.key in names:
        retaining = {on: of for on, of in held.unnamed_left.items() if on != node_id}
        held = evolve(held, unnamed_left=retaining)
    if held.node_id != node_id:
        return evolve(held, elsewhere=elsewhere)
    left = tuple(name for name in held.names if name not in names)
    unnamed_of = None if held.key in names else held.unnamed_of
    return evolve(
        held,
        node_id=node_id if left or unnamed_of else None,
        names=left,
        unnamed_of=unnamed_of,
        elsewhere=elsewhere,
    )


def bound_by(view: View, node_id: NodeId, names: Set[str]) -> list[HeldVolumes]:
    """Return the slots that have at least one of these volumes on the node, sorted by name."""
    rows = (row for row in view.held_volumes.values() if names & _names_on(row, node_id))
    return sorted(rows, key=lambda row: row.key)


def in_use(view: View, node_id: NodeId, names: Set[str]) -> list[tuple[str, list[str]]]:
    """Return the slots that run on the node with some of these volumes, each with its volumes.

    Return none if the node is being drained or not ready.
    """
    node = view.nodes.get(node_id)
    if node is None or node.state is not NodeState.READY:
        return []
    if node.availability is Availability.DRAIN:
        return []
    found: list[tuple[str, list[str]]] = []
    for task_id in view.tasks_by_node.get(node_id, ()):
        task = view.tasks[task_id]
        if task.status.state is TaskState.RUNNING:
            key = f"{task.service_name}.{slot_of(task)}"
            if used := names & {key, *_mounted(view, task)}:
                found.append((key, sorted(used)))
    return sorted(found)


def _mounted(view: View, task: Task) -> Iterator[str]:
    """Yield the names of the volumes and paths that the task mounts."""
    for mount in view.spec_of(task).task.mounts:
        if source := mount.source if mount.kind is MountKind.VOLUME else path_of(mount):
            yield name_for(source, task.service_name, slot_of(task))


def _names_on(held: HeldVolumes, node_id: NodeId) -> frozenset[str]:
    """Return the volumes of a slot on the node. Its unnamed volumes have the slot's name."""
    has_unnamed = held.unnamed_of is not None and held.node_id == node_id
    has_unnamed |= node_id in held.unnamed_left
    return names_on(held, node_id) | ({held.key} if has_unnamed else frozenset())


def forget_node_volumes(transaction: Transaction, node: Node) -> None:
    """Forget the volumes of removed services on a node that leaves the cluster.

    :raises Conflict: if a slot of a present service has a named volume on the node.
    """
    view = transaction.view
    rows = [
        row
        for row in view.held_volumes.values()
        if row.node_id == node.id or node.id in (*row.elsewhere.values(), *row.unnamed_left)
    ]
    for row in sorted(rows, key=lambda row: row.key):
        names = sorted(names_on(row, node.id))
        if _exists(view, row) and names and row.slot != node.id:
            raise Conflict(
                f"{node.name} has the volumes of {row.key}: {', '.join(names)}",
                hint=f"meshswarm volume forget {' '.join(names)} --node {node.name}",
            )
        left = _without(row, node.id, _names_on(row, node.id))
        if left.node_id is not None or left.elsewhere or left.unnamed_removed:
            transaction.put_row(Table.HELD_VOLUMES, left.key, left)
        else:
            transaction.drop_row(Table.HELD_VOLUMES, row.key)


def _exists(view: View, held: HeldVolumes) -> bool:
    return held.service in view.service_ids or held.service in view.job_ids
