"""Test how long a task that leaves waits for the other nodes."""

import pytest

from meshswarm.agent.network.route_stream import CONFIRM_ROUNDS, RouteStream
from meshswarm.mesh.requests import Reply
from meshswarm.network.routes import Routes


class SlowCluster:
    """A link to a manager whose nodes have the routes after some rounds."""

    def __init__(self, rounds):
        self.rounds, self.asked = rounds, 0

    async def call(self, *_, **__):
        self.asked += 1
        return Reply(self.asked >= self.rounds)


@pytest.mark.parametrize(("needed", "asked"), [(1, 1), (3, 3), (100, CONFIRM_ROUNDS)])
async def test_a_task_waits_for_a_slow_proxy_but_not_without_end(needed, asked):
    stream, link = RouteStream(lambda: None), SlowCluster(needed)
    stream.routes, stream._link = Routes(), link
    for _ in range(2):  # one question serves all tasks
        await stream.confirm(7)
    assert asked == link.asked
