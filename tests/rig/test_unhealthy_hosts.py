"""PostgreSQL with a standby leaves an unhealthy server, and its clients find out.

Each row makes the database's server unhealthy. `pytest -rP` shows the outage, the lost writes and
the longest hang. All rows are marked `long`, but for one of each way in which a group leaves.
"""

import logging
import shutil
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from itertools import pairwise

import pytest
from attrs import frozen

from meshswarm.network.devices import VXLAN_PORT
from tests.support import outage_clients
from tests.support.dev import eventually
from tests.support.servers import all_ready, has_whole_copy, listed, reporting
from tools.rig import postgres
from tools.rig.database import more_writes
from tools.rig.postgres import Writer
from tools.rig.servers import kept
from tools.rig.servers.mirror import BUSYBOX, POSTGRES, PYTHON

pytestmark = [pytest.mark.servers, pytest.mark.engines]

log = logging.getLogger(__name__)

STACK = f"""
services:
  db:
    image: {POSTGRES}
    environment: {{POSTGRES_HOST_AUTH_METHOD: trust}}
    ports: ["{postgres.PORT}:{postgres.PORT}"]
    volumes: ["data:{postgres.DATA}"]
    configs: [{{source: table, target: /docker-entrypoint-initdb.d/table.sql}}]
    x-meshswarm:
      volumes: {{standby: true}}
  clients:
    image: {PYTHON}
    command: [python, /clients.py, db]
    configs: [{{source: clients, target: /clients.py}}]
    stop_signal: SIGKILL
    deploy: {{mode: global}}
  web:
    image: {BUSYBOX}
    command: [httpd, -f]
    stop_signal: SIGKILL
    deploy: {{replicas: 3}}
configs:
  table: {{content: "{postgres.WRITES}"}}
  clients: {{file: clients.py}}
volumes:
  data:
"""

POOL = "/var/lib/meshswarm-volumes/*-mirror/pool"
FILE = f"{POOL}/images.xfs"
SIGNAL = "systemctl kill --kill-who=main --signal"
START_ENGINE = "systemctl reset-failed; systemctl start docker"
LEAVING = "fallocate -l $(($(stat -fc '%a * %S' .) - {}))"
"""Creates a file that leaves this many bytes free. On a low disk, the pool cannot grow."""

KILL_MIRROR = "pkill -KILL -f agent[.]mirror[.]process"
REBOOT = "reboot"


def dropping(rule: str) -> str:
    chain = "chain c { type filter hook prerouting priority -400;"
    return f"nft 'table inet sick {{ {chain} iifname eth0 {rule} drop; }}; }}'"


def repeating(script: str) -> str:
    return f"systemd-run --quiet --unit sick sh -c 'while :; do {script}; done'"


PASSING, ENDING = "nft delete table inet sick", "systemctl stop sick"


@frozen
class Row:
    """Lines of shell that make the database's server unhealthy, and well again."""

    harm: str
    cure: str
    moves_web: bool = False


MOVING = {
    "engine stopped": Row("systemctl stop docker docker.socket", START_ENGINE, moves_web=True),
    "node stopped": Row("systemctl stop meshswarm", "systemctl start meshswarm"),
    "overlay cut": Row(dropping(f"udp dport {VXLAN_PORT}"), PASSING, moves_web=True),
    "restart fails": Row(
        "echo typo >> /etc/meshswarm/node.toml; ! systemctl restart meshswarm",
        "sed -i /^typo/d /etc/meshswarm/node.toml; systemctl start meshswarm",
    ),
    "pool with I/O errors": Row(
        # A write between the two commands extends the file again, and the disk then half works.
        f"loop=$(losetup -nO NAME -j {FILE}); "
        "until [ $(blockdev --getsize64 $loop) = 1048576 ]; "
        f"do truncate -s 1M {FILE}; losetup -c $loop; done",
        REBOOT,
    ),
    "pool emptied": Row(f"mv {FILE} /gone; {KILL_MIRROR}", REBOOT),
    "engine hangs": Row(f"{SIGNAL} STOP docker", f"{SIGNAL} CONT docker", moves_web=True),
    "engine crashes": Row(
        repeating(f"{SIGNAL} KILL docker; sleep 1; {START_ENGINE}; sleep 3"),
        f"{ENDING}; {START_ENGINE}",
        moves_web=True,
    ),
    "disk full": Row(
        "fallocate -l 1T /full || cat /dev/zero >> /full || true", "rm /full", moves_web=True
    ),
    "pool full": Row(
        f"{LEAVING.format(4 * 10**8)} /full; cd {POOL}/sets/*/live; cat /dev/zero > full || true",
        f"rm -f /full {POOL}/sets/*/live/full",
    ),
    "task fails": Row(repeating("pkill -KILL -x postgres; sleep 0.1"), ENDING),
    "power cut": Row("", REBOOT, moves_web=True),
    "link lossy": Row(dropping("numgen random mod 3 0"), PASSING, moves_web=True),
    "link flaps": Row(
        repeating(
            "iptables -I INPUT -j DROP; iptables -I OUTPUT -j DROP; sleep 7; "
            "iptables -D INPUT -j DROP; iptables -D OUTPUT -j DROP; sleep 8"
        ),
        f"{ENDING}; iptables -D INPUT -j DROP && iptables -D OUTPUT -j DROP || true",
    ),
}

