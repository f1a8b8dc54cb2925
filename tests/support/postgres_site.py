"""A PostgreSQL on three hosts whose standby, version and release a test can change."""

import subprocess
import time
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from meshswarm.model.wal import Archive
from meshswarm.store.lookups.streams import archives_in
from tests.support.dev import eventually
from tests.support.shop_hosts import view
from tools.rig import postgres
from tools.rig.database import NAMES, VOLUME, Database

STACK = """
services:
  db:
    image: {image}
    command: {command}
    environment: {{RELEASE: "{release}"}}
    ports: ["5432:5432"]
    volumes: ["data:{target}"]
    x-meshswarm: {{volumes: {{standby: {standby}}}}}
volumes:
  data:
"""

WAITS = """
select pid, backend_type, backend_start, application_name, state, wait_event, left(query, 20)
from pg_stat_activity
"""


class Site(Database):
    def __init__(self, hosts, major):
        super().__init__(hosts)
        self.major, self.other_major = major, 14 if major == 18 else 18
        self.values = self.of(major) | {"command": "postgres", "release": 1, "standby": "false"}

    @staticmethod
    def of(major):
        return {"image": f"meshswarm-test/postgres:{major}", "target": postgres.volume_of(major)}

    def try_up(self, **changes):
        (file := self.hosts.folder / "db.yml").write_text(STACK.format(**self.values | changes))
        done = self.cli.try_("deploy", "-p", "t", "-f", str(file), timeout_s=240)
        self.values |= {} if done.returncode else changes
        return done

    def up(self, **changes):
        done = self.try_up(**changes)
        assert done.returncode == 0, done.stderr
        self.rows()
        return done.stderr

    def must(self, *words):
        done = self.cli.try_(*map(str, words), timeout_s=240)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def sql(self, statement, host=None):
        address = self.hosts.rig.address(host := host or min({*NAMES} - self.dark))
        command = postgres.client("psql", address, "-XqAtc", statement)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as psql:
            with suppress(subprocess.TimeoutExpired):
                output = psql.communicate(timeout=120)[0]
            if psql.returncode is None:
                state = self.state(address)
                psql.kill()
                pytest.fail(f"{statement} hangs\n{state}", pytrace=False)
        if psql.returncode:
            flows = f"nft list table ip meshswarm; conntrack -L -p tcp --dport {postgres.PORT}"
            kernel = self.hosts.rig.run(host, "sh", "-c", flows)
            pytest.fail(f"{statement} fails\n{kernel}\n{self.state(address)}")
        return output.strip()

    def state(self, address):
        """Return a few lines on the server's waits, its tasks and its last words."""
        tasks = self.cli.try_("ps", "--all", "t_db").stdout
        server = self.cli.try_("logs", "--tail=6", "t_db").stdout.splitlines()[-6:]
        return "\n".join((str(postgres.query(address, WAITS)), tasks, *server))

    def note(self, word):
        """Write a row, and return a second in which it was the last one."""
        self.sql(
            f"create table if not exists notes (word text); insert into notes values ('{word}')"
        )
        at = f"{datetime.now(UTC):%FT%TZ}"
        time.sleep(1)
        return at

    def notes(self, *options):
        if not options:
            self.rows()
            return self.sql("table notes").split()
        psql = ("psql", "-U", "postgres", "-XAtc", "table notes")
        return self.must("backup", "open", "t_db", *options, "--", *psql).split()

    def based(self):
        """Wait for a backup of the present line, and return the database's part of the newest."""

        def parts():
            present = view(self.hosts)
            line = archives_in(present).get(VOLUME, Archive()).line
            rows = sorted(present.backups.items())
            ended = (x for _, row in rows[-1:] if row.ended_at_ms for x in row.parts)
            return [part for part in ended if part.recovery and part.recovery.line == line]

        eventually(parts)
        return parts()[0]

    def lost(self, writer):
        return {write.number for write in writer.confirmed} - self.rows()
