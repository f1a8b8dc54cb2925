"""A service goes to zero replicas and back behind a real Traefik, and no request is lost."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.dev import Dev, dev_cluster, eventually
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


def post(address: Address, size: int) -> Answer:
    try:
        with closing(connected(address, "web.test", None)) as connection:
            connection.request("POST", "/", bytes(size))
            with connection.getresponse() as response:
                return Answer(response.status, response.read().decode())
    except OSError as error:
        return Answer(0, repr(error))


def compose() -> str:
    own = {
        "runtime": "process",
        "port_variables": {"PORT": 80},
        "http": {"host": "web.test"},
        "autoscale": {"min": 0, "max": 3, "idle_after": "1s", "target": {"requests_per_s": 500}},
    }
    ports = [f"{free_ports(1)[0]}:80"]
    web = {"command": [sys.executable, "-c", SERVER], "ports": ports, "x-meshswarm": own}
    return json.dumps({"services": {"web": web}})


def replicas(dev: Dev) -> int:
    return next(row["desired"] for row in dev.rows("service", "ls") if row["name"] == "t_web")


def test_no_request_is_lost_on_the_way_to_zero_and_back(tmp_path: Path) -> None:
    http, https = free_ports(2)
    sizes = [0, *range(1, 600_000, 20_000)]

    def lost() -> list[Answer]:
        """Send all requests at once, and return the wrong answers."""
        with ThreadPoolExecutor(len(sizes)) as pool:
            answers = pool.map(lambda size: post(("127.0.0.1", http), size), sizes)
            pairs = zip(answers, sizes, strict=True)
            return [one for one, n in pairs if one != Answer(200, str(n))]

    with dev_cluster(tmp_path) as dev:
        options = (f"--program={traefik()}", f"--http-port={http}", f"--https-port={https}")
        dev.run("entry", "enable", *options, timeout_s=PATIENCE_S)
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
        assert {(200, "50000")} == {(one.status, one.body) for one in answers}
