"""Backups in a restic repository, on hosts with engines. The tests build on each other.

`db` stands for a database: its data is rebuilt from a dump. `files` has a volume, a path of its
host, and a cache that is excluded.
"""

import asyncio
import os
import subprocess

import pytest

from meshswarm.children.dashboard import actions_for
from meshswarm.cli.contexts.connection import connect
from tests.support.dev import Dev, eventually
from tests.support.docker_engine import IMAGE
from tests.support.live_files import files_with
from tests.support.restic_keys import create_cheap_repository
from tests.support.seeds import sampled
from tools.rig.fleet import fleet

pytestmark = pytest.mark.engines

STACK = """
x-common: &common
  image: {image}
  command: [sh, -c, "trap exit TERM; sleep 9999 & wait"]
  healthcheck: {{test: "! test -e /data/sick", interval: 2s, retries: 2}}
services:
  db:
    <<: *common
    volumes: [rows:/data, dumps:/dumps]
  files:
    <<: *common
    volumes: [uploads:/data, "{path}:/path", cache:/cache]
    x-meshswarm:
      backup: {{exclude: [cache]}}
volumes:
  rows:
  uploads:
  cache:
  dumps:
    x-meshswarm:
      backup:
        before: cp /data/rows /dumps/dump
        restore: cat /dumps/dump >> /data/rows; ls /sys/class/net | grep -c eth > /data/ways; true
"""

LOOK = "cd /data; stat -c '%n %u %a' . *; md5sum big; cat /path/note"


