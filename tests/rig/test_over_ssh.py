"""From empty servers to a cluster, through an upgrade, and back to empty ones, over real sshd.

The laptop reaches `b` and `c` only through `a`, and no manager's port. On `b` it logs in as a user
whose sudo needs a password. The tests of this file build on each other.
"""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshswarm import __version__
from meshswarm.actions.hosts import facts
from meshswarm.actions.hosts.build import this_build
from meshswarm.actions.hosts.layout import GO_BACK, UNIT
from meshswarm.actions.hosts.uninstall import BACKUPS
from tests.rig.test_hosts import PORT, Visitors
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.released import ROOT, released
from tests.support.ssh_hosts import LAPTOP, PASSWORD, Servers, fetch_wheels, servers
from tools.rig import s3
from tools.rig.engine import SUITE_VARIABLE

pytestmark = [
    pytest.mark.engines,
    pytest.mark.skipif(SUITE_VARIABLE in os.environ, reason="sshd and wheels take a network"),
]

NAMES = ("a", "b", "c")

CALL = "wget -qO- http://web/"
"""It gets a second try, because no netserver answers names between the old one and the new one."""

STACK = f"""
services:
  web:
    image: {IMAGE}
    command: [sh, -c, "hostname > /tmp/index.html; exec httpd -f -h /tmp -p 80"]
    stop_grace_period: 100ms
    ports: ["{PORT}:80"]
    deploy: {{replicas: 3}}
  caller:
    image: {IMAGE}
    command: [sh, -c, "while sleep 0.05; do {CALL} || (sleep 1; {CALL}) || echo FAILED; done"]
    stop_grace_period: 100ms
"""

