"""Managers whose states differ find it out, and the one that is alone with its own stops."""

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import repeat
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.cluster.consensus.divergence import Divergence, read_note
from meshswarm.cluster.consensus.state_hash import (
    SAMPLED_EVERY,
    Agreement,
    Comparison,
    Fingerprint,
    Kind,
    RollingHash,
    state_fingerprint,
)
from meshswarm.cluster.journal.check import inspect
from meshswarm.errors import Conflict, Corrupt
from meshswarm.ids import ClientId, Index, NodeId
from meshswarm.store.apply import Applied
from meshswarm.store.commands import PutService
from meshswarm.store.outcome import ClientSession, Outcome
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import commit, service, service_spec, task
from tests.support.managers import FAST, Manager, idle_service, managers, until
from tests.support.patience import PATIENCE_S

WINDOW = 2 * SAMPLED_EVERY
A, B, C = NodeId("a"), NodeId("b"), NodeId("c")


# --- the rolling hash -----------------------------------------------------------------------------


def _history(length: int, *, replicas_at: dict[int, int] | None = None) -> list[Applied]:
    """Entries that put service after service, the names coming round again."""
    view, history = View(), list[Applied]()
    for index in range(1, length + 1):
        replicas = (replicas_at or {}).get(index, 1)
        put = PutService(spec=service_spec(f"s{index % 7}", replicas=replicas))
        applied = commit(view, put, at_ms=index * 1_000)
        history.append(applied)
        view = applied.view
    return history


HISTORY = _history(3 * WINDOW)


def _reported(history: Sequence[Applied], start: int = 0) -> tuple[list[Fingerprint], list[Index]]:
    """The windows' fingerprints, and where a whole state was due, from entry `start` + 1 on."""
    windows, states = list[Fingerprint](), list[Index]()
    first = history[start - 1].view if start else View()
    rolling = RollingHash(first, window=WINDOW, state_every_ms=60_000)
    rolling.tell = windows.append
    rolling.due = lambda view: states.append(view.index)
    for applied in history[start:]:
        rolling.note(applied.view, applied.outcome, applied.changed)
    return windows, states


def test_every_window_has_a_fingerprint_and_every_minute_a_state() -> None:
    windows, states = _reported(HISTORY)
    assert [WINDOW, 2 * WINDOW, 3 * WINDOW] == [window.index for window in windows]
    assert 3 == len({window.digest for window in windows})
    assert list(range(60, 3 * WINDOW + 1, 60)) == states


def test_a_windows_fingerprint_is_that_of_earlier_commits() -> None:
    assert _reported(HISTORY)[0][0].digest.hex() == "f11c84c89274ac60b0d2cb20746397e5"


@given(st.integers(0, 3 * WINDOW))
def test_whoever_starts_anywhere_tells_the_same_from_the_next_window_on(start: int) -> None:
    windows, states = _reported(HISTORY)
    assert (
        [window for window in windows if window.index - WINDOW >= start],
        [index for index in states if index > start],
    ) == _reported(HISTORY, start)


@pytest.mark.parametrize("start", [0, 59, 60, 119, 120, 121])
def test_a_large_state_is_compared_less_often_and_at_the_same_entries(monkeypatch, start):
    monkeypatch.setattr("meshswarm.cluster.consensus.state_hash.TASKS_PER_EXTRA_MINUTE", 1)
    tasks = Map({"t1": task(service("web"))})
    history = [evolve(applied, view=evolve(applied.view, tasks=tasks)) for applied in HISTORY]
    expected = [index for index in range(120, 3 * WINDOW + 1, 120) if index > start]
    assert _reported(history, start)[1] == expected


@pytest.mark.parametrize("index", [SAMPLED_EVERY, WINDOW])
def test_another_row_in_a_sampled_entry_shows(index: int) -> None:
    windows, _ = _reported(HISTORY)
    others, _ = _reported(_history(3 * WINDOW, replicas_at={index: 5}))
    assert windows[0] != others[0]


def test_another_outcome_of_any_entry_shows() -> None:
    windows, _ = _reported(HISTORY)
    others, _ = _reported(_history(3 * WINDOW, replicas_at={5: 1_000_000}))  # too many: refused
    assert windows[0] != others[0]
    assert windows[1:] == others[1:]


def test_equal_states_have_equal_fingerprints_and_one_row_shows() -> None:
    view = HISTORY[-1].view
    assert state_fingerprint(view) == state_fingerprint(decode_view(encode_view(view)))
    assert state_fingerprint(view) != state_fingerprint(_spoilt(view))


