"""The demo answers on one port through an update and the loss of a host, and follows its load."""

import contextlib
import http.client
import re
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshswarm.agent.network.netserver.directory import Directory
from tests.support.dev import Dev, dev_cluster, eventually, until_serving
from tests.support.docker_engine import IMAGE
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port

DEMO = Path(__file__).parents[2] / "config" / "demo" / "compose.yml"
PAGE = re.compile(r"web replica \d on n\d\n")


def get(port: int) -> str:
    """Return the page, or the error."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        with contextlib.closing(connection):
            connection.request("GET", "/")
            with connection.getresponse() as response:
                return response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return repr(error)


@contextlib.contextmanager
def requests(port: int) -> Iterator[list[str]]:
    """Open about 50 connections a second, one at a time, and yield the list of their results."""
    pages: list[str] = []
    is_over = threading.Event()

    def call() -> None:
        while not is_over.wait(0.02):
            pages.append(get(port))

    thread = threading.Thread(target=call)
    thread.start()
    try:
        yield pages
    finally:
        is_over.set()
        thread.join()


def failures(pages: list[str]) -> list[str]:
    assert pages
    return [page for page in pages if not PAGE.fullmatch(page)]


def nodes_with_netserver(dev: Dev) -> set[str]:
    nodes = dev.directory.glob("n[0-9]")
    return {node.name for node in nodes if Directory(node / "state" / "agent").running_release()}


@pytest.mark.slow
def test_the_demo_answers_through_an_update_and_the_loss_of_a_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_port()
    monkeypatch.setenv("DEMO_PORT", str(port))
    monkeypatch.setenv("DEMO_SOLVER_PORT", str(free_port()))
    with dev_cluster(tmp_path, "--deploy", str(DEMO)) as dev:
        with requests(port) as pages:
            eventually(lambda: len(set(filter(PAGE.fullmatch, list(pages)))) >= 3)
        eventually(lambda: "hello to web replica" in dev.run("logs", "demo_greeter"))

        assert "job run demo_load" in dev.greeting
        dev.run("job", "run", "demo_load", "--detach")
        until_serving(dev, demo_solver=range(2, 9))
        dev.run("job", "cancel", "demo_load")

        before = {task["id"] for task in dev.tasks("demo_web")}
        with requests(port) as pages:
            dev.run("service", "restart", "demo_web", timeout_s=PATIENCE_S)
        assert before.isdisjoint(task["id"] for task in dev.tasks("demo_web"))
        assert [] == failures(pages)

        with requests(port) as pages:
            dev.dev("kill", "leader", timeout_s=PATIENCE_S)
        assert len(failures(pages)) <= 2, "only a request inside the netserver or the task is lost"
        assert 2 == len(nodes_with_netserver(dev))
    assert set() == nodes_with_netserver(dev)


CONTAINERS = """
services:
  web:
    image: {image}
    command: sh -c 'echo "$$PAGE" > /tmp/index.html && exec httpd -f -h /tmp'
    environment:
      PAGE: "web replica {{{{.Task.Slot}}}} on {{{{.Node.Hostname}}}}"
    ports: ["{port}:80"]
    stop_signal: SIGKILL
    x-meshswarm:
      probes:
        startup: {{http: {{port: 80}}, interval: 200ms, failure_threshold: 600}}
    deploy:
      replicas: 2
      placement: {{max_replicas_per_node: 1}}
      update_config: {{monitor: 0s}}
"""


@pytest.mark.slow
@pytest.mark.docker
def test_containers_of_several_nodes_have_names_and_one_port(tmp_path: Path) -> None:
    port = free_port()
    with dev_cluster(tmp_path) as dev:
        dev.deploy(CONTAINERS.format(image=IMAGE, port=port), name="one")
        page = dev.run("exec", "one_web.1", "--", "wget", "-qO-", "http://web.2")
        assert page.startswith("web replica 2 on ")
        with requests(port) as pages:
            eventually(lambda: len(set(filter(PAGE.fullmatch, list(pages)))) >= 2)
        with requests(port) as pages:
            dev.run("service", "restart", "one_web", timeout_s=PATIENCE_S)
        assert [] == failures(pages)
