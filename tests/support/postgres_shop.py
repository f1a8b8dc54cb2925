"""A project whose PostgreSQL has an init script, and a login that only root can read."""

import os
import shlex
import subprocess
import sys

from attrs import evolve

from tests.support.shop_hosts import view
from tools.rig import postgres
from tools.rig.database import Database

SHOP = """
name: shop
services:
  web: {{image: "shop-db:14", entrypoint: [sleep, "9999"], stop_signal: SIGKILL}}
  db:
    image: shop-db:{tag}
    command: -c shared_preload_libraries=pg_stat_statements
    environment:
      POSTGRES_DB: shop
      POSTGRES_USER_FILE: /run/secrets/user
      POSTGRES_PASSWORD_FILE: /run/secrets/password
      POSTGRES_INITDB_ARGS: --auth-local=scram-sha-256 --auth-host=scram-sha-256
    secrets: [{{source: user, mode: 0400}}, {{source: password, mode: 0400}}]
    volumes: ["data{major}:{target}"]
    x-meshswarm: {{volumes: {{standby: postgres}}}}
secrets:
  user: {{file: user}}
  password: {{file: password}}
volumes:
  data{major}:
"""

SEED = """
create extension pg_stat_statements;
create role clerk;
create table users (id int primary key);
create table orders (buyer int references users);
create unlogged table sessions ();
insert into users values (0);
"""


def shop_image(major, glibc):
    layer, home = postgres.layer_of(SEED, major), postgres.home_of(major)
    for path in (*home.glob("lib/pg_stat_st*"), *home.glob("share/extension/pg_stat_st*")):
        layer.copy(path)
    layer.file("/usr/local/bin/getconf", f"#!/bin/sh\necho glibc {glibc}", mode=0o755)
    return evolve(postgres.official_image(major=major), layer=layer.close())


class Shop(Database):
    LOGIN = ("-e", "PGPASSWORD=it's secret")

    def __init__(self, hosts):
        super().__init__(hosts)
        self.folder, self.major = hosts.folder / "shop", 14
        self.folder.mkdir()
        (self.folder / "user").write_text("anna\n")
        (self.folder / "password").write_text("it's secret\n")

    def row(self):
        rows = view(self.hosts).volume_sets.values()
        return next(group for group in rows if f"shop_data{self.major}" in group.names)

    def choose(self, major, tag):
        self.major, target = major, postgres.volume_of(major)
        (self.folder / "compose.yaml").write_text(SHOP.format(major=major, tag=tag, target=target))

    def shell(self, script, *, fails=False):
        program = f'meshswarm() {{ "{sys.executable}" -m meshswarm "$@"; }}'
        script = script.replace("-U postgres", "-U anna")
        script = script.replace("exec -T", f"exec -T {shlex.join(self.LOGIN)}")
        done = subprocess.run(
            ["bash", "-ec", f"{program}\n{script}"],
            cwd=self.folder,
            env={**os.environ, "MESHSWARM_CONTEXT": str(self.cli.context)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert fails == bool(done.returncode), done.stderr
        return done

    def sql(self, *statements):
        options = shlex.join(f"-c{statement}" for statement in statements)
        psql = f"meshswarm exec -T db psql -U anna -qAt -v ON_ERROR_STOP=1 {options} shop"
        return self.shell(psql).stdout.split()
