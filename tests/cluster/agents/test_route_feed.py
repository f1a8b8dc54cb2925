"""An agent's copy of the routes follows the state, and confirmations wait for live nodes."""

import asyncio
from contextlib import aclosing, asynccontextmanager
from types import SimpleNamespace

from attrs import evolve

from meshswarm.cluster.agents.route_feed import PART, RouteFeed
from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.mesh.requests import Request, whole_of
from meshswarm.model.node import NodeState
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.network import routes
from meshswarm.store.commands import SetDesired, SetNodeState
from tests.support import builders
from tests.support.outlooks import HTTP

NODE = builders.node("n1")
WEB = builders.service("web", ports=(HTTP,))
TASKS = [builders.task(WEB, slot, NODE, TaskState.RUNNING) for slot in range(1, 2 * PART + 2)]


class Reader:
    """Stands for the agent of `NODE`, and calls the feed's handlers directly."""

    def __init__(self):
        self.changes = ChangeFeed(builders.view([NODE], [WEB], TASKS))
        self.copy, self.handlers = routes.Routes(), {}
        add = lambda name, handler, roles: self.handlers.update({name: handler})  # noqa: E731
        endpoint = SimpleNamespace(on_stream=add, on_call=add, on_notify=add)
        self.feed = RouteFeed(self.changes, endpoint, tuple)
        self.chunks = self.handlers[routes.STREAM](Request(NODE, routes.STREAM))

    def commit(self, command):
        applied = builders.commit(self.changes.view, command)
        self.changes.publish(applied.view, applied.changed)

    async def read(self):
        """Take one round, and return how many routes it had."""
        changes = []
        async for chunk in self.chunks:
            changes += routes.decode_changes(whole_of(chunk))
            if chunk.body is not None:
                self.copy = self.copy.changed(chunk.body, changes)
                break
        assert routes.routes_of(self.changes.view) == self.copy
        return len(changes)

    async def is_confirmed(self):
        request = Request(NODE, routes.CONFIRM, [self.changes.view.index, True])
        return (await self.handlers[routes.CONFIRM](request)).body


@asynccontextmanager
async def reading():
    reader = Reader()
    async with asyncio.TaskGroup() as group, aclosing(reader.chunks):
        running = group.create_task(reader.feed.run())
        assert len(TASKS) + 2 == await reader.read()
        yield reader
        running.cancel()


async def test_only_changed_routes_are_sent():
    async with reading() as reader:
        reader.commit(SetDesired(task_id=TASKS[0].id, desired=DesiredState.SHUTDOWN))
        assert 1 == await reader.read()
        reader.commit(SetNodeState(node_id=NODE.id, state=NodeState.SUSPECT, message=""))
        assert len(TASKS) - 1 == await reader.read()


async def test_routes_that_a_snapshot_lacks_are_removed():
    async with reading() as reader:
        fewer = builders.view([NODE], [WEB], TASKS[3:])
        reader.changes.publish(evolve(fewer, index=reader.copy.index + 9), None)
        assert 3 == await reader.read()


async def test_a_confirmation_waits_for_a_live_node_and_not_for_one_that_is_down(monkeypatch):
    async with reading() as reader:
        monkeypatch.setattr(routes, "CONFIRM_S", 0.05)
        assert not await reader.is_confirmed()
        monkeypatch.setattr(routes, "CONFIRM_S", 120)
        reader.handlers[routes.APPLIED](NODE, reader.copy.index, ())
        assert await reader.is_confirmed()
        reader.commit(SetNodeState(node_id=NODE.id, state=NodeState.DOWN, message=""))
        assert await reader.is_confirmed()
