"""A cluster on three hosts with an engine each: what users see when hosts, links, engines fail.

Hosts `a` and `b` have engines whose containers outlive the daemon (`live-restore`), `c` has not.
"""

import http.client
import json
import os
import platform
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

from meshswarm.actions.hosts.bundles import pinned
from tests.support.dev import PATIENTLY, Dev, eventually
from tests.support.docker_engine import IMAGE
from tools.rig.engine import SUITE_VARIABLE
from tools.rig.fleet import Fleet, Running, fleet

pytestmark = pytest.mark.engines

NAMES = ("a", "b", "c")
PORT = 8080
SERVICE = "t_web"


PATIENT = {"MESHSWARM_LIVENESS_DOWN_MS": "15000"}
"""So that a node that starts slowly, on a busy machine, is not given up meanwhile."""


@pytest.fixture(scope="module")
def hosts() -> Iterator[Fleet]:
    with fleet(*NAMES, live_restore=("a", "b"), environment=PATIENT) as made:
        dev = Dev(made.folder)
        eventually(lambda: states(dev) == dict.fromkeys(NAMES, "ready"))
        yield made


@pytest.fixture
def dev(hosts: Fleet) -> Iterator[Dev]:
    dev = Dev(hosts.folder)
    yield dev
    dev.run("stack", "rm", "t")
    eventually(lambda: not hosts.running(SERVICE))


def states(dev: Dev) -> dict[str, str]:
    done = dev.try_("node", "ls", "-o", "json")
    rows = json.loads(done.stdout) if done.returncode == 0 else []
    return {row["name"]: row["state"] for row in rows}


def leader(dev: Dev) -> str:
    name: str = dev.rows("cluster", "status")["leader"]
    return name


def web(replicas: int, said: str = "one", more: str = "") -> str:
    serve = f"echo {said} > /tmp/index.html; exec httpd -f -h /tmp -p 80"
    return f"""
services:
  web:
    image: {IMAGE}
    command: ["sh", "-c", {json.dumps(serve)}]
    stop_grace_period: 500ms
    deploy:
      replicas: {replicas}
{more}
"""


def slots(running: list[Running]) -> list[int]:
    return sorted(task.slot for task in running)


def is_settled(hosts: Fleet, dev: Dev, replicas: int) -> bool:
    """Whether there is one running container a slot, and it is the one the cluster names."""
    running = hosts.running(SERVICE)
    if slots(running) != list(range(1, replicas + 1)):
        return False
    reported = {row["runtime_id"] for row in dev.tasks(SERVICE)}
    return reported == {task.id for task in running}


@pytest.mark.parametrize("host", NAMES)
def test_hosts_run_the_engine_store_and_python_that_were_asked_for(hosts: Fleet, host: str) -> None:
    with hosts.engines[host].api() as api:
        engine = api.info()
    store = dict(engine["DriverStatus"]).get("driver-type", engine["Driver"])
    python = hosts.python_of(host)
    if suite := os.environ.get(SUITE_VARIABLE):
        assert suite in engine["OperatingSystem"]
        assert int(engine["ServerVersion"].partition(".")[0]) >= 28
        assert "io.containerd.snapshotter.v1" == store
        assert python.startswith(pinned()["python", platform.machine()].folder)
        assert "buildx" in hosts.engines[host].docker("buildx", "version")
    else:
        assert ("overlay2", os.path.realpath(sys.executable)) == (store, python)


# --- deploying ------------------------------------------------------------------------------------


class Visitors:
    """Ask for a page all the time, of any host that serves it, as a load balancer would."""

    def __init__(self, addresses: list[str], tries: int = 3, pause_s: float = 0.01) -> None:
        self._tries, self._pause_s = tries, pause_s
        self.pages: list[str] = []
        self.failed: list[str] = []
        self._addresses = addresses
        self._is_over = threading.Event()

    def run(self) -> None:
        turn = 0
        while not self._is_over.is_set():
            turn += 1
            tried = [self._addresses[(turn + n) % len(self._addresses)] for n in range(self._tries)]
            troubles: list[str] = []
            for address in tried:
                try:
                    self.pages.append(self._get(address))
                    break
                except (OSError, http.client.HTTPException) as error:
                    troubles.append(f"{address}: {error!r}")
            else:
                self.failed.append("; ".join(troubles))
            self._is_over.wait(self._pause_s)

    @contextmanager
    def visiting(self) -> Iterator[Visitors]:
        visitor = threading.Thread(target=self.run, name="visitors")
        visitor.start()
        try:
            yield self
        finally:
            self._is_over.set()
            visitor.join()

    def _get(self, address: str) -> str:
        connection = http.client.HTTPConnection(address, PORT, timeout=2)
        try:
            connection.request("GET", "/")
            return connection.getresponse().read().decode().strip()
        finally:
            connection.close()


