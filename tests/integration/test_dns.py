"""DNS follows a cluster of processes, with a real Traefik, BIND and pebble."""

import json
import signal
import sys

import pytest

from tests.support.dev import dev_cluster, eventually
from tests.support.dns_providers import HERE, TOKEN, ZONE, addresses, bind
from tests.support.http_entry import Answer, authority, free_ports, get
from tests.support.live_files import files_with
from tests.support.patience import PATIENCE_S
from tools.with_engine import traefik

pytestmark = pytest.mark.traefik

SHOP, CLIENT = f"shop.{ZONE}", "198.51.100.7"
PUBLIC = {f"n{number}": f"203.0.113.{number}" for number in (1, 2, 3)}
"""These are only the values of records. Nothing connects to them."""

ECHO = """
import http.server, os
class Echo(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        for name in ("X-Forwarded-For", "CF-Connecting-IP"):
            self.wfile.write(f"{self.headers[name]};".encode())
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Echo).serve_forever()
"""


def compose() -> str:
    web = {
        "command": [sys.executable, "-c", ECHO],
        "ports": [f"{free_ports(1)[0]}:80"],
        "labels": {
            "traefik.http.routers.web.middlewares": "known",
            "traefik.http.middlewares.known.ipallowlist.sourcerange": CLIENT,
            "traefik.http.middlewares.known.ipallowlist.ipstrategy.depth": "1",
        },
        "x-meshswarm": {
            "runtime": "process",
            "port_variables": {"PORT": 80},
            "http": {"host": [SHOP, f"*.apps.{ZONE}"], "tls": "dns"},
        },
    }
    return json.dumps({"services": {"web": web}})


def test_records_leave_a_lost_leader_and_the_provider_answers_challenges(tmp_path):
    http, https = free_ports(2)
    with (
        bind(tmp_path) as server,
        authority(tmp_path, HERE, http, server.port) as pebble,
        dev_cluster(tmp_path) as dev,
    ):
        server.add(SHOP, "A", PUBLIC["n1"])
        for name, address in PUBLIC.items():
            dev.run("node", "update", name, f"--label-add=public-address={address}")
        ports = (f"--http-port={http}", f"--https-port={https}")
        options = (f"--program={traefik()}", *ports, *pebble.options, f"--trusted-proxy={HERE}")
        dev.run("entry", "enable", *options, timeout_s=PATIENCE_S)
        (tmp_path / "token").write_text(f"{TOKEN}\n")
        dev.run("secret", "create", "token", str(tmp_path / "token"))
        dev.run("entry", "dns", *server.options, "--challenge-wait=0", "--yes")
        dev.deploy(compose(), "--detach")

        def visit(host: str = SHOP, forwarded: str = CLIENT) -> Answer:
            """Send a request with the headers of Cloudflare's proxy."""
            headers = {"X-Forwarded-For": forwarded, "CF-Connecting-IP": CLIENT}
            return get((HERE, https), host, tls=pebble.trust, headers=headers)

        eventually(lambda: [*PUBLIC.values()] == addresses(server, SHOP))
        eventually(lambda: visit(f"any.apps.{ZONE}").status == 200)
        eventually(lambda: visit().body == f"{CLIENT}, {HERE};{CLIENT};")
        eventually(lambda: visit(forwarded=f"{CLIENT}, 198.51.100.8").status == 403)
        assert {(SHOP, "A", address, 60) for address in PUBLIC.values()} == server.rows()

        dev.dev("kill", lost := dev.leader())
        left = [address for name, address in PUBLIC.items() if name != lost]
        eventually(lambda: left == addresses(server, SHOP))

        server.process.send_signal(signal.SIGKILL)
        server.process.wait()
        dev.run("node", "update", dev.leader(), "--label-add=public-address=203.0.113.9")

        def codes() -> list[str]:
            status = json.loads(dev.try_("status", "-o", "json").stdout)
            return [problem["code"] for problem in status["problems"]]

        eventually(lambda: "dns_failing" in codes())
        eventually(lambda: visit().status == 200)
        dev.run("entry", "dns", "--off")
        assert "dns_failing" not in codes()
        assert [] == files_with(TOKEN.encode(), dev.directory)
