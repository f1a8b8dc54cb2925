"""A node that the cluster has removed stops its tasks before it ends."""

import socket
from types import SimpleNamespace

from meshswarm.node import lifecycle as node


class Agent:
    """Stops its tasks at once."""

    stopped_within_s = 0.0
    before_removal = ()

    async def stop_tasks(self, timeout_s):
        self.stopped_within_s = timeout_s


async def test_systemd_waits_until_a_removed_node_has_stopped_its_tasks(tmp_path, monkeypatch):
    agent = Agent()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(str(tmp_path / "notify"))
        supervisor.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        await node._prepare_stop(None, agent, None, SimpleNamespace(is_removed=True))
        assert supervisor.recv(100) == b"STOPPING=1"
        name, _, value = supervisor.recv(100).decode().partition("=")
    assert name == "EXTEND_TIMEOUT_USEC"
    assert int(value) > 1_000_000 * agent.stopped_within_s > 0