LIVE_RESTORE = """sed -i '{}' /etc/docker/daemon.json; systemctl reload docker; sleep 35"""
"""A node reads the engine's settings every 30 s. A reload ignores a key that was only removed."""

STAYING = {
    "node frozen": Row(f"{SIGNAL} STOP meshswarm; sleep 25", "true"),
    "mirror killed": Row(f"{KILL_MIRROR}; sleep 15", "true"),
    "engine restarted": Row("systemctl restart docker; sleep 15", "true"),
    "live-restore": Row(
        LIVE_RESTORE.format('s/^{/{"live-restore":true,/')
        + "; systemctl stop docker docker.socket; sleep 35",
        START_ENGINE,
    ),
}

NOT_LONG = (
    "engine stopped",
    "node stopped",
    "pool with I/O errors",
    "node frozen",
    "mirror killed",
)


def cases(table):
    return [
        pytest.param(name, marks=() if name in NOT_LONG else pytest.mark.long) for name in table
    ]


@pytest.fixture(scope="module")
def cluster():
    assert postgres.install() is None
    with kept.cluster() as site:
        eventually(partial(all_ready, site))
        (site.home / "compose.yml").write_text(STACK)
        shutil.copy(outage_clients.__file__, site.home / "clients.py")
        site.meshswarm("deploy", "-p", "t")
        yield site


@pytest.fixture
def site(cluster):
    def is_well():
        nodes = listed(cluster, "node", "ls")
        is_calm = all(node["state"] == "ready" and not node["sickness"] for node in nodes)
        return nodes and is_calm and has_whole_copy(cluster) and nodes_of(cluster, "t_db")

    with reporting(cluster):
        eventually(is_well)
        yield cluster


def nodes_of(site, service):
    tasks = listed(site, "ps", service)
    return [task["node"] for task in tasks if task["state"] == task["desired"] == "running"]


def primary(site):
    (node,) = nodes_of(site, "t_db")
    return site[node]


@contextmanager
def clients(site, server):
    """Yield a function that returns the lines of clients that use this server in three ways."""
    outside = site.home / "outside.log"
    shutil.copy(outage_clients.__file__, server.path("/clients.py"))
    # With `exec`, the log has been emptied when the command returns.
    output = "-p Type=exec -p StandardOutput=truncate:/clients.log"
    server.run(f"systemd-run -q --unit clients {output} python3 /clients.py {server.address}")

    def lines():
        texts = {
            "outside": outside.read_text(),
            "host": server.run("cat /clients.log"),
            "container": server.run("docker ps -qf name=t_clients | xargs -rn1 docker logs"),
        }
        return {
            (place, kind): [
                (word, float(at))
                for who, word, at in map(str.split, text.splitlines())
                if who == kind
            ]
            for place, text in texts.items()
            for kind in ("asks", "waits")
        }

    command = [sys.executable, "-I", outage_clients.__file__, server.address]
    with outside.open("w") as log, subprocess.Popen(command, stdout=log) as process:
        try:
            eventually(lambda: are_connected(lines(), 0))
            yield lines
        finally:
            process.kill()
            server.run("systemctl stop clients")


def are_connected(lines, since_s):
    return all(some and some[-1][0] == "open" and some[-1][1] > since_s for some in lines.values())


def lost_writes(server, writer):
    confirmed = list(writer.confirmed)  # first, since the writer may go on during the query
    command = postgres.client("psql", server.address, "-XAtc", "table writes")
    kept_rows = set(map(int, subprocess.check_output(command, timeout=60).split()))
    return [write for write in confirmed if write.number not in kept_rows]


def outage_s(writer):
    return max(b.confirmed_s - a.confirmed_s for a, b in pairwise(writer.confirmed))