def test_managers_that_stored_a_refusal_in_the_words_of_different_releases_agree() -> None:
    def fingerprint(error, *, in_group=False):
        outcome = Outcome.refused(Index(1), error)
        outcome = Outcome(index=Index(1), parts=(outcome,)) if in_group else outcome
        session = ClientSession(id=ClientId("c"), answers={1: outcome})
        return state_fingerprint(evolve(HISTORY[-1].view, clients=Map({session.id: session})))

    old, new = Conflict("it is full"), Conflict("it has no capacity", hint="add a node")
    assert fingerprint(old) == fingerprint(new) != fingerprint(Corrupt("it is full"))
    assert fingerprint(old, in_group=True) == fingerprint(new, in_group=True) != fingerprint(new)


def _spoilt(view: View) -> View:
    """The view with a bit flipped in one row."""
    key = min(view.services)
    row = view.services[key]
    spec = evolve(row.spec, replicas=row.spec.replicas ^ 4)
    return evolve(view, services=view.services.set(key, evolve(row, spec=spec)))


# --- the verdict ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("digests", "voters", "differing", "is_decided", "is_mine_wrong"),
    [
        ({A: b"1", B: b"1"}, [A, B, C], set(), True, False),
        ({A: b"1", B: b"2"}, [A, B, C], {B}, False, False),
        ({A: b"1", B: b"2", C: b"1"}, [A, B, C], {B}, True, False),
        ({A: b"1", B: b"2", C: b"2"}, [A, B, C], {B, C}, True, True),
        ({A: b"1", B: b"2", C: b"3"}, [A, B, C], {B, C}, False, False),
        ({A: b"1", B: b"2"}, [A, B], {B}, False, False),
        ({A: b"1", B: b"2", C: b"2"}, [A, B], {B, C}, False, False),  # c is no voter
    ],
)
def test_a_majority_of_the_voters_decides(
    digests: dict[NodeId, bytes],
    voters: list[NodeId],
    differing: set[NodeId],
    is_decided: bool,
    is_mine_wrong: bool,
) -> None:
    for mine_comes_last in (False, True):
        comparison, verdict = Comparison(A), None
        for node in sorted(digests, reverse=mine_comes_last):
            fingerprint = Fingerprint(Kind.STATE, Index(7), digests[node])
            verdict = comparison.add(node, fingerprint, voters)
        assert verdict == Agreement(
            index=Index(7),
            differing=frozenset(differing),
            agreeing=frozenset(digests.keys() - differing - {A}),
            is_decided=is_decided,
            is_mine_wrong=is_mine_wrong,
        )


def test_only_the_like_is_compared_and_old_ones_are_forgotten() -> None:
    comparison = Comparison(A)
    assert None is comparison.add(A, Fingerprint(Kind.STATE, Index(7), b"1"), [A, B, C])
    assert None is comparison.add(B, Fingerprint(Kind.STATE, Index(8), b"2"), [A, B, C])
    assert None is comparison.add(B, Fingerprint(Kind.ENTRIES, Index(7), b"2"), [A, B, C])
    for index in range(100, 300):
        comparison.add(B, Fingerprint(Kind.STATE, Index(index), b"2"), [A, B, C])
    assert None is comparison.add(B, Fingerprint(Kind.STATE, Index(7), b"2"), [A, B, C])


# --- managers -------------------------------------------------------------------------------------

OFTEN = evolve(FAST, state_every_ms=50)


async def _put(manager: Manager, name: str) -> None:
    assert manager.manager_node is not None
    await manager.propose(idle_service(name))


async def _put_until(manager: Manager, condition: Callable[[], bool]) -> None:
    """Let log time and log go on until the condition holds."""
    number = 0
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            number += 1
            await _put(manager, f"s{number}")


