"""`cluster upgrade` from release 0.6.0, on servers, while clients visit an app and write rows.

The old release sets up both kinds of standby, takes snapshots, retains data and archives WAL.
It runs on the Python of Debian 12 and 13. The tests of this file build on each other.
"""

import json
import logging
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest
from attrs import Factory, define, frozen

from meshswarm import __version__
from meshswarm.actions.hosts.build import this_build
from meshswarm.actions.hosts.layout import BUNDLES, GO_BACK, POOLS, UNIT
from tests.rig import test_waiting_visitors as shop
from tests.rig.test_hosts import PORT, Visitors
from tests.support.dev import eventually
from tests.support.guide import Reader
from tests.support.released import ROOT, released
from tests.support.servers import (
    all_ready,
    database_node,
    listed,
    reporting,
    running_release,
    state_of,
)
from tools.rig import postgres, s3
from tools.rig.database import more_writes, next_server
from tools.rig.postgres import Writer
from tools.rig.servers import kept
from tools.rig.servers.mirror import BUSYBOX, POSTGRES
from tools.rig.servers.server import LAPTOP
from tools.rig.servers.site import Site

pytestmark = [pytest.mark.servers, pytest.mark.engines]

log = logging.getLogger(__name__)

NAMES = tuple(kept.RELEASES)

PSQL = ("psql", "-U", "postgres", "-XAtc")

CALL = "wget -qO- http://web/"
"""It gets a second try, because no netserver answers names between the old one and the new one."""

OWN_SETTINGS = "[Service]\nNice=1\nEnvironment=MESHSWARM_LIVENESS_RESTART_MS=600000"
"""On a busy machine, the broken build keeps a node away for more than the default minute, after
which its tasks are replaced."""

WEB = f"""
services:
  web:
    image: {BUSYBOX}
    command: [sh, -c, "hostname > /tmp/index.html; exec httpd -f -h /tmp -p 80"]
    stop_grace_period: 100ms
    ports: ["{PORT}:80"]
    deploy: {{replicas: 3}}
  caller:
    image: {BUSYBOX}
    command: [sh, -c, "while sleep 0.1; do {CALL} || (sleep 1; {CALL}) || echo FAILED; done"]
    stop_grace_period: 100ms
"""

SHOP = json.dumps({"services": {"web": shop.WEB | {"image": BUSYBOX}}, "volumes": {"data": None}})
"""It is behind the entry, and answers with the number of its start, which its volume counts."""


@frozen
class Database:
    """A PostgreSQL with a standby, in a stack of its own."""

    stack: str
    standby: str
    port: int

    @property
    def service(self) -> str:
        return f"{self.stack}_db"

    @property
    def volume(self) -> str:
        return f"{self.stack}_data"

    @property
    def compose(self) -> str:
        return f"""
services:
  db:
    image: {POSTGRES}
    environment: {{POSTGRES_HOST_AUTH_METHOD: trust}}
    ports: ["{self.port}:{postgres.PORT}"]
    volumes: ["data:{postgres.DATA}"]
    configs: [{{source: table, target: /docker-entrypoint-initdb.d/table.sql}}]
    x-meshswarm:
      volumes: {{standby: {self.standby}}}
configs:
  table: {{content: "{postgres.WRITES}"}}
volumes:
  data:
"""


COPIED, STREAMED = Database("copied", "true", 5432), Database("streamed", "postgres", 5433)


