"""A node that has served many tasks, clients and requests holds no more than after a few."""

import json
import subprocess
import sys
import time
from collections import Counter

import httpx2
import pytest

from meshswarm.dev import hosts, layout
from meshswarm.settings import load_settings
from tests.support.dev import PATIENTLY, Dev, eventually
from tests.support.growth import grown
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.slow

COMPOSE = """
services:
  web:
    x-meshswarm: {runtime: process}
    command: [sh, -c, "echo hello; exec sleep 1000"]
    configs: [page]
    secrets: [token]
    deploy: {update_config: {monitor: 1ms}}
configs:
  page: {file: text}
secrets:
  token: {file: text}
"""

BOUNDED = {
    "Listener._by_node": "channels_per_peer",
    "Listener._channels": "channels_per_peer",
    "LogKeeper._kept": "KEPT_TASKS",
    "MemoryWatch._listed": "the processes of the host",
    "MemoryWatch._settled": "the processes of the host",
    "ProcessHost._sessions": "the processes of the host",
    "RaftLog._entries": "trailing_entries",
    "Watch._keys": "MAX_KEYS",
}
"""The containers whose bounds these few rounds do not reach."""


@pytest.fixture
def node(tmp_path):
    (files,) = layout.make(tmp_path / "dev", nodes=1, with_docker=False).nodes()
    line = ["-m", "tests.support.counted_node", "node", "start", "--config", str(files.config)]
    with subprocess.Popen(
        [sys.executable, *line], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process, load_settings(files.config, {})
        finally:
            process.kill()
            process.wait()
            hosts.end_all([files])


def count(process):
    print(file=process.stdin, flush=True)
    return Counter(json.loads(process.stdout.readline()))


def use(dev, settings, number):
    """Deploy a new stack, look at it in several ways, and remove it."""
    name = f"stack{number}"
    (dev.directory.parent / "text").write_text(name)
    dev.deploy(COMPOSE, name=name)
    dev.run("exec", f"{name}_web.1", "true")
    dev.run("logs", f"{name}_web")
    transport = httpx2.HTTPTransport(uds=str(settings.http_socket))
    with httpx2.Client(transport=transport, base_url="http://node", timeout=PATIENCE_S) as http:
        for path in ("/metrics", f"/services/{name}_web", "/tasks"):
            http.get(path).raise_for_status()
    dev.run("stack", "rm", name, PATIENTLY)


@pytest.mark.parametrize("rounds", [4, pytest.param(40, marks=pytest.mark.long)])
def test_no_container_of_a_node_grows_with_its_tasks_and_clients(node, tmp_path, rounds):
    (process, settings), dev = node, Dev(tmp_path / "dev")
    eventually(lambda: dev.try_("node", "ls").returncode == 0)
    use(dev, settings, 0)
    before = count(process)
    for number in range(rounds):
        use(dev, settings, 1 + number)

    def unbounded():
        more = grown(before, count(process), by=rounds)
        return {name: more[name] for name in more.keys() - BOUNDED}

    until_s = time.monotonic() + PATIENCE_S
    while (more := unbounded()) and time.monotonic() < until_s:
        time.sleep(0.5)  # queues still hold the work on the last removal
    assert {} == more
