"""Visitors wait while their app moves with its volume, on three hosts with Traefik."""

import json
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from meshswarm.model.volume_group import CopyState
from tests.rig.test_services import are_ready, view
from tests.support.dev import Dev, eventually
from tests.support.docker_engine import IMAGE
from tests.support.http_entry import TRAEFIK, connected, get, put_traefik
from tools.rig.fleet import fleet

pytestmark = [pytest.mark.engines, pytest.mark.traefik]

HOST = "shop.test"

ANSWER = r"""
while read -r line; do
  [ $${#line} -gt 1 ] || printf 'HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n%s' $$START
done
"""
"""Keeps its connections open, and answers with the number of its start."""

WEB = {
    "image": IMAGE,
    "command": [
        *("sh", "-c"),
        'echo >> /d/n; sync /d/n; START=$$(wc -l < /d/n) exec nc -ll -p 80 -e sh -c "$$0"',
        ANSWER,
    ],
    "volumes": ["data:/d"],
    "stop_signal": "SIGKILL",
    "x-meshswarm": {"http": {"host": HOST, "tls": "none"}, "volumes": {"standby": True}},
}


def post(address):
    """Send a request that Traefik would never repeat, and return the status and the body."""
    with closing(connected((address, 80), HOST, None)) as connection:
        connection.request("POST", "/")
        with connection.getresponse() as response:
            return response.status, response.read().decode()


@contextmanager
def visitors(*addresses):
    """Begin two requests a second at each address. The lists get the answers after the block."""
    begun, answers = {x: [] for x in addresses}, {x: [] for x in addresses}
    stop = threading.Event()

    def keep_visiting():
        while not stop.is_set():
            for address, requests in begun.items():
                requests.append(threads.submit(post, address))
            stop.wait(0.5)

    with ThreadPoolExecutor(1_000) as threads:
        visiting = threads.submit(keep_visiting)
        try:
            yield answers.values()
        finally:
            stop.set()
            visiting.result()
    for address, requests in begun.items():
        answers[address] += (request.result() for request in requests)


def protected(hosts):
    """Wait until the standby is in sync, and return the hosts of the primary and the standby."""

    def is_in_sync():
        rows = view(hosts).volume_sets.values()
        return [CopyState.WHOLE] == [standby.state for row in rows for standby in row.standbys]

    eventually(is_in_sync)
    state = view(hosts)
    (row,) = state.volume_sets.values()
    return state.nodes[row.primary].name, state.nodes[row.standbys[0].node_id].name


@pytest.fixture
def hosts():
    with tempfile.TemporaryDirectory(prefix="meshswarm-test-", dir="/dev/shm") as memory:
        environment = {"MESHSWARM_AGENT_FILES_DIR": memory, "no_proxy": "*"}
        environment["MESHSWARM_AGENT_VOLUME_POOL_MAX_BYTES"] = str(512 << 20)
        with fleet("a", "b", "c", environment=environment, has_pools=True) as made:
            put_traefik(made.folder, *(engine.url for engine in made.engines.values()))
            eventually(lambda: are_ready(made))
            yield made


def test_visitors_on_both_sides_of_a_cut_wait_for_the_new_primary(hosts):
    dev, rig = Dev(hosts.folder), hosts.rig
    dev.run("entry", "enable", f"--image={TRAEFIK}", "--detach")
    dev.deploy(json.dumps({"services": {"web": WEB}, "volumes": {"data": None}}))
    primary, standby = protected(hosts)
    others = [name for name in hosts.names if name != primary]
    cut, *addresses = map(rig.address, (primary, *others))
    links = [pair for name in others for pair in ((primary, name), (name, primary))]
    eventually(lambda: all(get((x, 80), HOST).body == "1" for x in (cut, *addresses)))
    time.sleep(0.5)  # a Traefik with its usual transport would keep these idle connections

    for link in links:
        rig.drop(*link)
    with visitors(cut, *addresses) as (cut_off, *elsewhere):
        eventually(lambda: standby in [task.host for task in hosts.running("t_web")])
        for link in links:
            rig.let_pass(*link)
    assert {(200, "2")} == {answer for answers in elsewhere for answer in answers}
    assert (200, "2") == cut_off[-1]
    assert cut_off.count((200, "1")) < 6, "the hold begins long before the lease ends"
    assert sum(status != 200 for status, _ in cut_off) <= 1, "only a request under way may fail"