@pytest.mark.covered_by(
    "tests/control/rollouts/test_rollback.py::"
    "test_start_first_keeps_the_old_task_until_the_new_one_is_well",
    "tests/control/scheduling/test_port_clashes.py::"
    "test_replicas_start_first_on_one_node_and_free_the_port_in_the_end",
    "tests/integration/test_demo.py::test_containers_of_several_nodes_have_names_and_one_port",
)
def test_no_request_fails_while_a_service_is_updated_start_first(hosts: Fleet, dev: Dev) -> None:
    """Two replicas on three hosts: each new one starts where none is, then an old one stops."""
    rolling = f"""
      update_config: {{order: start-first, parallelism: 1, monitor: 500ms}}
    ports: [{{published: {PORT}, target: 80, mode: host}}]
    healthcheck: {{test: ["CMD", "wget", "-qO-", "http://127.0.0.1/"], interval: 1s}}
"""
    dev.deploy(web(2, "one", rolling))
    visitors = Visitors([hosts.rig.address(name) for name in NAMES])
    with visitors.visiting():
        eventually(lambda: len(visitors.pages) > 20)
        dev.deploy(web(2, "two", rolling))
        seen = len(visitors.pages)
        eventually(lambda: len(visitors.pages) > seen + 20)
    assert [] == visitors.failed, f"of {len(visitors.pages)}"
    assert {"one", "two"} == set(visitors.pages)
    assert {"two"} == set(visitors.pages[seen:])
    assert is_settled(hosts, dev, 2)


def test_one_replica_loses_no_request_in_good_and_bad_releases(hosts: Fleet, dev: Dev) -> None:
    """Twenty requests a second go to all hosts in turn, and none is repeated."""
    published = f"""
    ports: ["{PORT}:80"]
    healthcheck: {{test: ["CMD", "wget", "-qO-", "http://127.0.0.1/"], interval: 1s}}
"""
    stop_first = "      update_config: {order: stop-first}" + published
    file = hosts.folder / "bad.yml"

    def refused(text: str, *more: str) -> int:
        file.write_text(text)
        return dev.try_("deploy", str(file), "--name", "t", PATIENTLY, *more).returncode

    addresses = [hosts.rig.address(name) for name in NAMES]
    dev.deploy(web(1, "one", published))
    with Visitors(addresses, tries=1).visiting() as first:
        eventually(lambda: len(first.pages) > 30)
    with Visitors(addresses, tries=1, pause_s=0.05).visiting() as visitors:
        dev.deploy(web(1, "two", published))
        assert refused(web(1, "crash; exit 1;", published)) == 9
        missing = web(1, "three", stop_first).replace(IMAGE, "127.0.0.1:1/missing")
        assert refused(missing) == 1
        dev.deploy(web(3, "three", stop_first))
        eventually(lambda: visitors.pages[-6:] == 6 * ["three"])
    assert [] == visitors.failed, f"of {len(visitors.pages)}"
    assert {"one", "two", "three"} == set(visitors.pages)
    assert is_settled(hosts, dev, 3)


@pytest.mark.covered_by(
    "tests/control/rollouts/test_handover.py::"
    "test_without_a_health_check_the_only_old_task_has_the_traffic_during_monitor",
    "tests/rig/test_hosts.py::test_one_replica_loses_no_request_in_good_and_bad_releases",
)
def test_one_replica_without_a_health_check_has_time_to_listen(hosts: Fleet, dev: Dev) -> None:
    published = f'    ports: ["{PORT}:80"]'
    addresses = [hosts.rig.address(name) for name in NAMES]
    dev.deploy(web(1, "one", published))
    with Visitors(addresses, tries=1).visiting() as first:
        eventually(lambda: len(first.pages) > 30)
    with Visitors(addresses, tries=1, pause_s=0.05).visiting() as visitors:
        dev.deploy(web(1, "late; sleep 2; echo two", published))
        eventually(lambda: visitors.pages[-6:] == 6 * ["two"])
    assert [] == visitors.failed, f"of {len(visitors.pages)}"


