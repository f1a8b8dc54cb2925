"""Last words: which are kept, how often, for how long, and who reads them."""

import pytest
from attrs import evolve

from meshswarm.cluster.clients.needs import NEEDS, TABLE_NEEDS
from meshswarm.errors import Denied, Invalid, NotFound
from meshswarm.features.last_words.decide import AT_ONCE, due_tasks, last_of
from meshswarm.model.access import Access, AccessRole, Need
from meshswarm.model.kept_logs import MAX_BYTES, MAX_LINES, MAX_OF_SERVICE, KeptLine
from meshswarm.model.task import TaskState
from meshswarm.store.apply import apply_command
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import RemoveStack
from meshswarm.store.topics.vitals import KeepLastWords
from meshswarm.store.view import Table
from tests.support.fake_cluster import cluster_of, stack, then, with_stack, with_task

LINES = (KeptLine(text="boom"),)


def failed(*names):
    view = with_stack(cluster_of("n1"), stack("shop", **dict.fromkeys(names, 1)))
    for at_ms, name in enumerate(names):
        view = with_task(view, f"shop_{name}", 1, "n1", TaskState.FAILED, since_ms=at_ms)
    return view


def after_round(view, second):
    view = evolve(view, clock_ms=second * 1_000)
    due = due_tasks(view, view.tasks.values(), view.clock_ms)
    return then(view, *(KeepLastWords(task_id=task.id, lines=LINES) for task in due)), len(due)


def test_a_crash_loop_adds_one_entry_a_minute_and_displaces_no_other_service():
    view, entries = after_round(failed("web", "db"), 0)
    for second in range(1, 200):
        view = with_task(view, "shop_web", 1, "n1", TaskState.FAILED, since_ms=second * 1_000)
        view, added = after_round(view, second)
        entries += added
    assert entries == 1 + MAX_OF_SERVICE + 3
    names = sorted(row.task.service_name for row in view.last_words.values())
    assert names == ["shop_db"] + ["shop_web"] * MAX_OF_SERVICE
    view, _ = after_round(view, 260)
    assert 199_000 in [row.task.status.since_ms for row in view.last_words.values()]


def test_a_full_cluster_keeps_the_newest_and_does_not_fetch_the_others_again(monkeypatch):
    monkeypatch.setattr("meshswarm.store.lookups.vitals.MAX_OF_CLUSTER", AT_ONCE)
    view, added = after_round(failed(*"abcdef"), 1)
    assert added == AT_ONCE
    view, _ = after_round(with_task(view, "shop_a", 1, "n1", TaskState.FAILED), 2)
    assert {row.task.service_name[-1] for row in view.last_words.values()} == set("adef")
    assert after_round(view, 1_000)[1] == 0


def test_the_words_go_with_their_service():
    view, _ = after_round(failed("web"), 1)
    (task_id,) = view.last_words
    view = then(view, RemoveStack(name="shop"))
    assert not view.last_words
    late = KeepLastWords(task_id=task_id, lines=LINES)
    assert isinstance(apply_command(view, late).outcome.error, NotFound)


@pytest.mark.parametrize("text", ["", "x" * 200, "€" * MAX_BYTES], ids=len)
def test_too_much_is_refused_and_its_end_is_accepted(text):
    view = failed("web")
    (task_id,) = view.tasks
    lines = tuple(KeptLine(text=text, at_ms=n) for n in range(MAX_LINES + 1))
    whole = KeepLastWords(task_id=task_id, lines=lines)
    assert isinstance(apply_command(view, whole).outcome.error, Invalid)
    kept = then(view, evolve(whole, lines=last_of(lines))).last_words[task_id].lines
    assert [line.at_ms for line in kept[-2:]] == [MAX_LINES - 1, MAX_LINES]


def test_readers_of_logs_read_them_and_deployers_cannot_write_them():
    assert TABLE_NEEDS.get(Table.LAST_WORDS, Need(AccessRole.VIEW)) == NEEDS["logs"]
    command = KeepLastWords(task_id="t", lines=LINES)
    with pytest.raises(Denied):
        check_command(command, "ci", Access(role=AccessRole.DEPLOY), failed("web"))