async def test_a_manager_that_diverged_stops_says_what_to_do_and_is_rebuilt(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with managers(tmp_path, settings=OFTEN) as cluster:
        leader = await cluster.leads()
        victim, witness = (member for member in cluster.members if member is not leader)
        await _put(leader, "kept")
        assert victim.manager_node is not None
        feed = victim.manager_node.driver.feed
        await until(lambda: bool(feed.view.services))
        feed.view = _spoilt(feed.view)
        await _put_until(leader, lambda: victim.manager_node is None)
        assert "the managers' states differ" in caplog.text
        directory = tmp_path / victim.name
        assert "up to entry" in (read_note(directory) or "")
        report = inspect(directory)
        assert (False, read_note(directory)) == (report.is_sound, report.diverged)
        assert "start the node again" in report.advice[1]
        for other in (leader, witness):
            assert other.manager_node is not None
            status = other.manager_node.status()
            differing = status["differing"]
            assert isinstance(differing, dict)
            assert [victim.name] == list(differing)
        await _put(leader, "without it")

        # As it is, it must not run; moved away, all comes anew from the others.
        await _refuses_to_start(victim)
        directory.rename(tmp_path / "kept for a bug report")
        victim.start()
        await until(lambda: victim.follows)
        assert victim.manager_node is not None
        view = await victim.read()
        assert {"kept", "without it"} <= set(view.service_ids)
        await _put_until(leader, lambda: not _differing(leader) and not _differing(witness))


def _differing(manager: Manager) -> dict[NodeId, Index]:
    assert manager.manager_node is not None
    return manager.manager_node.divergence.differing


async def _refuses_to_start(victim: Manager) -> None:
    victim.failure = None
    victim.start()
    await until(lambda: victim.failure is not None)
    assert isinstance(victim.failure, Corrupt)
    assert "this manager's state has diverged" in str(victim.failure)
    assert "mv " in str(victim.failure)


async def test_where_only_two_differ_nobody_stops_and_both_say_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with managers(tmp_path, count=2, settings=OFTEN) as cluster:
        leader = await cluster.leads()
        other = next(member for member in cluster.members if member is not leader)
        await _put(leader, "one")
        assert other.manager_node is not None
        feed = other.manager_node.driver.feed
        await until(lambda: bool(feed.view.services))
        feed.view = _spoilt(feed.view)
        with caplog.at_level(logging.ERROR):
            await _put_until(leader, lambda: bool(_differing(leader) and _differing(other)))
        assert "no majority agrees" in caplog.text
        await _put(leader, "and on")
        assert None is read_note(tmp_path / other.name)


async def test_the_view_of_a_fingerprint_is_not_kept(tmp_path: Path) -> None:
    driver, endpoint = Mock(), Mock()
    driver.core.status.return_value.conf.voters = {A, B}
    driver.feed = ChangeFeed(View())
    view = commit(View(), PutService(spec=service_spec("web", replicas=3)), at_ms=1).view
    references = sys.getrefcount(view)
    divergence = Divergence(driver, endpoint, lambda: [Mock(id=B)], tmp_path)
    async with asyncio.TaskGroup() as parts:
        running = parts.create_task(divergence.run(), name="divergence")
        driver.state_hash.due(view)
        await until(lambda: endpoint.link.called)
        await until(lambda: references == sys.getrefcount(view))  # the thread lets go soon after
        running.cancel()


async def test_a_view_that_is_due_before_the_last_one_is_hashed_is_hashed_too(
    tmp_path: Path,
) -> None:
    driver, endpoint = Mock(), Mock()
    driver.core.status.return_value.conf.voters = {A, B}
    first = commit(View(), PutService(spec=service_spec("web")), at_ms=1).view
    second = commit(first, PutService(spec=service_spec("db")), at_ms=2).view
    divergence = Divergence(driver, endpoint, lambda: [Mock(id=B)], tmp_path)
    later = [second]

    class BusyThreads(ThreadPoolExecutor):
        """Starts no function before the next view is due."""

        def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
            if later:
                driver.state_hash.due(later.pop())
            return super().submit(fn, *args, **kwargs)

    asyncio.get_running_loop().set_default_executor(BusyThreads())
    notify = endpoint.link.return_value.notify
    async with asyncio.TaskGroup() as parts:
        running = parts.create_task(divergence.run(), name="divergence")
        driver.state_hash.due(first)
        await until(lambda: running.done() or notify.call_count == 2)
        running.cancel()
    digests = [call.args[2][3] for call in notify.call_args_list]
    assert [state_fingerprint(first).digest, state_fingerprint(second).digest] == digests


async def test_a_fingerprint_is_given_up_when_its_manager_ends(tmp_path, monkeypatch):
    began, ended = threading.Event(), threading.Event()

    def endless(view):
        began.set()
        try:
            yield from repeat(b"", 100_000_000)
        finally:
            ended.set()

    monkeypatch.setattr("meshswarm.cluster.consensus.state_hash.view_slices", endless)
    driver, endpoint = Mock(), Mock()
    divergence = Divergence(driver, endpoint, lambda: [Mock(id=B)], tmp_path)
    async with asyncio.TaskGroup() as parts:
        running = parts.create_task(divergence.run(), name="divergence")
        driver.state_hash.due(View())
        await until(began.is_set)
        running.cancel()
    await until(ended.is_set)
    assert not endpoint.link.called


async def test_an_error_in_the_comparison_does_not_end_the_manager(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    driver, endpoint = Mock(), Mock()
    driver.core.status.return_value.conf.voters = {A, B}
    divergence = Divergence(driver, endpoint, lambda: [Mock(id=B)], tmp_path)
    async with asyncio.TaskGroup() as parts:
        running = parts.create_task(divergence.run(), name="divergence")
        with monkeypatch.context() as patch:
            patch.setattr(
                "meshswarm.cluster.consensus.divergence.state_fingerprint",
                Mock(side_effect=KeyError),
            )
            driver.state_hash.due(View())
            await until(lambda: "KeyError" in caplog.text)
        driver.state_hash.due(View())
        await until(lambda: endpoint.link.called)
        running.cancel()
