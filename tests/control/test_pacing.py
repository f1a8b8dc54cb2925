"""The leader places no faster than agents begin."""

import pytest

from meshswarm.control import pacing
from meshswarm.control.pacing import MAX_LIGHT, UNHEARD_MS, Pacing, is_light
from meshswarm.model.task import TaskState
from meshswarm.store.view import Table, View
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.deciding import carried_out, decided

N1, WEB = node("n1"), service("web", replicas=4)


@pytest.fixture
def given(monkeypatch: pytest.MonkeyPatch) -> tuple[Pacing, View]:
    """Four tasks that were just given to a node, where three would be enough."""
    monkeypatch.setattr(pacing, "MAX_UNHEARD", 3)
    before = view([N1], [WEB])
    decision = decided(before)
    paced = Pacing()
    paced.note(decision.commands)
    return paced, carried_out(before, decision, now_ms=NOW_MS)


def test_enough_is_enough_until_agents_say_a_word(given: tuple[Pacing, View]) -> None:
    paced, after = given
    assert paced.is_ahead(after, NOW_MS)
    [first, *rest] = after.tasks_of(WEB.id)
    heard = task(WEB, first.slot, N1, TaskState.STARTING, id=first.id)
    assert not paced.is_ahead(view([N1], [WEB], [heard, *rest]), NOW_MS)


def test_what_was_given_long_ago_does_not_count(given: tuple[Pacing, View]) -> None:
    paced, after = given
    assert paced.is_ahead(after, NOW_MS + UNHEARD_MS - 1)
    assert not paced.is_ahead(after, NOW_MS + UNHEARD_MS)


def test_what_waits_for_a_node_was_given_to_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "MAX_UNHEARD", 3)
    before = view([], [WEB])
    decision = decided(before)
    paced = Pacing()
    paced.note(decision.commands)
    assert decision.commands
    assert not paced.is_ahead(carried_out(before, decision), NOW_MS)


def test_a_pass_is_light_that_looks_at_few_rows() -> None:
    many = service("many", replicas=MAX_LIGHT + 1)
    rows = [task(many, slot, N1) for slot in range(1, MAX_LIGHT + 2)]
    new, full = view([N1], [many, WEB]), view([N1], [many, WEB], rows)
    of_many, of_web = (frozenset({(Table.SERVICES, str(one.id))}) for one in (many, WEB))
    of_task = frozenset({(Table.TASKS, str(rows[0].id))})
    looked_at = [(new, of_many), (new, of_web), (full, of_many), (full, of_task), (full, None)]
    assert [False, True, False, True, False] == [is_light(*one) for one in looked_at]


def test_no_pass_is_light_if_placing_a_task_weighs_many_others(monkeypatch) -> None:
    other = service("other", replicas=3)
    cluster = view([N1], [other, WEB], [task(other, slot, N1) for slot in (1, 2, 3)])
    of_web = frozenset({(Table.SERVICES, str(WEB.id))})
    monkeypatch.setattr(pacing, "MAX_WEIGHED", 3)
    assert is_light(cluster, of_web)
    monkeypatch.setattr(pacing, "MAX_WEIGHED", 2)
    assert not is_light(cluster, of_web)