def cure(site, unhealthy, row):
    if row.cure != REBOOT:
        unhealthy.run(row.cure)
        return
    if unhealthy.is_on:  # its disk for volumes is replaced
        unhealthy.run(f"rm -f {FILE} /gone; sync -f /")
        unhealthy.cut_power()
    site.boot(unhealthy.name)


@pytest.mark.parametrize("name", cases(STAYING))
def test_the_database_stays_and_loses_nothing(site, name):
    row, unhealthy = STAYING[name], primary(site)
    well = next(server for server in site.servers.values() if server is not unhealthy)

    with Writer([well.address], answer_s=2).writing() as writer:
        more_writes(writer)
        try:
            unhealthy.run(row.harm)
            more_writes(writer)
        finally:
            cure(site, unhealthy, row)
        eventually(partial(all_ready, site))
        more_writes(writer)

    log.warning("%s: outage %.1f s", name, outage_s(writer))
    assert [] == lost_writes(well, writer)
    if name != "node frozen":  # systemd's restart of the node races with the takeover
        assert unhealthy is primary(site)
    if name == "live-restore":
        assert 1 == len({write.server for write in writer.confirmed})
        # Docker 20.10 has miscounted the volume's mounts.
        site.meshswarm("volume", "snapshot", "create", "t_data")
        (snapshot,) = site.rows("volume", "snapshot", "ls", "t_data")
        site.meshswarm("volume", "snapshot", "restore", "t_data", snapshot["name"], "--yes")
        assert [] == lost_writes(well, writer)
        unhealthy.run(LIVE_RESTORE.format('s/"live-restore":true/"live-restore":false/'))


def test_the_database_serves_on_while_all_nodes_are_stopped(site):
    home, servers = primary(site), list(site.servers.values())
    with Writer([home.address], answer_s=2).writing() as writer:
        more_writes(writer)
        try:
            for server in servers:
                server.run("systemctl stop --no-block meshswarm")
            home.run("sleep 40")
            more_writes(writer)
        finally:
            for server in servers:
                server.run("systemctl start meshswarm")
    assert 1 == len({write.server for write in writer.confirmed})


def test_a_move_to_an_engine_that_has_just_stopped_leaves_the_database_where_it_is(site):
    home = primary(site)
    (name,) = (
        standby["node"] for row in listed(site, "volume", "ls") for standby in row["standbys"] or ()
    )
    with Writer([home.address], answer_s=2).writing() as writer:
        more_writes(writer)
        try:
            site[name].run("systemctl stop docker docker.socket")
            site.try_("volume", "move", "t_data", "--to", name, "--timeout", "20")
            more_writes(writer)
            assert (home, []) == (primary(site), lost_writes(home, writer))
        finally:
            site[name].run(START_ENGINE)


@pytest.mark.parametrize("name", cases(MOVING))
def test_the_database_leaves_and_its_clients_find_out(site, name):
    row, unhealthy = MOVING[name], primary(site)
    well = next(server for server in site.servers.values() if server is not unhealthy)
    site.try_("cluster", "elect", unhealthy.name)

    with clients(site, well) as lines, Writer([well.address], answer_s=2).writing() as writer:
        began_s = more_writes(writer).confirmed_s
        try:
            unhealthy.run(row.harm) if row.harm else unhealthy.cut_power()
            eventually(lambda: set(nodes_of(site, "t_db")) - {unhealthy.name})
            last = more_writes(writer)
            back_s = next(
                write.confirmed_s for write in writer.confirmed if write.server == last.server
            )
            eventually(lambda: are_connected(lines(), began_s))
            if row.moves_web:
                eventually(
                    lambda: sum(node != unhealthy.name for node in nodes_of(site, "t_web")) == 3
                )
            if name == "link lossy":
                eventually(lambda: site.rows("cluster", "status")["leader"] != unhealthy.name)
            told_s = max(some[-2][1] for some in lines().values())
        finally:
            cure(site, unhealthy, row)

    lost = lost_writes(well, writer)
    figures = back_s - began_s, outage_s(writer), len(lost), max(0, told_s - back_s)
    log.warning("%s: moved in %.1f s, outage %.1f s, %d writes lost, hang %.1f s", name, *figures)
    servers = [write.server for write in writer.confirmed]
    assert servers == sorted(servers), "two servers confirmed writes at the same time"
    assert [] == lost
    if "pool" in name:
        eventually(lambda: "t_data" not in unhealthy.run("docker volume ls"))
