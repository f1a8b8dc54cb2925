"""Services follow their requests behind a real Traefik, also to zero replicas and back. Their
requests wait in the same way while they are replaced."""

import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.dev import Dev, dev_cluster, eventually, until_serving
from tests.support.http_entry import Address, Answer, connected, free_ports, load
from tests.support.patience import PATIENCE_S
from tools.with_engine import traefik

pytestmark = pytest.mark.traefik

SERVER = """
import http.server, os, time
time.sleep(0.5)  # it runs for a while before it listens
class Size(http.server.BaseHTTPRequestHandler):
    wbufsize = -1  # on a busy host, Go's proxy may cut an answer in parts (golang/go#40747)
    def do_POST(self):
        size = len(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.send_header("Content-Length", len(str(size)))
        self.end_headers()
        self.wfile.write(str(size).encode())
http.server.ThreadingHTTPServer.request_queue_size = 100
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Size).serve_forever()
"""


def post(address: Address, size: int, name: str = "web") -> Answer:
    try:
        with closing(connected(address, f"{name}.test", None)) as connection:
            connection.request("POST", "/", bytes(size))
            with connection.getresponse() as response:
                return Answer(response.status, response.read().decode())
    except OSError as error:
        return Answer(0, repr(error))


def server(name: str, autoscale: dict[str, Any]) -> dict[str, Any]:
    own = {
        "runtime": "process",
        "port_variables": {"PORT": 80},
        "http": {"host": f"{name}.test"},
        "autoscale": autoscale,
    }
    ports = [f"{free_ports(1)[0]}:80"]
    return {"command": [sys.executable, "-c", SERVER], "ports": ports, "x-meshswarm": own}


def compose() -> str:
    autoscale = {"min": 0, "max": 3, "idle_after": "1s", "target": {"requests_per_s": 500}}
    return json.dumps({"services": {"web": server("web", autoscale)}})


@pytest.fixture(scope="module")
def entry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Dev, int]]:
    """A cluster with an entry, and the entry's port for HTTP."""
    http, https = free_ports(2)
    with dev_cluster(tmp_path_factory.mktemp("entry")) as dev:
        options = (f"--program={traefik()}", f"--http-port={http}", f"--https-port={https}")
        dev.run("entry", "enable", *options, timeout_s=PATIENCE_S)
        yield dev, http


def replicas(dev: Dev) -> int:
    return next(row["desired"] for row in dev.rows("service", "ls") if row["name"] == "t_web")


def test_no_request_is_lost_on_the_way_to_zero_and_back(entry: tuple[Dev, int]) -> None:
    dev, http = entry
    sizes = [0, *range(1, 600_000, 20_000)]

    def lost() -> list[Answer]:
        """Send all requests at once, and return the wrong answers."""
        with ThreadPoolExecutor(len(sizes)) as pool:
            answers = pool.map(lambda size: post(("127.0.0.1", http), size), sizes)
            pairs = zip(answers, sizes, strict=True)
            return [answer for answer, n in pairs if answer != Answer(200, str(n))]

    text = compose()
    dev.deploy(text)
    eventually(lambda: replicas(dev) == 0)
    dev.deploy(text)
    assert "it is idle, and autoscaling starts it" in dev.run("why", "t_web")
    assert [] == lost()
    # A step by hand puts the moment of stopping amid requests.
    with load(*[lambda: post(("127.0.0.1", http), 50_000)] * 4) as answers:
        eventually(lambda: len(answers) > 4)
        dev.run("service", "scale", "t_web=0", "--detach")
        eventually(lambda: replicas(dev) == 1 and len(dev.tasks("t_web")) == 1)
        count = len(answers)
        eventually(lambda: len(answers) > count + 20)
    assert {(200, "50000")} == {(answer.status, answer.body) for answer in answers}


def test_no_request_fails_or_is_repeated_while_an_app_or_its_database_is_replaced(
    entry: tuple[Dev, int], tmp_path: Path
) -> None:
    dev, http = entry
    seen = tmp_path / "seen"
    services = {name: server(name, {}) for name in ("app", "db")}
    for service in services.values():
        probe = {"tcp": {"port": 80}, "interval": "200ms", "failure_threshold": 500}
        service["x-meshswarm"] |= {"probes": {"startup": probe}}
        del service["x-meshswarm"]["autoscale"]
        service["deploy"] = {"update_config": {"order": "stop-first", "monitor": "0s"}}
    del services["db"]["x-meshswarm"]["http"]
    db_port = services["db"]["ports"][0].partition(":")[0]
    work = f"""
        open("{seen}", "a").write(".")
        time.sleep(0.7)
        __import__("urllib.request").request.urlopen("http://127.0.0.1:{db_port}", b"x").read()
        size ="""
    services["app"]["command"][2] = SERVER.replace("\n        size =", work)
    services["app"]["depends_on"] = ["db"]
    dev.deploy(json.dumps({"services": services}), name="one")
    request = partial(post, ("127.0.0.1", http), 9, "app")
    eventually(lambda: request().status == 200)
    seen.write_text("")
    with load(*[request] * 3) as answers:
        for name in ("one_app", "one_db"):
            dev.run("service", "restart", name, timeout_s=PATIENCE_S)
    assert {(200, "9")} == {(answer.status, answer.body) for answer in answers}
    assert len(answers) == len(seen.read_text())


def test_latency_and_connections_add_replicas_and_remove_them(entry: tuple[Dev, int]) -> None:
    dev, http = entry
    targets = {"latency": {"latency_p95": "1ms"}, "connections": {"connections": 0.00001}}
    services = {
        name: server(name, {"max": 2, "scale_down_after": "1s", "target": target})
        for name, target in targets.items()
    }
    dev.deploy(json.dumps({"services": services}), name="by")
    with load(*(partial(post, ("127.0.0.1", http), 10, name) for name in targets)):
        until_serving(dev, by_latency=[2], by_connections=[2])
        dev.run("service", "autoscale", "by_latency", "--latency-p95", "1m")
        dev.run("service", "autoscale", "by_connections", "--connections", "100")
        until_serving(dev, by_latency=[1], by_connections=[1])