APT_GET = """#!/bin/sh
case "$*" in *install*conntrack*) ;; *) exit ;; esac
[ -e /etc/mirror-is-up ] || { echo 'E: Failed to fetch conntrack' >&2; exit 100; }
mv /usr/sbin/conntrack.away /usr/sbin/conntrack
"""


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> str:
    return fetch_wheels(tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def hosts() -> Iterator[Servers]:
    with servers(*NAMES) as made:
        yield made


def roles(hosts: Servers) -> dict[str, tuple[str, str]]:
    rows = json.loads(hosts.run("node", "ls", "-o", "json"))
    return {row["name"]: (row["role"].replace("leader", "manager"), row["state"]) for row in rows}


def containers(hosts: Servers) -> dict[str, str]:
    """Return when each container has started, by its id."""
    found = {}
    for engine in hosts.engines.values():
        with engine.api() as api:
            ids = [one["Id"] for one in api.containers(all=True)]
        found |= {one["Id"]: one["State"]["StartedAt"] for one in engine.inspected(*ids)}
    return found


def running(hosts: Servers, name: str) -> str:
    """Return the release from which the host's node runs."""
    return facts.facts_in(hosts.on(name, facts.SCRIPT)).running


def other_build(folder: Path, added: str) -> Path:
    """Return a copy of this source tree with another version, and a line more in node and unit."""
    for name in ("meshswarm", "config"):
        shutil.copytree(ROOT / name, folder / name)
    shutil.copy(ROOT / "pyproject.toml", folder)
    for name, line in (
        ("meshswarm/node/lifecycle.py", added),
        ("config/meshswarm.service", "# new"),
    ):
        (folder / name).write_text(f"{(folder / name).read_text()}{line}\n")
    version = folder / "meshswarm" / "__init__.py"
    version.write_text(version.read_text().replace(__version__, f"{__version__}+other"))
    return folder


def test_create_continues_after_a_failure_and_leaves_a_context(hosts: Servers, wheels: str) -> None:
    hide = "mv /usr/sbin/conntrack /usr/sbin/conntrack.away; cd /usr/local/sbin"
    hosts.on("b", f'{hide}; printf %s "$1" > apt-get; chmod +x apt-get', APT_GET)
    create = ("cluster", "create", "root@a", "anna@b", "--managers", "2", "--wheels", wheels)
    create += ("--ssh-config", str(hosts.ssh_config))

    unasked = hosts.try_(*create)
    assert 3 == unasked.returncode, unasked.stderr
    assert "install the packages conntrack" in unasked.stdout
    assert f"as the manager b, at {hosts.rig.address('b')}:4747" in unasked.stdout
    assert "" == hosts.on("a", "ls /opt")

    failed = hosts.try_(*create, "--yes")
    assert 1 == failed.returncode, failed.stderr
    assert "E: Failed to fetch conntrack\n   at: anna@b" in failed.stderr

    hosts.on("b", "touch /etc/mirror-is-up")
    done = hosts.try_(*create, "--yes")
    assert 0 == done.returncode, done.stderr
    assert "root@a: install meshswarm" not in done.stderr
    assert not any(secret in done.stdout + done.stderr for secret in (PASSWORD, "msj1", "msc1"))
    assert dict.fromkeys("ab", ("manager", "ready")) == roles(hosts)
    reversed_order = (*create[:2], "anna@b", "root@a", *create[4:])
    assert 2 == hosts.run(*reversed_order).count("nothing to do")


def test_a_member_is_refused_for_another_cluster_and_for_uninstall(hosts: Servers) -> None:
    config = ("--ssh-config", str(hosts.ssh_config))
    other = hosts.try_("cluster", "create", "root@a", "--cluster", "other", "--yes", *config)
    assert (6, True) == (other.returncode, "belongs to another cluster" in other.stderr)
    removed = hosts.try_on("b", "meshswarm uninstall --yes")
    assert (6, True) == (removed.returncode, "meshswarm node leave" in removed.stderr)


def test_a_host_is_added_with_the_remembered_ssh_config(hosts: Servers, wheels: str) -> None:
    hosts.run("node", "add", "root@c", "--manager", "--wheels", wheels, "--yes")
    assert dict.fromkeys(NAMES, ("manager", "ready")) == roles(hosts)


def test_an_upgrade_restarts_no_container_and_loses_no_request(
    hosts: Servers, wheels: str, tmp_path: Path
) -> None:
    (tmp_path / "compose.yml").write_text(STACK)
    hosts.run("deploy", "-f", str(tmp_path / "compose.yml"), "-p", "t")
    hosts.on("c", f"mkdir {UNIT}.d; printf '[Service]\\nNice=1\\n' > {UNIT}.d/own.conf")
    before, old = containers(hosts), running(hosts, "a")
    addresses = [hosts.rig.address(name) for name in NAMES]
    with hosts.rig.entered(LAPTOP), (early := Visitors(addresses, 1, 0.02)).visiting():
        eventually(lambda: len(set(early.pages[-30:])) == 3)
    tree = other_build(tmp_path / "tree", "# another build")
    earlier_calls = len(hosts.run("logs", "t_caller").splitlines())

    with hosts.rig.entered(LAPTOP), (visitors := Visitors(addresses, 1, 0.02)).visiting():
        hosts.run("cluster", "upgrade", "--wheels", wheels, "--yes", tree=tree)

    assert ([], 3) == (visitors.failed, len(set(visitors.pages))), f"of {len(visitors.pages)}"
    calls = hosts.run("logs", "t_caller").splitlines()[earlier_calls:]
    assert (True, []) == (
        len(calls) > 50,
        [line for line in calls if "FAILED" in line],
    )
    assert (4, before) == (len(before), containers(hosts))
    (new,) = {running(hosts, name) for name in NAMES}
    assert (True, old) == (new != old, hosts.on("c", "readlink /opt/meshswarm/previous"))
    assert hosts.on("c", "cat /run/systemd/loaded").endswith("# new\n\n[Service]\nNice=1")
    assert 3 == hosts.run("cluster", "upgrade", tree=tree).count("nothing to do")


@pytest.mark.long
def test_an_upgrade_stops_at_a_node_that_fails_and_the_way_back_works(
    hosts: Servers, wheels: str, tmp_path: Path
) -> None:
    old, before = running(hosts, "a"), containers(hosts)
    tree = other_build(tmp_path, "def run(_): raise SystemExit('this build is broken')")
    failed = hosts.try_("cluster", "upgrade", "root@c", "--wheels", wheels, "--yes", tree=tree)
    assert 1 == failed.returncode, failed.stderr
    assert "this build is broken" in failed.stderr
    assert failed.stderr.endswith(f"ssh -F {hosts.ssh_config} root@c {GO_BACK}\n")

    refused = hosts.try_("cluster", "upgrade", "root@a", "--wheels", wheels, "--yes", tree=tree)
    assert (6, True) == (refused.returncode, "would cost the majority" in refused.stderr)

    hosts.on("c", GO_BACK)
    eventually(lambda: roles(hosts) == dict.fromkeys(NAMES, ("manager", "ready")))
    assert ({old}, before) == ({running(hosts, name) for name in NAMES}, containers(hosts))


def test_uninstall_leaves_only_volumes(hosts: Servers) -> None:
    for name in "bc":
        with hosts.engines[name].api() as api:
            api.create_volume("data", labels={"io.meshswarm.stack": "t"})
    hosts.on("c", "meshswarm node leave")
    hosts.on("b", f"mkdir -p {BACKUPS}/t_data; echo saved > {BACKUPS}/t_data/one")
    ours = (
        "/opt /etc/meshswarm /etc/systemd/system /var/lib/meshswarm /usr/local/bin /run/meshswarm"
    )
    for name, force in (("c", ""), ("b", "--force")):
        assert "Volumes stay" in hosts.on(name, f"meshswarm uninstall --yes {force} 2>&1")
        files = hosts.on(name, f"find {ours} ! -type d -path '*meshswarm*' 2>/dev/null; true")
        assert (f"{BACKUPS}/t_data/one" if force else "") == files
        left = "ip -o link; ip rule; nft list tables; cat /proc/[0-9]*/cmdline | tr '\\0' ' '"
        assert "" == hosts.on(
            name, f"({left}) | grep -aE 'm[s](wire|br|vx|wg)|[m]eshswarm[./ ]'; true"
        )
        with hosts.engines[name].api() as api:
            assert [] == api.containers(all=True)
            assert ["data"] == [one["Name"] for one in api.volumes()["Volumes"]]


HANDMADE = """set -e
python3 -m venv --without-pip /opt/meshswarm; cd /opt/meshswarm
printf '%s\\n' "$1" "$2" > "$(echo lib/*/site-packages)/old.pth"
printf '#!/opt/meshswarm/bin/python3\\nimport meshswarm.__main__\\n' > bin/meshswarm
chmod +x bin/meshswarm; ln -s /opt/meshswarm/bin/meshswarm /usr/local/bin/
cd /; /opt/meshswarm/bin/meshswarm cluster init --address "$3"
"""


@pytest.mark.long
def test_install_takes_over_a_handmade_release_0_3(
    hosts: Servers, wheels: str, tmp_path: Path
) -> None:
    old = released(tmp_path, "1ccc3a87")
    example = subprocess.check_output(["git", "show", "1ccc3a87:config/meshswarm.service"])
    (old / "config").mkdir()
    (old / "config" / "meshswarm.service").write_bytes(example)
    hosts.on("c", HANDMADE, str(old), sysconfig.get_path("purelib"), hosts.rig.address("c"))
    assert "/opt/meshswarm" == running(hosts, "c")

    install = 'cd "$1"; "$2" -m meshswarm install --yes --wheels "$3"'
    hosts.on("c", install, str(ROOT), sys.executable, wheels)

    assert this_build().name in running(hosts, "c")
    assert "/opt/meshswarm" == hosts.on("c", "readlink /opt/meshswarm/previous")
    assert hosts.on("c", "/opt/meshswarm/previous/bin/meshswarm version").startswith("0.3")
    eventually(lambda: " ready " in hosts.try_on("c", "meshswarm node ls").stdout)
    assert "nothing to do" in hosts.on("c", "meshswarm install")
    hosts.on("c", "meshswarm uninstall --yes")
    assert "" == hosts.on("c", "ls /opt")


@pytest.mark.long
def test_a_cluster_is_restored_beside_the_living_one(wheels: str, monkeypatch) -> None:
    assert s3.install() is None
    with (
        servers(*NAMES) as hosts,
        hosts.rig.entered(LAPTOP),
        s3.server(hosts.rig.address(LAPTOP)) as storage,
    ):
        for name, value in {
            **storage.login,
            "MESHSWARM_BACKUP_PASSPHRASE": "it's $a \\horse",
        }.items():
            monkeypatch.setenv(name, value)
        common = ("--wheels", wheels, "--ssh-config", str(hosts.ssh_config), "--yes")
        hosts.run("cluster", "create", "root@a", *common)
        db = f"{{image: {IMAGE}, command: [sleep, '9999'], volumes: ['data:/data']}}"
        (file := hosts.laptop / "t.yml").write_text(f"services:\n  db: {db}\nvolumes:\n  data:\n")
        hosts.run("deploy", str(file), "--name=t")
        hosts.run("exec", "t_db", "--", "touch", "/data/saved")
        hosts.run("backup", "enable", storage.repository("shop"))
        hosts.run("backup", "run")

        restore = ("backup", "restore", "--cluster", storage.repository("shop"), *common)
        assert "not restored from this repository" in hosts.try_(*restore, "root@a").stderr
        for name in ("b", "c"):
            hosts.on("a", f"iptables -w -I INPUT -s {hosts.rig.address(name)} -m state --state NEW")
        for _ in range(2):
            hosts.run(*restore, "anna@b", "root@c", "--managers=2")
        assert roles(hosts) == dict.fromkeys("bc", ("manager", "ready"))
        assert hosts.run("exec", "t_db", "--", "ls", "/data").split() == ["saved"]
        assert hosts.run("--context=meshswarm", "node", "ls", "-o", "name").split() == ["a"]
        assert hosts.on("a", "iptables -w -vS INPUT").count("NEW -c 0 0") == 2
