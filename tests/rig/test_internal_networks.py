"""Containers that are only in `internal` networks find each other from their first moment."""

import subprocess

import pytest

from tests.rig.test_networks import LOOK_UP
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.shop_hosts import PATIENT, Shop, view
from tools.rig.fleet import fleet

pytestmark = pytest.mark.engines

CALL = "nc db 80 -e true"


def on(host, line="httpd -f", **more):
    placement = {"constraints": [f"node.hostname == {host}"]}
    deploy = {"placement": placement, "restart_policy": {"condition": "none"}}
    common = {"image": IMAGE, "stop_signal": "SIGKILL", "deploy": deploy}
    return {**common, "command": ["sh", "-c", line], **more}


@pytest.fixture(scope="module")
def shop():
    with fleet("a", "b", environment=PATIENT) as hosts:
        eventually(lambda: 2 == sum(one.is_wired for one in view(hosts).nodes.values()))
        local = {"internal": True, "ipam": {"config": [{"subnet": "172.30.0.0/24"}]}}
        networks = {"default": {"internal": True}, "local": local}
        services = {"db": on("b"), "cache": on("a", networks=["local"])}
        made = Shop(hosts)
        made.deploy(services, networks=networks)
        services["app"] = on(
            "a",
            f"{CALL} && httpd -f -p 8000",
            networks=["default", "local"],
            pre_start=[{"command": CALL.split()}],
            user="70",
            read_only=True,
        )
        services["side"] = on("a", network_mode="service:app")
        made.deploy(services, networks=networks)
        yield made


def test_a_task_its_sidecar_and_a_one_off_reach_another_host(shop):
    line = ("sh", "-c", f"{CALL} && echo reached")
    assert ["reached"] * 2 == [shop.execute(one, *line) for one in ("app", "side")]
    assert "reached" in shop.run("run", "shop_db", "--", *line)


def test_musl_also_finds_the_names_that_only_the_engine_has(shop, tmp_path):
    program = str(tmp_path / "look-up")
    compiler = ["musl-gcc", "-static", "-x", "c", "-o", program, "-"]
    subprocess.run(compiler, input=LOOK_UP, text=True, check=True)
    (side,) = shop.hosts.running("shop_side")
    shop.hosts.engines["a"].docker("cp", program, f"{side.id}:/look-up")
    found = shop.execute("side", "sh", "-ec", "for _ in $(seq 100); do /look-up cache; done")
    assert [shop.execute("cache", "hostname", "-i")] * 100 == found.split()
