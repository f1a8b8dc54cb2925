"""Gather the facts about a cluster, as far as it answers in time."""

import asyncio
import time
from collections.abc import Iterable, Mapping

from attrs import Factory, frozen

from meshswarm import __version__
from meshswarm.actions.standby.takeovers import copy_statuses
from meshswarm.answers import Answer, leader_of
from meshswarm.errors import MeshswarmError
from meshswarm.model.node import Node, NodeState
from meshswarm.model.task import Task
from meshswarm.model.volume_group_messages import Statuses
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.problems import listing
from meshswarm.reports.problems.problem import START, ClockReading
from meshswarm.store.view import Table, View
lazy from meshswarm.client import Client

TABLES = listing.TABLES

READ_S = 3.0
"""The time for reading the nodes. Without a leader nobody answers."""

HOSTS_S = 5.0
"""The time for asking all agents. Those that were not asked by then are left out."""

AT_ONCE = 16
"""The number of agents that are asked at the same time."""


@frozen(kw_only=True)
class HostReading:
    """The facts that the agent of a node reported of its host."""

    clock: ClockReading | None = None
    free_bytes: int | None = None
    runtimes: tuple[str, ...] = ()
    """The runtimes in the node's settings, whether they answer or not."""


@frozen(kw_only=True)
class ClusterFacts:
    """All facts about a cluster, as a client finds them out."""

    answers: tuple[Answer, ...]
    """The status of each manager."""
    client_version: str
    start: str = START
    """The command that starts a node on its host. `{name}` stands for the node's name."""
    nodes: tuple[Node, ...] | None = None
    """The nodes by name, or None if no leader answered."""
    hosts: Mapping[str, HostReading] = Factory(dict)
    """The facts that agents reported, by the name of the node."""
    tasks: tuple[Task, ...] = ()
    view: View = Factory(View)
    """The tables from which the problems are derived."""
    copies: Statuses = Factory(dict)
    now_ms: int = 0


async def gather_cluster(client: Client) -> ClusterFacts:
    """Return the facts about the cluster of this client."""
    first = await client.statuses()  # the time of the first question includes connecting
    answers = [_newest(pair) for pair in zip(first, await client.statuses(), strict=True)]
    view = None if leader_of(answers) is None else await _read(client)
    nodes = None if view is None else tuple(view.sorted_nodes())
    return ClusterFacts(
        answers=tuple(answers),
        client_version=__version__,
        nodes=nodes,
        hosts=await _hosts(client, nodes or ()),
        tasks=() if view is None else tuple(view.tasks.values()),
        view=view or View(),
        copies={} if view is None else await copy_statuses(client, view),
        now_ms=now_ms(),
    )


def _newest(answers: tuple[Answer, Answer]) -> Answer:
    """Return the second answer of a manager, or the first one if only that has a status."""
    first, second = answers
    return first if second.status is None and first.status is not None else second


async def _read(client: Client) -> View | None:
    """Return the tables that the checks need, or None if no leader answers."""
    try:
        async with asyncio.timeout(READ_S):
            await client.read(Table.NODES)
        return await client.read(*TABLES)  # many tasks take longer
    except MeshswarmError, TimeoutError:
        return None


async def _hosts(client: Client, nodes: Iterable[Node]) -> dict[str, HostReading]:
    """Ask the agents of the nodes that are up about their hosts, and return their answers."""
    found: dict[str, HostReading] = {}
    places = asyncio.Semaphore(AT_ONCE)

    async def ask(node: Node) -> None:
        async with places:
            asked_ms = time.time_ns() / 1e6
            try:
                stats = await client.stats(node.id, tasks=False)
            except MeshswarmError:  # its state says that it is silent
                return
            answered_ms = time.time_ns() / 1e6
        clock = None
        if stats.clock_ms is not None:
            clock = ClockReading.of(stats.clock_ms, asked_ms, answered_ms)
        found[node.name] = HostReading(
            clock=clock, free_bytes=stats.free_bytes, runtimes=stats.runtimes or ()
        )

    try:
        async with asyncio.timeout(HOSTS_S), asyncio.TaskGroup() as group:
            for node in nodes:
                if node.state is NodeState.READY:
                    group.create_task(ask(node), name=f"ask {node.name}")
    except TimeoutError:
        pass  # judge the hosts that answered
    return found
