"""Entries that may write many tasks are applied in a thread, and the event loop goes on."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest
from attrs import evolve

from meshswarm.cluster import apply_thread, early_apply, state_hash
from meshswarm.cluster.apply_thread import LIGHT_BYTES, ApplyThread, is_heavy
from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.errors import Corrupt
from meshswarm.ids import ClientId, Index, Term
from meshswarm.model.file import Reload
from meshswarm.raft.types import Entry, EntryKind
from meshswarm.store.apply import apply
from meshswarm.store.commands import PutService
from meshswarm.store.log_entry import LogEntry, Request
from meshswarm.store.view import Table, View, revision_key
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
        driver = leader.seat.driver
        slow = group.create_task(leader.propose(idle_service("slow")), name="slow")
        await until(lambda: gate.waiting)
        later = group.create_task(leader.propose(idle_service("later")), name="later")
        await until(lambda: driver.core.commit > gate.waiting[0])
        assert (slow.done(), later.done(), len(driver.hub.view.services)) == (False, False, 0)
        gate.is_open.set()
        assert (await slow).index < (await later).index
        hubs = [member.seat.driver.hub for member in cluster.members]
        await until(lambda: len({encode_view(hub.view) for hub in hubs}) == 1)
        assert set(driver.hub.view.service_ids) == {"slow", "later"}


async def test_a_manager_that_fails_meanwhile_ends_with_its_own_error(tmp_path, gate):
    async with managers(tmp_path, 1, settings=ALWAYS) as cluster:
        leader = await cluster.leads()
        driver, error = leader.seat.driver, Corrupt("the state has diverged")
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
async def running(hub, finished):
    def finish(entries, results):
        finished.extend(entry.index for entry in entries)
        hub.publish(results[-1].view, frozenset())

    thread = ApplyThread(hub, finish)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(thread.run(), name="apply")
        yield thread
        task.cancel()


async def test_a_result_is_dropped_if_a_snapshot_came_meanwhile(gate):
    hub, finished = ChangeFeed(View()), []
    async with running(hub, finished) as thread:
        thread.add([Entry(Index(1), Term(1), b"slow")])
        await until(lambda: gate.waiting)
        thread.forget()
        hub.publish(View(index=Index(7)), None)
        thread.add([Entry(Index(8), Term(2), b"", EntryKind.NOOP)])
        gate.is_open.set()
        await until(lambda: not thread.is_busy)
    assert (finished, hub.view.index, hub.view.term) == ([8], 8, 2)


def entry_of(size, request=None):
    data = LogEntry(at_ms=1, by="n1", request=request, command=bytes(size)).encoded()
    return Entry(Index(1), Term(1), data)


def test_many_decisions_and_reports_are_heavy_but_requests_of_clients_are_not():
    small = entry_of(LIGHT_BYTES // 4)
    asked = Request(client=ClientId("c"), sequence=1, acknowledged=0, opened_at=Index(0))
    assert not is_heavy([small])
    assert is_heavy([small] * 5)
    assert is_heavy([entry_of(LIGHT_BYTES)])
    assert not is_heavy([small, entry_of(LIGHT_BYTES, asked)])
    assert not is_heavy([small, *[entry_of(200, asked)] * 30])
    assert is_heavy([*[small] * 5, entry_of(LIGHT_BYTES, asked)])
    assert is_heavy([Entry(Index(1), Term(1), b"\xff" * 2 * LIGHT_BYTES)])


async def test_a_large_batch_of_a_small_cluster_is_not_applied_on_the_loop(tmp_path, monkeypatch):
    threads = []

    def noted(view, **entry):
        if len(entry["data"]) > LIGHT_BYTES:
            threads.append(threading.current_thread())
        return apply(view, **entry)

    monkeypatch.setattr(early_apply, "apply", noted)
    async with managers(tmp_path, 1) as cluster:
        leader = await cluster.leads()
        await leader.propose(with_replicas(200))
        await until(lambda: len(leader.seat.driver.hub.view.tasks) == 200)
    assert threads
    assert threading.current_thread() not in threads


def with_replicas(replicas, **fields):
    spec = idle_service("many").spec
    return PutService(spec=evolve(spec, replicas=replicas, task=evolve(spec.task, **fields)))


async def test_the_loop_gets_few_of_many_keys_and_the_fingerprint_stays(tmp_path, monkeypatch):
    monkeypatch.setattr(apply_thread, "MAX_TOLD", 10)
    monkeypatch.setattr(state_hash, "SAMPLED_EVERY", 1)
    async with managers(tmp_path, 1, settings=ALWAYS) as cluster:
        leader = await cluster.leads()
        driver, given = leader.seat.driver, []
        await leader.propose(with_replicas(30))
        await until(lambda: len(driver.hub.view.tasks) == 30)
        monkeypatch.setattr(driver.state_hash, "note", lambda *noted: given.append(noted))
        with driver.hub.watching() as watch:
            before, _ = watch.take()
            index = (await leader.propose(with_replicas(30, reload=Reload()))).index
            assert watch.take()[1] is None
    ((view, outcome, few, omitted),) = [noted for noted in given if noted[0].index == index]
    (service_id,) = view.services
    every = {(Table.TASKS, task_id) for task_id in view.tasks}
    every |= {(Table.SERVICES, service_id), (Table.ROLLOUTS, service_id)}
    every |= {(Table.REVISIONS, revision_key(service_id, 2))}
    assert (len(few), omitted) == (state_hash.SAMPLED_ROWS, len(every) - state_hash.SAMPLED_ROWS)
    told = []
    for keys in ((few, omitted), (every, 0)):
        rolling = state_hash.RollingHash(before, window=1, state_every_ms=60_000)
        rolling.tell = told.append
        rolling.note(view, outcome, *keys)
    assert told[0] == told[1]
