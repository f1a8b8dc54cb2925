"""Drain, pause, activate and label nodes, and spread the tasks over them."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence

from meshswarm.actions.events import Accepted, Proposing, Recorder, Result, Tell, ignore
from meshswarm.actions.standby.takeovers import await_arrival
from meshswarm.actions.waiting.slots import Goal
from meshswarm.actions.waiting.wait import WAIT_S, wait
from meshswarm.client import Client
from meshswarm.errors import first_of
from meshswarm.ids import TaskId
from meshswarm.model.node import Availability
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.commands import MoveTasks, UpdateNode
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.view import Table


async def set_availability(
    client: Client,
    names: Iterable[str],
    availability: Availability,
    *,
    drain_s: float,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> Result:
    """Set the nodes' availability. Unless `wait_s` is None, wait until drained nodes are empty."""
    record, view = Recorder(tell), await client.read(Table.NODES, Table.VOLUME_SETS)
    nodes = [view.find_node(name) for name in names]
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
    record(Accepted(tuple(one for each in asked for one in each.result().effects)))
    if wait_s is not None and availability is Availability.DRAIN:
        empty = frozenset(node.id for node in nodes)
        await wait(client, Goal(empty=empty, now_ms=now_ms()), wait_s, record)
        for row in (one for one in sorted_sets(view) if one.owner in empty):
            await await_arrival(client, row, wait_s, record)
    return record.result


async def relabel(
    client: Client, name: str, edit: Callable[[Mapping[str, str]], Mapping[str, str]]
) -> str:
    """Give the node the labels that `edit` makes of its present ones, and return the effect."""
    node = (await client.read(Table.NODES)).find_node(name)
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
        await wait(client, Goal(moved=frozenset(ids), now_ms=now_ms()), wait_s, tell)
