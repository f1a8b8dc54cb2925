"""Sleeping parts of a manager hold no old view, and the tasks of one are freed in parts."""

import asyncio
import weakref
from contextlib import aclosing, asynccontextmanager
from itertools import pairwise

import pytest
from immutables import Map

from meshswarm.client import connected
from meshswarm.cluster import old_views
from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.store.view import Table, View
from tests.support.builders import node
from tests.support.managers import OPS, OPS_PEER, idle_service, managers, until

AT_ONCE, TASKS = 10, 95


class Row:
    """Stands for a task, which allows no weak references."""


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(old_views, "AT_ONCE", AT_ONCE)
    monkeypatch.setattr(old_views, "FEW", AT_ONCE)


@asynccontextmanager
async def running_feed():
    """Yield a running feed, and weak references to the tasks of its view."""
    hub = ChangeFeed(View(tasks=Map({f"t{number}": Row() for number in range(TASKS)})))
    async with asyncio.TaskGroup() as group:
        freeing = group.create_task(hub.old_views.run(), name="old views")
        await asyncio.sleep(0)
        yield hub, [weakref.ref(row) for row in hub.view.tasks.values()]
        freeing.cancel()


def alive(references):
    return sum(one() is not None for one in references)


@pytest.mark.parametrize("in_thread", [False, True], ids=["on the loop", "in a thread"])
@pytest.mark.parametrize("is_snapshot", [False, True], ids=["by entries", "by a snapshot"])
async def test_the_last_holder_of_an_old_view_frees_no_task(in_thread, is_snapshot):
    async with running_feed() as (hub, rows):
        holder = [hub.view]
        keys = frozenset((Table.TASKS, name) for name in hub.view.tasks)
        hub.publish(View(), None if is_snapshot else keys)
        if in_thread:
            await asyncio.to_thread(holder.clear)
        else:
            holder.clear()
        left = [alive(rows)]
        for _ in range(TASKS):
            await asyncio.sleep(0)
            left.append(alive(rows))
        assert (left[0], left[-1]) == (TASKS, 0)
        assert max(before - after for before, after in pairwise(left)) == AT_ONCE


async def test_the_table_of_a_recent_view_is_freed_at_once():
    async with running_feed() as (hub, rows):
        hub.publish(View(), frozenset({(Table.TASKS, "one")}))
        assert alive(rows) == 0


async def test_the_watcher_of_a_quiet_node_holds_no_old_view():
    hub = ChangeFeed(View())
    first = weakref.ref(hub.view)
    with hub.watching_node(node("n1").id) as watch:
        watch.take()
        hub.publish(View(), frozenset({(Table.TASKS, "elsewhere")}))
        assert first() is None


async def test_no_sleeping_part_of_a_manager_holds_an_old_view(tmp_path):
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        leader = await cluster.leads()
        hub = leader.seat.driver.hub
        async with (
            connected(OPS, name="ops", managers=cluster.peers()) as client,
            aclosing(client.watch(Table.CONFIGS)) as configs,
        ):
            await leader.propose(idle_service("first"))
            await anext(configs)
            for table in Table:
                hub.wake(table)
            await until(lambda: not any(watch.has_news for watch in hub._watches))
            old = weakref.ref(hub.view)
            await leader.propose(idle_service("second"))
            await until(lambda: old() is None)
