"""Errors, logs, new images, certificates, neighbours and reboots, on three servers.

The tests of this file build on each other.
"""

import json
import re
import secrets
import ssl
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address, ip_network
from unittest import mock

import pytest

from meshswarm.features.vitals.leader import read_points
from meshswarm.pacing.wall_clock import now_ms
from tests.integration.test_http_entry import DNS_COMMAND
from tests.support.dev import eventually
from tests.support.http_entry import authority, get, load, site_certificate
from tests.support.servers import all_ready, database_node, has_whole_copy, reporting, state_of
from tools.rig import postgres
from tools.rig.postgres import Writer
from tools.rig.servers import kept, mirror
from tools.rig.servers.site import LAPTOP, MIRROR_PORT

pytestmark = [pytest.mark.servers, pytest.mark.engines, pytest.mark.traefik]

SERVER = """
[ -z "$$CRASH" ] || exit 3
mkdir -p /www/cgi-bin; cd /www
echo '#!/bin/sh
[ ! -e /broken ] || STATUS=500
printf "HTTP/1.1 $${STATUS:-200} X\\r\\nConnection: close\\r\\n\\r\\n$$VERSION"' > cgi-bin/index.cgi
chmod +x cgi-bin/index.cgi
[ -z "$$TARGET" ] || nc -w 2 $$TARGET 80 -e echo || echo unreached
echo "started $$VERSION"
exec httpd -f
"""


def web(host, replicas=1, image="busybox:1", tls="none", **variables):
    return {
        "image": image,
        "init": True,
        "command": ["sh", "-c", SERVER],
        "environment": variables,
        "deploy": {"replicas": replicas},
        "x-meshswarm": {
            "http": {"host": host, "tls": tls},
            "probes": {"readiness": {"tcp": {"port": 80}, "interval": "1s", "timeout": "10s"}},
        },
    }


def deploy(site, stack, services, *options, code=0, **more):
    (site.home / f"{stack}.yml").write_text(
        json.dumps({"name": stack, "services": services, **more})
    )
    done = site.try_("deploy", "-f", f"{stack}.yml", *options)
    assert code == done.returncode, done.stderr
    return done.stderr


def visit(site, host="shop.test"):
    return get((site["a"].address, 80), host)


def visiting(site):
    return load(partial(visit, site))


def versions(site):
    return {visit(site).body for _ in range(9)}


def why(site, name="shop_web"):
    return site.meshswarm("why", name)


def is_busy(site):
    """Return whether the leader has seen the traffic. Another manager can show it 10 s earlier."""
    return any(observation.is_busy for observation in state_of(site).observations.values())


def alerts(site):
    return {(row["kind"], row["subject"]) for row in site.rows("alert", "status")}


def curve(server, subject):
    return read_points(server.path("/var/lib/meshswarm/agent/curves"), subject, now_ms())


def has_curves(server):
    points = curve(server, "service/shop_web")
    names = ("cores", "memory_bytes", "requests", "errors")
    are_drawn = all(any(getattr(point, name) for point in points) for name in names)
    return are_drawn and bool(curve(server, "node/a"))


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with (
        kept.cluster() as site,
        authority(tmp_path_factory.mktemp("pebble"), site.rig.address(LAPTOP), 80) as pebble,
    ):
        script = DNS_COMMAND.format(python="/usr/bin/python3", names=pebble.names)
        for server in site.servers.values():
            server.run('printf %s "$1" > /var/lib/acme-dns; chmod +x /var/lib/acme-dns', script)
        eventually(partial(all_ready, site))
        site.meshswarm("entry", "enable", *pebble.options, "--dns-command=/var/lib/acme-dns")
        deploy(site, "shop", {"web": web("shop.test", 2, VERSION="1")})
        yield site, pebble


@pytest.fixture
def site(world):
    with reporting(world[0]):
        yield world[0]


def test_a_release_that_fails_requests_is_stopped_and_a_good_one_is_not(site):
    with visiting(site):
        eventually(lambda: (site.rows("why", "shop_web")["requests_per_s"] or 0) > 8)
        eventually(partial(is_busy, site))
        for _ in range(2):
            bad = {"web": web("shop.test", 2, VERSION="2", STATUS="500")}
            said = deploy(site, "shop", bad, "--no-rollback-on-failure", code=1)
            assert "the new version failed" in said
            eventually(lambda: versions(site) == {"1"})
        assert why(site).startswith("the rollout of shop_web failed and is paused")
    with visiting(site) as answers:
        deploy(site, "shop", {"web": web("shop.test", 2, VERSION="3")})
    assert ({200}, {"3"}) == ({answer.status for answer in answers}, versions(site))