class Site:
    def __init__(self, hosts):
        self.hosts, self.dev = hosts, Dev(hosts.folder)
        self.repository, self.path = hosts.folder / "repository", hosts.folder / "bound"

    def backup(self, *arguments):
        return self.dev.try_("backup", *arguments, timeout_s=240)

    def must(self, *arguments):
        done = self.backup(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def press(self, verb):
        """Do what this button of the dashboard does."""

        async def act():
            async with connect(self.hosts.context) as client:
                await actions_for(client, {}, print)[verb]()

        asyncio.run(act())

    def backups(self):
        return self.dev.rows("backup", "ls", "--filter=kind=backup")

    def task(self, service):
        (task,) = self.hosts.running(f"t_{service}")
        return task

    def inside(self, service, line):
        task = self.task(service)
        return self.hosts.engines[task.host].docker("exec", task.id, "sh", "-c", line).strip()

    def volumes(self, host):
        return self.hosts.engines[host].docker("volume", "ls", "-q").split()

    def restic(self, *arguments):
        environment = {**os.environ, "RESTIC_PASSWORD": "correct horse"}
        command = ["restic", "--no-cache", "-r", str(self.repository), *arguments]
        return subprocess.check_output(command, env=environment, text=True)


@pytest.fixture(scope="module")
def site():
    with fleet("a", "b", "c", has_pools=True) as hosts:
        made = Site(hosts)
        eventually(lambda: made.dev.try_("node", "ls").stdout.count("ready") == 3)
        made.dev.run("node", "pause", "b", "c")
        made.dev.deploy(STACK.format(image=IMAGE, path=made.path))
        made.dev.run("node", "activate", "b", "c")
        made.inside("db", "echo one > /data/rows")
        made.inside("files", "head -c 3000000 /dev/urandom > /data/big; chown 70 /data /data/big")
        made.inside("files", "echo one > /path/note; touch /cache/warm")
        (passphrase := hosts.folder / "passphrase").write_text("correct horse\n")
        create_cheap_repository(made.repository, "correct horse")
        options = (f"--passphrase-file={passphrase}", "--schedule=off", "--drill=off")
        made.must("enable", str(made.repository), *options)
        made.must("enable", "--keep=1")
        made.first_tasks = made.task("db"), made.task("files")
        made.press("backup-run")
        eventually(lambda: ["whole"] == [backup["state"] for backup in made.backups()])
        yield made


def test_a_backup_stops_nothing_and_plain_restic_reads_it(site):
    (backup,) = site.dev.rows("backup", "ls")
    names = {part["name"] for part in backup["parts"]} - {"images"}
    assert names == {"t_rows", "t_dumps", "t_uploads", str(site.path), "state"}
    assert (site.task("db"), site.task("files")) == site.first_tasks
    assert site.restic("dump", "--tag=data=t_dumps", "latest", "/_data/dump") == "one\n"
    assert files_with(b"correct horse", *site.hosts.folder.glob("?.data")) == []


def test_a_restore_in_place_asks_first_and_retains_the_old_data(site):
    saved = site.inside("files", LOOK)
    site.inside("files", "echo two > /data/big; touch /data/later; echo two > /path/note")
    assert "--yes" in site.backup("restore", "t_files").stderr

    said = site.must("restore", "t_files", "--yes")
    assert (site.inside("files", LOOK), site.inside("files", "ls /cache")) == (saved, "warm")
    (retained,) = [volume for volume in site.volumes("a") if "." in volume]
    assert site.dev.rows("backup", "ls")[0]["name"] in said
    read = ("run", "--rm", "--network=none", f"--volume={retained}:/old", IMAGE, "cat", "/old/big")
    assert site.hosts.engines["a"].docker(*read).strip() == "two"
    assert [(path / "note").read_text() for path in site.path.parent.glob("bound.*")] == ["two\n"]


def test_a_drill_starts_the_services_apart_and_leaves_nothing(site):
    def state():
        services = [row["name"] for row in site.dev.rows("service", "ls")]
        slots = [row["name"] for row in site.dev.rows("volume", "ls")]
        paths = sorted(site.path.parent.glob("bound*"))
        return site.task("db"), site.task("files"), site.volumes("a"), services, slots, paths

    def drills():
        return site.dev.rows("backup", "status")["drills"]

    before = state()
    site.press("backup-drill")
    eventually(
        lambda: len(drills()) == 3 and all(drill["state"] != "running" for drill in drills())
    )
    assert {drill["name"]: drill["message"] for drill in drills()} == {
        "t_db": "passed: t_db ran on the restored data",
        "t_files": "passed: t_files ran on the restored data",
        "the rest of the backup": "passed: all data was read and checked",
    }
    assert state() == before


@pytest.mark.covered_by(
    "tests/features/backup/test_decisions.py::test_bad_backups_push_no_good_one_out",
    "tests/features/backup/test_decisions.py::test_an_accepted_size_ends_the_protection",
    "tests/rig/test_backups.py::test_a_restore_in_place_asks_first_and_retains_the_old_data",
)
def test_an_emptied_volume_pushes_no_good_backup_out(site):
    saved, (good,) = site.inside("files", LOOK), site.backups()
    site.inside("files", "rm /data/big")
    for _ in range(2):
        assert "t_uploads on a has lost most of its size" in site.must("run")
    assert [backup["name"] for backup in site.backups()][1:] == [good["name"]]
    assert site.restic("snapshots", "--json").count("data=t_uploads") == 2
    assert good["name"] in site.backup("restore", "t_files", "--yes").stderr
    site.must("restore", "t_files", "--yes", "--at", good["name"])
    assert site.inside("files", LOOK) == saved
    site.must("run")


def test_a_damaged_pack_fails_restore_and_drill_and_harms_nothing(site):
    pack = max(site.repository.glob("data/*/*"), key=lambda path: path.stat().st_size)
    sound, before = pack.read_bytes(), (site.task("files"), site.volumes("a"))
    pack.write_bytes(sound[:1_000] + bytes(100) + sound[1_100:])
    for failed in (site.backup("restore", "t_files", "--yes"), site.backup("drill")):
        assert (failed.returncode, "is damaged" in failed.stderr + failed.stdout) == (1, True)
    assert (site.task("files"), site.volumes("a")) == before
    assert "the drill of t_files failed" in site.must("status")
    pack.write_bytes(sound)


def test_a_volume_with_a_standby_is_read_from_a_snapshot(site):
    count = "trap exit TERM; while :; do date > /data/clock; sleep 0.05; done"
    service = f"{{image: {IMAGE}, command: [sh, -c, '{count}'], volumes: ['%s:/data']%s}}"
    services = {
        "safe": service % ("safe", ", x-meshswarm: {volumes: {standby: true}}"),
        "live": service % ("live", ""),
    }
    lines = "".join(f"  {name}: {text}\n" for name, text in services.items())
    site.dev.deploy(f"services:\n{lines}volumes: {{safe: {{}}, live: {{}}}}\n", name="s")
    site.dev.run("exec", "s_safe", "--", "touch", "/data/first")
    site.must("run")
    parts = site.dev.rows("backup", "ls", "s")[0]["parts"]
    torn = {part["name"]: part["changed_while_read"] for part in parts}
    assert torn == {"s_safe": False, "s_live": True}

    site.dev.run("exec", "s_safe", "--", "mv", "/data/first", "/data/second")
    site.must("restore", "s_safe", "--yes")
    assert site.dev.run("exec", "s_safe", "--", "ls", "/data").split() == ["clock", "first"]
    site.dev.run("stack", "rm", "s")


@pytest.mark.parametrize("victim", sampled(["a", "b"]))
def test_backup_and_restore_outlive_a_killed_node_or_leader(site, victim):
    def status():
        return site.dev.rows("backup", "status")

    def interrupted(command, is_time):
        site.dev.try_("cluster", "elect", "b")
        assert site.dev.rows("cluster", "status")["leader"] == "b"
        site.must(*command, "--detach")
        eventually(is_time)
        site.hosts.kill_node(victim)
        eventually(lambda: "down" in site.dev.try_("node", "ls").stdout)
        site.hosts.start_node(victim)

    interrupted(["run"], lambda: any(site.repository.glob("locks/*")))
    eventually(lambda: status()["last_backup"]["state"] != "running")
    assert (status()["last_backup"]["state"], list(site.repository.glob("locks/*"))) == (
        "whole",
        [],
    )
    interrupted(
        ["restore", "t_db", "--yes"], lambda: "import" in status()["restores"][-1]["message"]
    )
    eventually(
        lambda: status()["restores"][-1]["state"] != "running" and site.hosts.running("t_db")
    )
    assert status()["restores"][-1]["message"] == "restored"
    assert site.inside("db", "cat /data/rows") == "one"
    assert [volume for volume in site.volumes("a") if ".restore-" in volume] == []


def test_the_dump_of_a_lost_host_is_imported_elsewhere_without_a_network(site):
    site.inside("db", "echo two >> /data/rows")
    site.hosts.crash("a")
    eventually(lambda: "down" in site.dev.try_("node", "ls").stdout)
    site.must("restore", "t_db", "--yes")
    assert site.task("db").host != "a"
    assert site.inside("db", "cat /data/rows /data/ways").split() == ["one", "0"]
