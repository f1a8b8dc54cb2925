"""What an entry will do is found out while its majority is waited for, and counts only as it is."""

import pytest

from meshswarm.cluster.consensus.early_apply import EarlyApply
from meshswarm.ids import Index, Term, Version
from meshswarm.raft.types import Entry, EntryKind
from meshswarm.store.apply import Applied, apply
from meshswarm.store.commands import PutConfig, encode_command
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.view import View


def _entry(index: int, data: bytes, *, term: int = 1) -> Entry:
    command = encode_command(PutConfig(name="c", data=data))
    entry = LogEntry(at_ms=1_000 * index, by="test", request=None, command=command)
    return Entry(Index(index), Term(term), entry.encoded())


def _config(view: View) -> bytes:
    return view.configs["c"].data


def _view(index: int = 0) -> View:
    return View(index=Index(index))


def test_what_was_foreseen_is_what_comes_to_pass() -> None:
    early, view, entry = EarlyApply(), _view(), _entry(1, b"first")
    early.look(view, [entry])
    applied = early.apply(view, entry)
    plain = apply(view, index=entry.index, term=entry.term, data=entry.data)
    assert plain.outcome == applied.outcome
    assert plain.changed == applied.changed
    assert b"first" == _config(applied.view)
    assert "c" not in view.configs


def test_an_entry_that_took_another_ones_place_is_applied_itself() -> None:
    early, view = EarlyApply(), _view()
    early.look(view, [_entry(1, b"of a leader that was deposed")])
    other = _entry(1, b"of its successor", term=2)
    assert b"of its successor" == _config(early.apply(view, other).view)


def test_what_was_foreseen_of_another_view_does_not_count() -> None:
    early, entry = EarlyApply(), _entry(2, b"second")
    early.look(_view(1), [entry])
    installed = early.apply(_view(), _entry(1, b"first")).view  # as from a leader's snapshot
    assert Version(1) == installed.configs["c"].version
    early.look(_view(1), [entry])
    applied = early.apply(installed, entry)
    assert 1_000 == applied.view.configs["c"].created_at_ms, "the row was there already"


def test_each_entry_is_worked_out_once(monkeypatch: pytest.MonkeyPatch) -> None:
    worked_out = list[Index]()

    def counting(view: View, *, index: Index, term: Term, data: bytes) -> Applied:
        worked_out.append(index)
        return apply(view, index=index, term=term, data=data)

    monkeypatch.setattr("meshswarm.cluster.consensus.early_apply.apply", counting)
    early, view, entry = EarlyApply(), _view(), _entry(1, b"x")
    early.look(view, [entry])
    view = early.apply(view, entry).view
    early.look(view, [_entry(2, b"two that were"), _entry(3, b"appended together")])
    early.look(view, [_entry(3, b"behind one that is waited for")])
    early.look(view, [Entry(Index(2), Term(1), b"", EntryKind.CONF_CHANGE)])
    assert [1] == worked_out
    early.apply(view, _entry(2, b"y"))
    assert [1, 2] == worked_out