def test_a_service_that_fails_most_requests_is_an_alert(site):
    with visiting(site):
        for slot in (1, 2):
            site.meshswarm("exec", f"shop_web.{slot}", "--", "touch", "/broken")
        eventually(lambda: ("requests_failing", "shop_web") in alerts(site))
        assert why(site).startswith("shop_web fails many requests")
        assert "shop_web fails many requests" in site.try_("status").stdout
        assert "shop_web fails many requests" in site.try_("doctor").stdout
        (row,) = site.rows("top", "shop_web")["services"]
        assert min(row["error_percent"], row["requests_per_s"], row["latency_p95_ms"]) > 0
        for server in site.servers.values():  # the first point comes two minutes after the start
            eventually(partial(curve, server, "service/shop_web"))
            eventually(partial(has_curves, server))
        deploy(site, "shop", {"web": web("shop.test", 2, VERSION="4")})
        eventually(lambda: not alerts(site))


def test_a_stack_reaches_no_other_through_the_entrys_network(site):
    addresses = site.meshswarm(
        "exec", "shop_web.1", "--", "nslookup", "-type=a", "shop_web.meshswarm-entry"
    )
    network = addresses.split()[-1].rsplit(".", 2)[0]
    own = re.findall(
        rf"inet ({network}\S+)/", site.meshswarm("exec", "shop_web.1", "--", "ip", "a")
    )
    (target,) = (
        address
        for address in own
        if ip_address(addresses.split()[-1]) in ip_network(f"{address}/20", strict=False)
    )
    deploy(site, "blog", {"web": web("blog.test", 3, VERSION="b", TARGET=target)})
    assert 3 == site.meshswarm("logs", "blog").count("unreached")
    assert "b" == visit(site, "blog.test").body
    assert "4" == site.meshswarm("exec", "shop_web.2", "--", "wget", "-qO-", target)
    assert "bad address" in site.try_("exec", "blog_web.1", "--", "wget", "shop_web").stderr


def whole_log(site, *words):
    """Return the first output of `logs` that does not warn of a copy under way."""
    runs = []

    def is_whole():
        runs.append(site.try_("logs", *words))
        return "still copying" not in runs[-1].stderr

    eventually(is_whole)
    assert 0 == runs[-1].returncode, runs[-1].stderr
    return runs[-1].stdout


def test_logs_outlive_their_tasks_and_only_their_own_key_reads_them(site):
    site.meshswarm("scale", "blog_web=1")
    assert 3 == whole_log(site, "blog_web", "--grep", "started").count("started b")
    site.meshswarm("stack", "rm", "blog")
    assert 3 == whole_log(site, "blog_web").count("started b")
    for stack, other in (("blog", "shop"), ("shop", "blog")):
        line = site.rows("client", "add", stack, "--stack", stack)["context"]
        with mock.patch.dict(site.variables, HOME=str(site.home / f"{stack}-user")):
            site.meshswarm("context", "add", line)
            assert "started" in site.meshswarm("logs", f"{stack}_web")
            assert "no service" in site.try_("logs", f"{other}_web").stderr
            assert other not in site.meshswarm("events", "--since", "1h")


def test_sites_get_https_before_their_names_lead_here(site, world):
    services = {
        "own": web("own.test", tls={"certificate": "chain", "key": "key"}),
        "inner": web("inner.test", tls="dns"),
    }

    def put(days, code=0):
        pair = dict(zip(("chain", "key"), site_certificate("own.test", days=days), strict=True))
        for name, content in pair.items():
            (site.home / name).write_bytes(content)
        said = deploy(site, "sites", services, code=code, secrets={x: {"file": x} for x in pair})
        return said, ssl.create_default_context(cadata=pair["chain"].decode())

    def is_served(host, trust):
        return all(
            200 == get((x.address, 443), host, tls=trust).status for x in site.servers.values()
        )

    assert "has expired" in put((-9, -1), code=3)[0]
    eventually(partial(is_served, "own.test", put((-80, 5))[1]))
    assert {("certificate", "own.test")} == alerts(site)
    said, trust = put((-1, 90))
    assert "sites_own gets a new certificate" in said
    eventually(partial(is_served, "own.test", trust))
    assert "sites_own" in site.try_("secret", "rm", "sites_key").stderr
    (site.home / "chain").write_text((site.home / "chain").read_text() + "\n")
    assert "certificate" in site.meshswarm("plan", "-f", "sites.yml")
    eventually(partial(is_served, "inner.test", world[1].trust))
    assert (set(), 1) == (alerts(site), world[1].issued)
    site.meshswarm("stack", "rm", "sites")


