"""Entries that may write many tasks are applied in a thread, and the event loop goes on."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest
from attrs import evolve

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.cluster.consensus import early_apply
from meshswarm.cluster.consensus.early_apply import ApplyThread
from meshswarm.errors import Corrupt
from meshswarm.ids import Index, Term
from meshswarm.raft.types import Entry, EntryKind
from meshswarm.store.apply import apply
from meshswarm.store.view import View
from meshswarm.store.view_encoding import encode_view
from tests.support.managers import FAST, idle_service, managers, until
from tests.support.patience import PATIENCE_S

ALWAYS = evolve(FAST, max_tasks_on_loop=-1, election_timeout_ms=2_000, proposal_timeout_s=60.0)


class Gate:
    """Holds up entries that mention `slow`, until it is opened."""

    def __init__(self):
        self.waiting, self.is_open = [], threading.Event()

    def apply(self, view, **entry):
        if b"slow" in entry["data"]:
            self.waiting.append(entry["index"])
            assert self.is_open.wait(PATIENCE_S)
        return apply(view, **entry)


@pytest.fixture
def gate(monkeypatch):
    gate = Gate()
    monkeypatch.setattr(early_apply, "apply", gate.apply)
    yield gate
    gate.is_open.set()


async def test_later_entries_are_committed_while_one_is_applied(tmp_path, gate):
    async with managers(tmp_path, settings=ALWAYS) as cluster, asyncio.TaskGroup() as group:
        leader = await cluster.leads()
        driver = leader.manager_node.driver
        slow = group.create_task(leader.propose(idle_service("slow")), name="slow")
        await until(lambda: gate.waiting)
        later = group.create_task(leader.propose(idle_service("later")), name="later")
        await until(lambda: driver.core.commit > gate.waiting[0])
        assert (slow.done(), later.done(), len(driver.feed.view.services)) == (False, False, 0)
        gate.is_open.set()
        assert (await slow).index < (await later).index
        feeds = [member.manager_node.driver.feed for member in cluster.members]
        await until(lambda: len({encode_view(feed.view) for feed in feeds}) == 1)
        assert set(driver.feed.view.service_ids) == {"slow", "later"}


async def test_a_manager_that_fails_meanwhile_ends_with_its_own_error(tmp_path, gate):
    async with managers(tmp_path, 1, settings=ALWAYS) as cluster:
        leader = await cluster.leads()
        driver, error = leader.manager_node.driver, Corrupt("the state has diverged")
        last = driver.core.status().last_index
        await driver.applied(last)
        for data in (b"slow", b"later"):
            driver.propose(data, lambda outcome: None)
            driver.end_turn()
            await until(lambda: gate.waiting)
        await until(lambda: driver.core.commit >= last + 2)
        driver.fail(error)
        gate.is_open.set()
        await until(lambda: leader.failure is not None)
        assert leader.failure.exceptions == (error,)


@asynccontextmanager
async def running(feed, finished):
    def finish(entries, results):
        finished.extend(entry.index for entry in entries)
        feed.publish(results[-1].view, frozenset())

    thread = ApplyThread(feed, finish)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(thread.run(), name="apply")
        yield thread
        task.cancel()


async def test_a_result_is_dropped_if_a_snapshot_came_meanwhile(gate):
    feed, finished = ChangeFeed(View()), []
    async with running(feed, finished) as thread:
        thread.add([Entry(Index(1), Term(1), b"slow")])
        await until(lambda: gate.waiting)
        thread.forget()
        feed.publish(View(index=Index(7)), None)
        thread.add([Entry(Index(8), Term(2), b"", EntryKind.NOOP)])
        gate.is_open.set()
        await until(lambda: not thread.is_busy)
    assert (finished, feed.view.index, feed.view.term) == ([8], 8, 2)
