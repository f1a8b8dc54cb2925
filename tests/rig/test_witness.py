"""Two servers and a witness that is 80 ms away survive the loss of any one of the three.

The tests build on each other. `pytest -rP` shows the outages.
"""

import logging
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

from tests.rig.test_unhealthy_hosts import outage_s
from tests.support.dev import eventually
from tests.support.released import ROOT
from tests.support.servers import (
    all_ready,
    has_whole_copy,
    listed,
    reporting,
    running_release,
    state_of,
)
from tools.rig import postgres
from tools.rig.database import more_writes
from tools.rig.postgres import Writer
from tools.rig.servers import disks
from tools.rig.servers.site import raised

pytestmark = [pytest.mark.servers, pytest.mark.engines]

log = logging.getLogger(__name__)

ROUND_TRIP_S, PORT = 0.08, 5432

STACK = """
services:
  db:
    image: postgres:17
    environment: {POSTGRES_HOST_AUTH_METHOD: trust}
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql/data"]
    x-meshswarm: {backup: {exclude: [data]}}
  everywhere:
    image: busybox:1
    command: sleep 1d
    stop_grace_period: 100ms
    deploy: {mode: global}
volumes:
  data:
"""


@pytest.fixture(scope="module")
def servers():
    assert postgres.install() is None
    with raised(a=disks.with_docker(12), b=disks.with_docker(13), c=disks.fresh(13)) as site:
        site.rig.distance("c", ROUND_TRIP_S)
        yield site


@pytest.fixture
def site(servers):
    with reporting(servers):
        yield servers


def psql(server, statement):
    return subprocess.check_output(postgres.client("psql", server.address, "-XAtc", statement))


def leader(site):
    return next((row["name"] for row in listed(site, "node", "ls") if row["leader"]), None)


def primary(site):
    """Wait until all is well, and return the name of the database's server."""
    eventually(lambda: all_ready(site) and has_whole_copy(site))
    return next(row["node"] for row in site.rows("volume", "ls") if row["standbys"])


def programs_for_tasks(server):
    names = ("docker", "restic", "git", "keepalived", "mkfs.xfs")
    return [name for name in names if server.try_(f"command -v {name}").returncode == 0]


def other(name):
    return {"a": "b", "b": "a"}[name]


@contextmanager
def checked_writer(site, name):
    """Yield a client that writes through this server, and check its rows afterwards."""
    with Writer([site[name].address], answer_s=8, pause_s=0.1, port=PORT).writing() as writer:
        more_writes(writer, 3)
        yield writer
        more_writes(writer, 3)
    rows = set(map(int, psql(site[name], "table writes").split()))
    assert [] == [write for write in writer.confirmed if write.number not in rows]


def test_create_makes_a_witness_without_docker(site):
    began_s = time.monotonic()
    socket.create_connection((site["c"].address, 22), timeout=10).close()
    assert time.monotonic() - began_s >= ROUND_TRIP_S

    alone = site.try_("cluster", "create", "root@a", "root@b", "--dry-run")
    assert "two hosts do not survive the loss of root@a" in alone.stderr

    site.meshswarm("cluster", "create", "root@a", "root@b", "--witness=root@c", "--docker", "-y")
    rows = {x["name"]: (x["witness"], x["votes"], x["runtimes"]) for x in site.rows("node", "ls")}
    server = (False, True, ["docker"])
    assert rows == {"a": server, "b": server, "c": (True, True, [])}
    assert programs_for_tasks(site["c"]) == []


def test_the_reports_know_the_witness(site):
    (site.home / "compose.yml").write_text(STACK)
    deployed = site.try_("deploy", "-p", "shop")
    log.warning("%s%s", deployed.stdout, deployed.stderr)
    assert deployed.returncode == 0
    eventually(partial(postgres.query, site["a"].address, "select 1", PORT))
    psql(site["a"], postgres.WRITES)
    on = primary(site)
    assert {row["node"] for row in site.rows("ps", "shop_everywhere")} == {"a", "b"}
    assert "ms" not in site["c"].run("ls /sys/class/net")

    status, doctor = site.try_("status").stdout, site.try_("doctor", "-o", "json").stdout
    log.warning("%s", "\n".join([site.meshswarm("node", "ls"), status]))
    assert "error" not in site["c"].try_("meshswarm doctor").stdout
    assert f"{other(on)} has taken shop_data over" in site.meshswarm("simulate", "--kill", on)
    assert "all is well" in status
    assert "shop survives the loss of any one server" in status
    assert "2 nodes can take tasks; c is a witness" in doctor
    memory = "grep Pss: /proc/$(systemctl show -P MainPID meshswarm)/smaps_rollup | head -1"
    log.warning("the witness takes %s", site["c"].run(memory))