def test_the_rig_refuses_each_dns_question_so_that_no_engine_waits_for_one(site):
    ask = f"exec 3<>/dev/udp/{site.rig.address(LAPTOP)}/53; echo >&3; read -t 9 <&3"
    said = site["a"].try_('for _ in $(seq 12); do bash -c "$1" || true; done', ask).stderr
    assert 12 == said.count("Connection refused")


def test_new_images_are_told_released_and_taken_back(site):
    push = partial(mirror.push_busybox, f"http://{site.rig.address(LAPTOP)}:{MIRROR_PORT}")
    tags = {stack: f"{stack}:{secrets.token_hex(4)}" for stack in ("good", "bad")}
    stacks = {name: {"web": web(f"{name}.test", image=tag)} for name, tag in tags.items()}

    def outcomes(stack):
        return sorted(row["outcome"] for row in site.rows("stack", "history", stack))

    for stack, tag in tags.items():
        push(tag, VERSION="old")
        stacks[stack]["web"]["x-meshswarm"]["image"] = {"update": "off"}
        deploy(site, stack, stacks[stack])
        eventually(lambda: outcomes(stack) == ["succeeded"])  # noqa: B023 - it is used now
        push(tag, VERSION="new", CRASH="yes" if stack == "bad" else "")
        stacks[stack]["web"]["x-meshswarm"]["image"] = {"update": "auto", "window": "* * * * *"}
        deploy(site, stack, stacks[stack], "--resolve-image", "never")

    # The leader's child has a low priority, so on a busy machine each step needs its own patience.
    eventually(lambda: bool(alerts(site)) or len(outcomes("good")) > 2)
    eventually(lambda: ("new_image", "bad_web") in alerts(site) or len(outcomes("bad")) > 2)
    eventually(lambda: len(outcomes("bad")) > 2)
    eventually(lambda: len(outcomes("good")) > 2)
    eventually(lambda: outcomes("good") == ["succeeded"] * 3)
    eventually(lambda: outcomes("bad") == ["rolled_back", *["succeeded"] * 3])
    assert ["new", "old"] == [visit(site, f"{stack}.test").body for stack in tags]
    assert ["bad_web"] == [name for kind, name in alerts(site) if kind == "new_image"]
    assert "does not try it again" in why(site, "bad_web")
    site.meshswarm("stack", "rm", *tags)


def test_hosts_reboot_in_turn_and_no_request_or_write_is_lost(site):
    database = {
        "image": "postgres:17",
        "environment": {"POSTGRES_HOST_AUTH_METHOD": "trust"},
        "ports": ["5432:5432"],
        "volumes": ["data:/var/lib/postgresql/data"],
        "x-meshswarm": {"volumes": {"standby": "postgres"}},
    }
    deploy(site, "data", {"db": database}, volumes={"data": {}})
    eventually(partial(has_whole_copy, site))
    primary = database_node(site, "data_db")
    staying, second = (server for server in site.servers.values() if server.name != primary)
    eventually(lambda: postgres.query(staying.address, postgres.WRITES) is not None)
    assert 3 == site.meshswarm("cluster", "reboot", "--if-needed").count("nothing to do")
    going = [site[primary], second]
    for server in going:
        server.run("touch /run/reboot-required")
    with (
        load(partial(get, (staying.address, 80), "shop.test")) as answers,
        Writer([staying.address], answer_s=30).writing() as writer,
        ThreadPoolExecutor() as threads,
    ):
        command = threads.submit(site.meshswarm, "cluster", "reboot", "--if-needed", "--yes")
        while going:
            eventually(lambda: command.done() or any(host.wants_reboot for host in going))
            assert not command.done(), command.result()
            (off,) = (server for server in site.servers.values() if not server.is_on)
            site.boot(going.pop(going.index(off)).name)
        command.result()
    assert [] == [answer for answer in answers if answer.status != 200]
    rows = {*map(int, postgres.query(staying.address, "table writes").split())}
    assert {write.number for write in writer.confirmed} <= rows
    assert len({write.server for write in writer.confirmed}) > 1


def test_each_manager_has_the_curves_also_after_its_reboot(site):
    assert [] == [name for name, server in site.servers.items() if not has_curves(server)]
