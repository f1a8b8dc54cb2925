"""Drain, pause, activate and label nodes, and spread the tasks over them."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence

from meshswarm.actions.events import Accepted, Proposing, Recorder, Result, Tell, ignore
from meshswarm.actions.standby.takeovers import await_arrival
from meshswarm.actions.waiting.slots import WaitGoal
from meshswarm.actions.waiting.wait import WAIT_S, wait
from meshswarm.client import Client
from meshswarm.errors import Conflict, first_of
from meshswarm.formats.wording import listed
from meshswarm.ids import TaskId
from meshswarm.model.node import Availability
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.commands import MoveTasks, UpdateNode
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.view import Table, View


async def set_availability(
    client: Client,
    names: Iterable[str],
    availability: Availability,
    *,
    drain_s: float,
    force: bool = False,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> Result:
    """Set the nodes' availability. Unless `wait_s` is None, wait until drained nodes are empty.

    :raises Conflict: if a drain would leave unnamed volumes behind, unless `force` is set.
    """
    record, view = Recorder(tell), await client.read(Table.NODES, Table.VOLUME_SETS)
    nodes = [view.find_node(name, to_act=True) for name in names]
    leaving = [row for row in sorted_groups(view) if any(row.primary == node.id for node in nodes)]
    if leaving and availability is Availability.DRAIN and not force:
        _refuse_unnamed(await client.read(Table.SERVICES, Table.HELD_VOLUMES), leaving)
    commands = [
        UpdateNode(node_id=node.id, availability=availability, drain_s=drain_s) for node in nodes
    ]
    record(Proposing())
    try:
        # Drain all nodes at once. One after the other, the tasks of the first would move to the
        # next.
        async with asyncio.TaskGroup() as group:
            asked = [
                group.create_task(client.propose(command), name=f"set {command.node_id}")
                for command in commands
            ]
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
    record(Accepted(tuple(effect for each in asked for effect in each.result().effects)))
    if wait_s is not None and availability is Availability.DRAIN:
        empty = frozenset(node.id for node in nodes)
        await wait(client, WaitGoal(empty=empty, now_ms=now_ms()), wait_s, record)
        for row in (group for group in sorted_groups(view) if group.primary in empty):
            await await_arrival(client, row, wait_s, record)
    return record.result


def _refuse_unnamed(view: View, groups: Sequence[VolumeGroup]) -> None:
    moving = {(name, row.primary) for row in groups for name in row.services}
    slots = (held for held in view.held_volumes.values() if (held.service, held.node_id) in moving)
    if unnamed := sorted(held.key for held in slots if held.unnamed_of in view.services):
        raise Conflict(
            f"{listed(unnamed)} would move to a standby without the data of unnamed volumes",
            hint="give these volumes names, or accept that: meshswarm node drain NODE --force",
        )


async def relabel(
    client: Client, name: str, edit: Callable[[Mapping[str, str]], Mapping[str, str]]
) -> str:
    """Give the node the labels that `edit` makes of its present ones, and return the effect."""
    node = (await client.read(Table.NODES)).find_node(name, to_act=True)
    if (labels := edit(node.labels)) == dict(node.labels):
        return "unchanged"
    await client.propose(UpdateNode(node_id=node.id, labels=labels))
    return "updated"


async def move_tasks(
    client: Client, ids: Sequence[TaskId], wait_s: float | None, tell: Tell
) -> None:
    """Move the tasks to other nodes. Unless `wait_s` is None, wait until they have moved."""
    await client.propose(MoveTasks(task_ids=tuple(ids)))
    if wait_s is not None:
        await wait(client, WaitGoal(moved=frozenset(ids), now_ms=now_ms()), wait_s, tell)