@define
class Cluster:
    """The servers, and what the old release has set up on them."""

    site: Site
    old_tree: Path
    databases: Sequence[Database]
    seconds: dict[str, str] = Factory(dict)
    """For each note in the streamed database, a second in which it was the last one."""
    old_backup: str = ""
    """The last backup of the old release. After the conversion, a further one begins by itself."""

    def old(self, *words: str) -> str:
        """Run a command of the old release."""
        return self.site.meshswarm(*words, tree=self.old_tree)

    def deploy(self, stack: str, compose: str) -> None:
        (self.site.home / f"{stack}.yml").write_text(compose)
        self.old("deploy", "-p", stack, "-f", f"{stack}.yml")

    def sql(self, database: Database, statement: str) -> str | None:
        address = next(server.address for server in self.site.servers.values() if server.is_on)
        return postgres.query(address, statement, database.port)

    def rows(self, database: Database) -> set[int]:
        """Return the numbers of all rows, as soon as the database answers."""
        answers = []

        def is_answered() -> bool:
            answers.append(self.sql(database, "table writes"))
            return answers[-1] is not None

        eventually(is_answered)
        return set(map(int, answers[-1].split()))

    def note(self, word: str) -> None:
        """Write a word into each database, and let the second end."""
        statement = (
            f"create table if not exists notes (word text); insert into notes values ('{word}')"
        )
        for database in self.databases:
            assert "" == self.sql(database, statement)
        self.seconds[word] = f"{datetime.now(UTC):%FT%TZ}"
        eventually(lambda: f"{datetime.now(UTC):%FT%TZ}" > self.seconds[word])

    def notes_at(self, database: Database, at: str) -> list[str]:
        """Return the notes in a backup, or those of a past second."""
        opening = ("backup", "open", database.service, "--at", at)
        return self.site.meshswarm(*opening, "--", *PSQL, "table notes").split()

    def backups(self) -> list[str]:
        """Return the names of the backups, the newest first."""
        return self.site.meshswarm("backup", "ls", "--filter=kind=backup", "-o", "name").split()

    def copies(self, database: Database) -> list[dict]:
        rows = (x for x in listed(self.site, "volume", "ls") if x["service"] == database.service)
        return [standby for row in rows for standby in row["standbys"] or ()]

    def is_in_sync(self) -> bool:
        """Return whether the standby of each database can take over."""
        return all(
            ["whole"] == [x["state"] for x in self.copies(database)] for database in self.databases
        )

    def settle(self, database: Database, primary: str) -> None:
        """Let the old release deploy the database, and bring it to this server."""
        self.deploy(database.stack, database.compose)
        self.rows(database)
        eventually(lambda: ["whole"] == [x["state"] for x in self.copies(database)])
        if database_node(self.site, database.service) != primary:
            self.old("volume", "move", database.volume, "--to", primary)
            self.rows(database)

    def copy_named(self, service: str, kind: str) -> str:
        """Return the name of the oldest snapshot or replaced data of a service."""
        names = self.site.meshswarm("backup", "ls", service, "-o", "name").split()
        return [name for name in names if name.startswith(kind)][-1]

    @contextmanager
    def writing(self, *names: str) -> Iterator[dict[Database, Writer]]:
        """Write rows into each database, through these servers."""
        addresses = [self.site[name].address for name in names]
        with ExitStack() as writers:
            yield {
                database: writers.enter_context(Writer(addresses, port=database.port).writing())
                for database in self.databases
            }


def open_shop(made: Cluster) -> None:
    """Deploy the shop, with a snapshot that has the word `kept` and retained data with `undone`."""
    made.old("entry", "enable")
    made.deploy("shop", SHOP)
    write = partial(made.old, "exec", "-T", "shop_web", "sh", "-c")
    write("echo kept > /d/word")
    made.old("volume", "snapshot", "create", "shop_data")
    write("echo undone > /d/word")
    made.old("backup", "restore", "shop_web", made.copy_named("shop_web", "snapshot"), "--yes")
    write("echo live > /d/word")


