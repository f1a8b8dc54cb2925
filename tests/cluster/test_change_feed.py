"""Watchers see every change, merged, and are told to look at all when they fell behind."""

from attrs import evolve

from meshswarm.cluster.change_feed import MAX_KEYS, MAX_TOLD, ChangeFeed
from meshswarm.ids import Index
from meshswarm.store.view import Key, Table, View
from tests.support.builders import node, service, task, view


def _at(index: int) -> View:
    return evolve(View(), index=Index(index))


def _keys(*names: str) -> frozenset[Key]:
    return frozenset((Table.TASKS, name) for name in names)


async def test_the_first_look_is_a_full_one() -> None:
    feed = ChangeFeed(_at(1))
    with feed.watching() as watch:
        await watch.wait()
        assert watch.take() == (_at(1), None)
        assert not watch.has_news


async def test_changes_between_two_looks_are_merged() -> None:
    feed = ChangeFeed(_at(1))
    with feed.watching() as watch:
        watch.take()
        feed.publish(_at(2), _keys("a"))
        feed.publish(_at(3), _keys("b"))
        assert watch.take() == (_at(3), _keys("a", "b"))


async def test_a_view_that_changed_no_row_wakes_nobody() -> None:
    feed = ChangeFeed(_at(1))
    with feed.watching() as watch:
        watch.take()
        feed.publish(_at(2), frozenset())
        assert not watch.has_news
        assert feed.view.index == 2


async def test_a_watcher_that_fell_behind_looks_at_everything() -> None:
    feed = ChangeFeed(_at(1))
    with feed.watching() as watch:
        watch.take()
        for first in range(0, MAX_KEYS + 1, MAX_TOLD):
            feed.publish(_at(2), _keys(*map(str, range(first, first + MAX_TOLD))))
        assert watch.take() == (_at(2), None)


async def test_all_watchers_look_at_everything_after_a_huge_change():
    feed = ChangeFeed(_at(1))
    with feed.watching() as watch, feed.watching_node(node("n1").id) as of_node:
        watch.take(), of_node.take()
        feed.publish(_at(2), _keys(*map(str, range(MAX_TOLD + 1))))
        assert watch.take() == of_node.take() == (_at(2), None)


async def test_a_watch_ends_with_its_block() -> None:
    feed = ChangeFeed(_at(1))
    with feed.watching() as watch:
        watch.take()
    feed.publish(_at(2), _keys("a"))
    assert not watch.has_news


async def test_who_watches_a_node_is_woken_by_its_tasks_alone() -> None:
    web, n1, n2 = service("web"), node("n1"), node("n2")
    mine, other = task(web, 1, n1, id="mine"), task(web, 2, n2, id="other")
    feed = ChangeFeed(view([n1, n2], [web], []))
    with feed.watching_node(n1.id) as watch:
        watch.take()
        feed.publish(view([n1, n2], [web], [other]), _keys("other"))
        assert not watch.has_news
        there = view([n1, n2], [web], [mine, other])
        feed.publish(there, _keys("mine"))
        assert watch.take() == (there, _keys("mine"))
        gone = view([n1, n2], [web], [other])
        feed.publish(gone, _keys("mine"))
        assert watch.take() == (gone, _keys("mine"))
        feed.publish(there, None)
        assert watch.take() == (there, None)
    feed.publish(gone, _keys("mine"))
    assert not watch.has_news


async def test_who_watches_some_tables_is_not_woken_by_others() -> None:
    feed, config = ChangeFeed(_at(1)), (Table.CONFIGS, "c")
    with feed.watching(frozenset({Table.TASKS})) as watch:
        watch.take()
        feed.publish(_at(2), frozenset({config}))
        assert (False, (_at(2), frozenset())) == (watch.has_news, watch.take())
        feed.publish(_at(3), _keys("t") | {config})
        assert watch.has_news
        assert (_at(3), _keys("t") | {config}) == watch.take()
        feed.publish(_at(4), None)
        assert (_at(4), None) == watch.take()
