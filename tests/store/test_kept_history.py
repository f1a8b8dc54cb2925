"""Revisions and secrets outlast the last service of a stack, and revisions outlast `down`."""

import pytest

from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote, RevisionOutcome
from meshswarm.store.commands import PutService, PutStack, RemoveService, RemoveStack
from meshswarm.store.handlers.services import KEPT_HISTORIES
from meshswarm.store.lookups.stack_revisions import revisions_of
from tests.support.builders import service_spec
from tests.support.fake_cluster import cluster_of, then


def put(name="shop"):
    spec = StackSpec(name=name, services=(service_spec(f"{name}_web", stack=name),))
    return PutStack(spec=spec, note=RevisionNote())


def numbers(view):
    return [row.number for row in revisions_of(view, "shop")]


def without(view, name, **fields):
    return then(view, RemoveService(service_id=view.find_service(name).id, **fields))


@pytest.fixture
def view():
    return then(cluster_of("n1"), put())


def test_the_commands_of_earlier_releases_still_delete_the_revisions(view):
    assert [] == numbers(then(view, RemoveStack(name="shop")))
    assert [] == numbers(without(view, "shop_web"))


def test_a_later_stack_continues_the_history(view):
    view = then(view, RemoveStack(name="shop", keeps_revisions=True))
    assert [RevisionOutcome.SUPERSEDED] == [row.outcome for row in revisions_of(view, "shop")]
    view = then(view, put())
    assert ([1, 2], 2) == (numbers(view), view.stacks["shop"].revision)


@pytest.mark.parametrize("is_down", [False, True])
def test_a_passing_service_takes_no_history_with_it(view, is_down):
    view = without(view, "shop_web", keeps_stack=True)
    if is_down:
        view = then(view, RemoveStack(name="shop", keeps_revisions=True))
    view = without(then(view, PutService(spec=service_spec("shop_run", stack="shop"))), "shop_run")
    assert ([1], is_down) == (numbers(view), "shop" not in view.stacks)


def test_only_a_limited_number_of_removed_stacks_keep_their_history(view):
    for name in (f"review{number}" for number in range(KEPT_HISTORIES + 3)):
        view = then(view, put(name), RemoveStack(name=name, keeps_revisions=True))
        assert revisions_of(view, name)
    assert (KEPT_HISTORIES + 1, [1]) == (len(view.stack_revisions), numbers(view))
