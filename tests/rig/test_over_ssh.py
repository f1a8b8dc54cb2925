"""From servers to a cluster and back, by the harder ways: a jump host, sudo, and a failing apt.

The laptop reaches `b` and `c` only through `a`, and no manager's port. On `b` it logs in as a user
whose sudo needs a password. The tests of this file build on each other.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshswarm.actions.hosts.bundles import pinned
from meshswarm.actions.hosts.layout import BUNDLES
from meshswarm.actions.hosts.uninstall import BACKUPS
from tests.support.dev import eventually
from tests.support.released import ROOT
from tests.support.servers import reporting, roles, running_release
from tools.rig import s3
from tools.rig.servers import disks
from tools.rig.servers.disks import PACKAGES_INSIDE, PASSWORD
from tools.rig.servers.mirror import BUSYBOX
from tools.rig.servers.server import LAPTOP
from tools.rig.servers.site import Site, raised

pytestmark = [pytest.mark.servers, pytest.mark.engines]

TYPED = f"{PASSWORD}\n"
SAVED = f"{BACKUPS}/t_data/one"
MANAGER = ("manager", "ready")


@pytest.fixture(scope="module")
def behind_a() -> Iterator[Site]:
    assert s3.install() is None
    with raised(a=disks.with_docker(13), b=disks.with_docker(12), c=disks.with_docker(12)) as site:
        config = site.home / "jumping"
        config.write_text(f"Host b c\n ProxyJump root@a\n{site.ssh_config.read_text()}")
        refusing = ("iptables", "-w", "-A", "OUTPUT", "-o", "eth0", "-p", "tcp", "--dport")
        site.rig.run(LAPTOP, *refusing, "22", "!", "-d", site["a"].address, "-j", "REJECT")
        site.rig.run(LAPTOP, *refusing, "4747", "-j", "REJECT")
        yield site


@pytest.fixture
def site(behind_a: Site) -> Iterator[Site]:
    with reporting(behind_a):
        yield behind_a


def jumping(site: Site) -> str:
    return f"--ssh-config={site.home}/jumping"


def test_create_continues_after_a_failure_and_leaves_a_context(site: Site) -> None:
    site["b"].run(f"dpkg --remove conntrack; mount -t tmpfs empty {PACKAGES_INSIDE}")
    create = ("cluster", "create", "--managers=2", jumping(site), f"--wheels={disks.wheels()}")
    hosts = ("root@a", "anna@b")

    unasked = site.try_(*create, *hosts, typed=TYPED)
    assert 3 == unasked.returncode, unasked.stderr
    assert "install the packages conntrack" in unasked.stdout
    assert f"as the manager b, at {site['b'].address}:4747" in unasked.stdout
    assert "" == site["a"].run("ls /opt | grep meshswarm || true")

    failed = site.try_(*create, *hosts, "--yes", typed=TYPED)
    assert 1 == failed.returncode, failed.stderr
    assert "conntrack\n   at: anna@b" in failed.stderr

    site["b"].run(f"umount {PACKAGES_INSIDE}")
    done = site.try_(*create, *hosts, "--yes", typed=TYPED)
    assert 0 == done.returncode, done.stderr
    assert "root@a: install meshswarm" not in done.stderr
    said = done.stdout + done.stderr + site["b"].run("journalctl --output cat")
    assert not any(secret in said for secret in (PASSWORD, "msj1", "msc1"))
    assert dict.fromkeys("ab", MANAGER) == roles(site)
    assert {"standby_by_default": True} == site.rows("cluster", "defaults")
    site.meshswarm("cluster", "defaults", "--no-standby")
    assert 2 == site.meshswarm(*create, *reversed(hosts), typed=TYPED).count("nothing to do")
    assert {"standby_by_default": False} == site.rows("cluster", "defaults")


def test_a_member_is_refused_for_another_cluster_and_for_uninstall(site: Site) -> None:
    other = site.try_("cluster", "create", "root@a", "--cluster=other", "--yes", jumping(site))
    assert (6, True) == (other.returncode, "belongs to another cluster" in other.stderr)
    removed = site["b"].try_("meshswarm uninstall --yes")
    assert (6, True) == (removed.returncode, "meshswarm node leave" in removed.stderr)


def test_a_host_is_added_with_the_remembered_ssh_config(site: Site) -> None:
    site.meshswarm("node", "add", "root@c", "--manager", "--yes")
    assert dict.fromkeys("abc", MANAGER) == roles(site)


def assert_uninstalled(site: Site, name: str, *staying: str) -> None:
    """Assert that the server has nothing of meshswarm but these files."""
    ours = "/opt /etc /var/lib/meshswarm /usr/local/bin /run/meshswarm"
    files = site[name].run(f"find {ours} ! -type d -path '*meshswarm*' 2>/dev/null || true")
    assert sorted(staying) == sorted(files.split())
    left = "ip -o link; ip rule; nft list tables; docker ps -a; systemctl --plain; ps -eo args"
    found = site[name].run(left).splitlines()
    marks = ("mswire", "msbr", "msvx", "mswg", "meshswarm.", "meshswarm/", " ip meshswarm")
    assert [] == [line for line in found if any(mark in line for mark in marks)]
    assert "" == site[name].run("docker ps --all --quiet")


def test_uninstall_leaves_only_data(site: Site) -> None:
    site["b"].run(f"mkdir -p {Path(SAVED).parent}; echo saved > {SAVED}")
    for name, staying in (("c", ()), ("b", (SAVED,))):
        site[name].run("docker volume create --label io.meshswarm.stack=other data")
        site[name].run("meshswarm node leave")
        assert "Volumes stay" in site[name].run("meshswarm uninstall --yes 2>&1")
        assert_uninstalled(site, name, *staying)
        assert "data" == site[name].run("docker volume ls --quiet")
    assert {"a": MANAGER} == roles(site)


def test_a_cluster_is_restored_beside_the_living_one(site: Site) -> None:
    db = f"{{image: '{BUSYBOX}', command: sleep 9999, init: true, volumes: ['data:/data']}}"
    (site.home / "t.yml").write_text(f"services:\n  db: {db}\nvolumes:\n  data:\n")
    site.meshswarm("deploy", "t.yml", "--name=t")
    site.meshswarm("exec", "t_db", "--", "touch", "/data/saved")
    with s3.server(site.rig.address(LAPTOP)) as storage:
        site.variables |= {**storage.login, "MESHSWARM_BACKUP_PASSPHRASE": "it's $a \\horse"}
        site.meshswarm(
            "backup", "enable", storage.repository("shop"), "--schedule=off", "--drill=off"
        )
        site.meshswarm("backup", "run")

        restore = ("backup", "restore", "--cluster", storage.repository("shop"), jumping(site))
        assert "not restored from this repository" in site.try_(*restore, "root@a", "--yes").stderr
        for name in "bc":
            site["a"].run(f"iptables -w -I INPUT -s {site[name].address} -m state --state NEW")
        for _ in range(2):
            site.meshswarm(*restore, "anna@b", "root@c", "--managers=2", "--yes", typed=TYPED)
    assert dict.fromkeys("bc", MANAGER) == roles(site)
    assert ["saved"] == site.meshswarm("exec", "t_db", "--", "ls", "/data").split()
    assert ["a"] == site.meshswarm("--context=meshswarm", "node", "ls", "-o", "name").split()
    assert 2 == site["a"].run("iptables -w -vS INPUT").count("NEW -c 0 0")


def test_a_forced_uninstall_ends_the_containers_of_a_member(site: Site) -> None:
    for name, staying in (("c", ()), ("b", (SAVED,))):
        site[name].run("meshswarm uninstall --yes --force")
        assert_uninstalled(site, name, *staying)


TRUSTS = """
import ssl
authorities = ssl.create_default_context().get_ca_certs()
print(((("commonName", "own"),),) in [authority["subject"] for authority in authorities])
"""


def test_a_host_installs_a_new_build_from_a_folder_with_the_python_that_it_has(site: Site) -> None:
    c = site["c"]
    c.run("dpkg --remove restic")
    site.meshswarm("--context=meshswarm", "node", "add", jumping(site), "root@c", "--yes")
    assert c.run("restic version").startswith(f"restic {pinned()['restic', 'x86_64'].version} ")
    old = running_release(site, "c")
    shutil.copytree(disks.wheels(), c.path("/srv/wheels"))
    for name in ("meshswarm", "config"):
        shutil.copytree(ROOT / name, c.path("/srv/new") / name)
    shutil.copy(ROOT / "pyproject.toml", c.path("/srv/new"))
    c.run("echo another build > /srv/new/meshswarm/note")

    python = "/opt/meshswarm/current/bin/python"
    plan = c.run(f"cd /srv/new; {python} -m meshswarm install --yes --wheels ../wheels")

    assert ("install meshswarm" in plan, "install Python" in plan) == (True, False)
    assert running_release(site, "c") != old == c.run("readlink /opt/meshswarm/previous")
    assert 1 == len(c.run(f"ls -d {BUNDLES}/python-*").split())
    nodes = ("--context=meshswarm", "node", "ls")
    eventually(lambda: ["ready"] == [x["state"] for x in site.rows(*nodes) if x["name"] == "c"])

    assert "False" == c.run(f'{python} -c "$1"', TRUSTS)
    authority = "-keyout /dev/null -out /usr/local/share/ca-certificates/own.crt -subj /CN=own"
    c.run(f"openssl req -x509 -newkey rsa:2048 -nodes {authority}; update-ca-certificates")
    assert "True" == c.run(f'{python} -c "$1"', TRUSTS)

    c.run("meshswarm uninstall --yes --force")
    assert_uninstalled(site, "c")
    assert "" == c.run("ls /usr/local/bin")
