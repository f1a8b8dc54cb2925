"""Real PostgreSQL beside uploads, without a key of its own in the file, returns to any second."""

import re
import sys

import pytest

from meshswarm.model.volume_group import Copying
from meshswarm.store.lookups.archives import why_not_archived
from tests.support.dev import eventually
from tests.support.postgres_site import Site
from tests.support.restic_keys import create_cheap_repository
from tests.support.shop_hosts import view
from tools.rig import postgres
from tools.rig.database import NAMES, VOLUME
from tools.rig.fleet import fleet

pytestmark = pytest.mark.engines

STACK = """
services:
  db:
    image: {image}
    ports: ["5432:5432"]
    volumes: ["data:{target}"]
  web:
    image: {image}
    entrypoint: [sleep, "9999"]
    stop_signal: SIGKILL
    volumes: ["uploads:/uploads"]
volumes:
  data:
  uploads:
x-meshswarm: {{standby: {standby}}}
"""

KEPT = "select setting from pg_settings where name = 'wal_keep_size'"


class Shop(Site):
    def deploy_stack(self, standby):
        (file := self.hosts.folder / "db.yml").write_text(
            STACK.format(**self.of(self.major), standby=standby)
        )
        self.must("deploy", "-p", "t", "-f", file)
        self.rows()

    def enable_backups(self):
        create_cheap_repository(self.hosts.folder / "repository", "passphrase of the test")
        (file := self.hosts.folder / "passphrase").write_text("passphrase of the test")
        options = (f"--passphrase-file={file}", "--schedule=off", "--drill=off")
        self.must("backup", "enable", self.hosts.folder / "repository", *options)

    def archive(self):
        return view(self.hosts).archives[VOLUME].archive

    def upload(self, name):
        self.must("exec", "-T", "t_web", "touch", f"/uploads/{name}")

    def uploads(self):
        return self.must("exec", "-T", "t_web", "ls", "/uploads").split()

    def outrun_checkpoints(self):
        """Go on to new segments, so that a server without the node's setting deletes the old."""
        for statement in ("select pg_switch_wal()", "checkpoint") * 2:
            self.sql(statement)

    def restore(self, *words):
        done = self.cli.try_("backup", "restore", *words, "--yes", timeout_s=240)
        assert done.returncode == 0, done.stderr
        return " ".join(done.stderr.split())


@pytest.fixture(params=[("auto", 18), pytest.param(("false", 14), marks=pytest.mark.long)], ids=str)
def shop(request):
    standby, major = request.param
    assert postgres.install() is None
    assert postgres.install(major) is None
    with fleet(*NAMES, has_pools=True) as hosts:
        image = postgres.official_image(postgres.WRITES, major, POSTGRES_HOST_AUTH_METHOD="trust")
        saved = image.saved(Site.of(major)["image"])
        for engine in hosts.engines.values():
            engine.load(saved)
        made = Shop(hosts, major)
        made.is_mirrored = standby == "auto"
        made.all_ready()
        made.deploy_stack(standby)
        yield made
        sys.stderr.writelines((hosts.folder / f"{name}.log").read_text()[-3_000:] for name in NAMES)


def change_hosts(shop):
    """Let a mirrored database lose its host, and move a plain one."""
    if shop.is_mirrored:
        assert shop.row().copying is Copying.MIRROR
        assert "t_uploads" in shop.row().names
        shop.cut_power(shop.protected()[0])
    else:
        home = view(shop.hosts).held_volumes["t_db.1"].node_id
        other = next(x.name for x in view(shop.hosts).nodes.values() if x.id != home)
        shop.must("volume", "move", VOLUME, "--to", other)
    shop.rows()


def test_any_second_comes_back_across_a_change_of_hosts(shop):
    started = shop.sql("select pg_postmaster_start_time()")
    shop.note("early")
    shop.upload("early")
    shop.enable_backups()
    line = shop.based().recovery.line
    assert started == shop.sql("select pg_postmaster_start_time()")

    assert {} == why_not_archived(view(shop.hosts)), "web only has the image, and no database"

    before = shop.note("before")
    shop.upload("late")
    shop.outrun_checkpoints()
    change_hosts(shop)
    after = shop.note("after")
    shop.sql("drop table notes")

    assert ["early", "before"] == shop.notes("--at", before)
    assert (line, 0) == (shop.archive().line, shop.archive().gap_ms)
    said = shop.restore("t_db", "--at", after)
    assert (["early", "before", "after"], ["early", "late"]) == (shop.notes(), shop.uploads())
    assert 2 == len(re.findall("t_uploads[^:]*: not restored", said)), said
    assert line != shop.based().recovery.line

    said = shop.restore("t", "--at", before)
    assert (["early", "before"], ["early"]) == (shop.notes(), shop.uploads())
    assert re.search("t_uploads[^:]*: as in the backup that began at", said), said

    eventually(lambda: shop.sql(KEPT) != "0")
    shop.must("backup", "disable")
    eventually(lambda: shop.sql(KEPT) == "0" and not view(shop.hosts).archives)
