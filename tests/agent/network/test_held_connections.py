"""A database that moves stops only after its own node holds new connections back."""

import asyncio
from types import SimpleNamespace
from unittest import mock

from meshswarm.agent.network import traffic
from meshswarm.agent.network.settings import NetworkSettings
from meshswarm.model.task import DesiredState
from meshswarm.network.endpoints import Standing


def outlook(standing, *held):
    tasks = {"task": SimpleNamespace(standing=standing)}
    routes = SimpleNamespace(index=7, tasks=tasks, volume_sets={"set"}, services={})
    return SimpleNamespace(routes=routes, held=held, me=mock.Mock(is_unhealthy=False))


async def test_a_pass_may_take_longer_than_the_wait_for_the_other_nodes(monkeypatch, tmp_path):
    monkeypatch.setattr(traffic, "LOOK_S", 0.01)
    monkeypatch.setattr(traffic, "HostNetwork", mock.Mock())
    node = traffic.Traffic(NetworkSettings(), mock.Mock(), tmp_path, "", mock.Mock())
    node.stream, node._outlook = mock.AsyncMock(), outlook(Standing.SERVING)
    task = mock.Mock(id="task", service_id="db", desired=DesiredState.SHUTDOWN)

    async with asyncio.TaskGroup() as tasks:
        draining = tasks.create_task(node.drain(mock.Mock(task=task, volume_group="set")))
        await asyncio.wait([draining], timeout=0.1)
        assert not draining.done()
        node._outlook = outlook(Standing.LEAVING, "db")
        node._has_passed.set()

    node.stream.confirm.assert_awaited_once_with(7)