# --- leaving them alone ---------------------------------------------------------------------------


def test_a_restart_of_an_engine_replaces_only_what_it_has_ended(hosts: Fleet, dev: Dev) -> None:
    dev.deploy(web(3))
    before = hosts.running(SERVICE)
    assert [*NAMES] == [task.host for task in before]
    hosts.engines["a"].kill()
    hosts.engines["a"].start()
    for name in "bc":
        hosts.engines[name].stop()
        hosts.engines[name].start()
    eventually(lambda: is_settled(hosts, dev, 3))
    dev.run("service", "scale", f"{SERVICE}=6", PATIENTLY)
    eventually(lambda: is_settled(hosts, dev, 6))
    assert ["a", "b"] == [task.host for task in hosts.running(SERVICE) if task in before]


# --- losing hosts ---------------------------------------------------------------------------------


@pytest.mark.covered_by(
    "tests/integration/test_dev.py::test_a_node_that_was_cut_off_stops_what_is_no_longer_its_own",
)
def test_a_host_that_is_cut_off_is_replaced_and_gives_way_when_it_is_back(
    hosts: Fleet, dev: Dev
) -> None:
    dev.deploy(web(3))
    victim = leader(dev)
    before = hosts.running(SERVICE)
    hosts.rig.unplug(victim)
    others = [task for task in before if task.host != victim]
    eventually(lambda: len(reached(hosts, victim)) == 3)
    assert others == [task for task in reached(hosts, victim) if task in others]
    cut_off = [task for task in hosts.running(SERVICE) if task.host == victim]
    assert [task for task in before if task.host == victim] == cut_off, (
        "without a manager it runs on"
    )
    hosts.rig.plug(victim)
    eventually(lambda: states(dev) == dict.fromkeys(NAMES, "ready"))
    eventually(lambda: is_settled(hosts, dev, 3))
    assert others == [task for task in hosts.running(SERVICE) if task in others]


@pytest.mark.covered_by(
    "tests/integration/test_dev.py::test_a_lost_leader_is_replaced_with_its_tasks_and_comes_back",
)
def test_a_crashed_host_is_replaced_and_comes_back_clean(hosts: Fleet, dev: Dev) -> None:
    dev.deploy(web(3))
    victim = leader(dev)
    before = hosts.running(SERVICE)
    hosts.crash(victim)
    eventually(lambda: slots(hosts.running(SERVICE)) == [1, 2, 3])
    assert victim not in {task.host for task in hosts.running(SERVICE)}
    hosts.boot(victim)
    eventually(lambda: states(dev) == dict.fromkeys(NAMES, "ready"))
    eventually(lambda: is_settled(hosts, dev, 3))
    assert [task for task in before if task.host != victim] == [
        task for task in hosts.running(SERVICE) if task in before
    ]
    dev.run("service", "scale", f"{SERVICE}=6", PATIENTLY)
    assert victim in {task.host for task in hosts.running(SERVICE)}


def reached(hosts: Fleet, cut_off: str) -> list[Running]:
    """What runs where the cluster reaches it."""
    return [task for task in hosts.running(SERVICE) if task.host != cut_off]


ECHO = f"""
services:
  web:
    image: {IMAGE}
    command: nc -ll -p 7 -e cat
    stop_signal: SIGKILL
    ports: ["{PORT}:7"]
    deploy: {{placement: {{constraints: [node.hostname == b]}}}}
"""


def test_a_host_that_shuts_down_leaves_no_client_waiting(hosts: Fleet, dev: Dev) -> None:
    def connected() -> socket.socket:
        return socket.create_connection((hosts.rig.address("a"), PORT), timeout=30)

    def echoes() -> bool:
        with suppress(ConnectionError), connected() as client:
            return client.send(b"x") == len(client.recv(1))
        return False

    dev.deploy(ECHO)
    eventually(echoes)
    with connected() as waiting:
        assert waiting.send(b"x") == len(waiting.recv(1))
        hosts.signal_node("a", signal.SIGPWR)
        with pytest.raises(ConnectionResetError):
            waiting.recv(1)
    assert 0 == hosts.stop_node("a")
    with pytest.raises(ConnectionRefusedError):
        connected()
    hosts.start_node("a")
    eventually(echoes)