@pytest.mark.parametrize("winner", ["any", "witness"])
def test_the_database_outlives_its_server_while_that_leads(site, winner):
    lost = primary(site)
    left = other(lost)
    site.meshswarm("cluster", "elect", lost)
    with checked_writer(site, left) as writer:
        if winner == "witness":  # the other server misses an entry, and so cannot win
            site.rig.run(left, *dropping("-A", site[lost]))
            site[lost].run("meshswarm node update c --label-add only=here")
        site[lost].cut_power()
        more_writes(writer, 10)
        assert leader(site) == left
    log.warning("power cut of %s, %s wins: outage of %.1f s", lost, winner, outage_s(writer))
    if winner == "witness":
        assert state_of(site).node_named("c").labels == {"only": "here"}
        assert "this witness handed leadership over" in site["c"].run("journalctl -u meshswarm")
        site.rig.run(left, *dropping("-D", site[lost]))
    site.boot(lost)


def dropping(verb, source):
    """Return the command that drops the mesh's packets from a server, but not the overlay's."""
    match = ("-s", source.address, "-p", "tcp", "-m", "multiport", "--ports", "4747")
    return ("iptables", "-w", "-t", "raw", verb, "PREROUTING", *match, "-j", "DROP")


def test_the_loss_of_the_witness_stops_nothing(site):
    on = primary(site)
    before = {row["id"] for row in site.rows("ps") if row["state"] == "running"}
    with checked_writer(site, other(on)):
        site["c"].cut_power()
        eventually(lambda: "witness c is down" in site.try_("status").stdout)
    assert "no majority" in site.try_("status").stdout
    site.boot("c")
    assert primary(site) == on
    assert before == {row["id"] for row in site.rows("ps") if row["state"] == "running"}


def test_the_witness_tells_which_server_has_the_lossy_link(site):
    unhealthy = primary(site)
    with checked_writer(site, other(unhealthy)):
        site.rig.lose(unhealthy, 0.3)
        try:
            eventually(lambda: state_of(site).node_named(unhealthy).is_unhealthy)
            assert not state_of(site).node_named(other(unhealthy)).conditions
        finally:
            site.rig.lose(unhealthy, 0)


def test_a_rolling_reboot_takes_all_three_in_turn(site):
    primary(site)
    waiting = set(site.servers)
    with ThreadPoolExecutor() as threads:
        command = threads.submit(site.meshswarm, "cluster", "reboot", "--yes")
        while waiting:
            eventually(lambda: command.done() or any(site[x].wants_reboot for x in waiting))
            assert not command.done(), command.result()
            (off,) = (name for name, server in site.servers.items() if not server.is_on)
            site.boot(off)
            waiting.remove(off)
        command.result()


def test_a_witness_is_added_to_a_manager_and_a_worker(site):
    primary(site)
    site["c"].run("meshswarm node leave && meshswarm uninstall --yes")
    site.meshswarm("node", "demote", "b")
    assert "promote b to a manager" in site.meshswarm("node", "add", "--witness", "root@c", "-y")
    rows = {row["name"]: (row["witness"], row["votes"]) for row in site.rows("node", "ls")}
    assert rows == {"a": (False, True), "b": (False, True), "c": (True, True)}


def test_an_upgrade_installs_no_programs_for_tasks_on_the_witness(site, tmp_path):
    for name in ("meshswarm", "config"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    with (tmp_path / "meshswarm" / "ids.py").open("a") as file:
        file.write("# another build\n")
    before = running_release(site, "c")
    with checked_writer(site, other(primary(site))):
        site.meshswarm("cluster", "upgrade", "--yes", tree=tmp_path)
    assert running_release(site, "c") != before
    assert programs_for_tasks(site["c"]) == []