@pytest.fixture(scope="module")
def old_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Servers with the old release, which has deployed the stacks and made a backup of them.

    All primaries run on `a`, so that one power cut needs each copy that the old release began.
    """
    assert (None, None) == (postgres.install(), s3.install())
    tree = released(tmp_path_factory.mktemp("old"), kept.LAST_RELEASE)
    with (
        kept.cluster(kept.LAST_RELEASE) as site,
        s3.server(site.rig.address(LAPTOP)) as storage,
        reporting(site),
    ):
        made = Cluster(site, tree, (COPIED, STREAMED))
        eventually(partial(all_ready, site))
        made.deploy("t", WEB)
        for database in made.databases:
            made.settle(database, "a")
        eventually(made.is_in_sync)
        open_shop(made)
        made.note("first")
        made.old("volume", "snapshot", "create", COPIED.volume)
        site.variables |= {**storage.login, "MESHSWARM_BACKUP_PASSPHRASE": "correct horse"}
        made.old("backup", "enable", storage.repository("shop"), "--schedule=off", "--drill=off")
        # The first backup of the streamed database begins by itself.
        eventually(lambda: any(backup.ended_at_ms for backup in state_of(site).backups.values()))
        made.note("archived")
        made.note("saved")
        made.old("backup", "run")
        made.old_backup = made.backups()[0]
        made.note("last")
        yield made


@pytest.fixture
def site(old_cluster: Cluster) -> Iterator[Site]:
    with reporting(old_cluster.site):
        yield old_cluster.site


def containers(site: Site) -> set[str]:
    """Return the name of each running container, and when it has started."""
    listing = "docker ps -q | xargs -r docker inspect --format '{{.Name}} {{.State.StartedAt}}'"
    return {line for server in site.servers.values() for line in server.run(listing).splitlines()}


def test_it_restarts_only_converted_groups_and_loses_no_request_or_write(old_cluster, site) -> None:
    site["c"].run(f"mkdir {UNIT}.d; echo '{OWN_SETTINGS}' > {UNIT}.d/own.conf")
    before, old = containers(site), running_release(site, "c")
    addresses = [site[name].address for name in NAMES]
    with (early := Visitors(addresses, 1, 0.02)).visiting():
        eventually(lambda: len(set(early.pages[-30:])) == 3)
    start = int(shop.post(addresses[0])[1])
    earlier_calls = len(site.meshswarm("logs", "t_caller").splitlines())

    with (
        Visitors(addresses, 1, 0.05).visiting() as visitors,
        old_cluster.writing(*NAMES) as writers,
        shop.visitors(*addresses) as answers,
    ):
        for writer in writers.values():
            more_writes(writer)
        printed = Reader(site.home, site.variables).follow("upgrade", "Upgrade meshswarm")
        for writer in writers.values():
            more_writes(writer)

    log.info(
        "requests=%d rows=%s", len(visitors.pages), [len(x.confirmed) for x in writers.values()]
    )
    assert ([], 3) == (visitors.failed, len(set(visitors.pages)))
    for database, writer in writers.items():
        found = old_cluster.rows(database) - writer.in_doubt
        assert {write.number for write in writer.confirmed} == found
        assert 1 + (database is COPIED) == len({write.server for write in writer.confirmed})
    starts = {(200, str(start)), (200, str(start + 1))}
    assert starts == {answer for of_address in answers for answer in of_address}
    calls = site.meshswarm("logs", "t_caller").splitlines()[earlier_calls:]
    assert (True, []) == (len(calls) > 50, [line for line in calls if "FAILED" in line])
    ended = sorted(line.lstrip("/").partition(".")[0] for line in before - containers(site))
    assert [COPIED.service, "shop_web"] == ended
    assert "install the packages rsync" in printed
    assert "not known" not in printed, "the old release has measured the volumes"
    mirrored = [row for row in state_of(site).volume_sets.values() if row.mirror]
    assert [True, True] == [bool(row.synchronous) for row in mirrored]
    eventually(old_cluster.is_in_sync)

    assert {__version__} == {row["version"] for row in site.rows("node", "ls")}
    assert all(this_build().name in running_release(site, name) for name in NAMES)
    assert old == site["c"].run("readlink /opt/meshswarm/previous")
    running = "readlink /proc/$(systemctl show --property MainPID --value meshswarm)/exe"
    assert all(site[name].run(running).startswith(f"{BUNDLES}/python-3.15") for name in NAMES)
    loaded = site["c"].run("systemctl show meshswarm --property Nice,NeedDaemonReload")
    assert {"Nice=1", "NeedDaemonReload=no"} == set(loaded.split())
    assert 3 == site.meshswarm("cluster", "upgrade").count("nothing to do")


def test_snapshots_and_retained_data_open_once_the_old_pools_are_gone(old_cluster, site) -> None:
    listing = f"ls {POOLS}/*/pool.img 2>/dev/null || true"
    eventually(lambda: not any(server.run(listing) for server in site.servers.values()))

    def opened(service: str, kind: str, *command: str) -> str:
        copy = old_cluster.copy_named(service, kind)
        return site.meshswarm("backup", "open", service, copy, *command).strip()

    assert "first" == opened(COPIED.service, "snapshot", "--", *PSQL, "table notes")
    reading = ("--no-start", "--", "cat", "/d/word")
    assert "kept" == opened("shop_web", "snapshot", *reading)
    assert "undone" == opened("shop_web", "replaced", *reading)
    assert "live\n" == site.meshswarm("exec", "-T", "shop_web", "cat", "/d/word")


def test_a_takeover_afterwards_loses_nothing(old_cluster, site) -> None:
    assert {"a"} == {database_node(site, database.service) for database in old_cluster.databases}
    with old_cluster.writing("b", "c") as writers:
        last = {database: more_writes(writer) for database, writer in writers.items()}
        site["a"].run("sync; echo unsynced > /unsynced")
        site["a"].cut_power()
        for database, writer in writers.items():
            next_server(writer, last[database])

    for database, writer in writers.items():
        assert {write.number for write in writer.confirmed} <= old_cluster.rows(database)
    site.boot("a")
    assert "" == site["a"].run("cat /unsynced 2>/dev/null || true"), "the cut was too gentle"
    eventually(lambda: all_ready(site) and old_cluster.is_in_sync())


def test_backups_go_on_and_the_one_of_the_old_release_opens(old_cluster, site) -> None:
    old = old_cluster.old_backup
    old_cluster.note("new")
    site.meshswarm("backup", "run")
    new = old_cluster.backups()[0]

    for database in old_cluster.databases:
        assert ["first", "archived", "saved"] == old_cluster.notes_at(database, old)
        assert ["first", "archived", "saved", "last", "new"] == old_cluster.notes_at(database, new)


def test_the_seconds_before_the_upgrade_are_opened_and_restored(old_cluster, site) -> None:
    seconds = old_cluster.seconds
    assert ["first", "archived"] == old_cluster.notes_at(STREAMED, seconds["archived"])

    site.meshswarm("backup", "restore", STREAMED.service, "--at", seconds["last"], "--yes")

    assert set() == old_cluster.rows(STREAMED), "all of these rows were written later"
    notes = old_cluster.sql(STREAMED, "table notes")
    assert ["first", "archived", "saved", "last"] == notes.split()
    eventually(old_cluster.is_in_sync)


def broken_build(folder: Path) -> Path:
    """Return a copy of this source tree whose node does not start, and whose unit differs."""
    for name in ("meshswarm", "config"):
        shutil.copytree(ROOT / name, folder / name)
    shutil.copy(ROOT / "pyproject.toml", folder)
    for name, line in (
        ("meshswarm/node/lifecycle.py", "def run(_): raise SystemExit('this build is broken')"),
        ("config/meshswarm.service", "# another unit"),
    ):
        (folder / name).write_text(f"{(folder / name).read_text()}{line}\n")
    return folder


def test_it_stops_at_a_node_that_fails_and_the_way_back_works(site: Site, tmp_path: Path) -> None:
    old, unit = running_release(site, "c"), site["c"].run(f"cat {UNIT}")
    before, tree = site["c"].run("docker ps -q"), broken_build(tmp_path)
    failed = site.try_("cluster", "upgrade", "root@c", "--yes", tree=tree)
    assert 1 == failed.returncode, failed.stderr
    assert "this build is broken" in failed.stderr
    assert failed.stderr.endswith(f"ssh root@c {GO_BACK}\n")
    assert site["c"].run(f"cat {UNIT}").endswith("# another unit")

    refused = site.try_("cluster", "upgrade", "root@a", "--yes", tree=tree)
    assert (6, True) == (refused.returncode, "would cost the majority" in refused.stderr)

    site["c"].run(GO_BACK)
    eventually(partial(all_ready, site))
    assert (old, unit) == (running_release(site, "c"), site["c"].run(f"cat {UNIT}"))
    assert before == site["c"].run("docker ps -q")
