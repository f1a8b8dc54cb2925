"""A release is tried on a copy of production's rows, with PostgreSQL and without a repository."""

import sys

import pytest

from tests.support.dev import Dev, eventually
from tools.rig import postgres
from tools.rig.fleet import fleet

pytestmark = pytest.mark.engines

STACK = """
x-meshswarm: {{standby: auto}}
x-common: &common
  image: postgres:17
  environment: {{POSTGRES_HOST_AUTH_METHOD: trust, PGHOST: db, PGUSER: postgres}}
services:
  db:
    image: postgres:17
    environment: {{POSTGRES_HOST_AUTH_METHOD: trust}}
    volumes: [rows:{data}]
    healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}}
  migrate:
    <<: *common
    command: [psql, -v, ON_ERROR_STOP=1, -f, /schema.sql]
    configs: [{{source: schema, target: /schema.sql}}]
    restart: "no"
    depends_on: {{db: {{condition: service_healthy}}}}
  web:
    <<: *common
    command: [sh, -c, "echo {release} >> /files/starts; {needs} && exec httpd -f"]
    stop_signal: SIGKILL
    volumes: [files:/files]
    working_dir: /www
    configs: [{{source: page, target: /www/cgi-bin/page, mode: 0555}}]
    labels: ["traefik.http.routers.web.rule=Host(`shop.test`) && Path(`/cgi-bin/page`)"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    x-meshswarm: {{probes: {{readiness: {{tcp: {{port: 80}}, interval: 1s}}}}}}
  on-host:
    <<: *common
    command: [httpd, -f, -p, "8080"]
    stop_signal: SIGKILL
    network_mode: host
    x-meshswarm: {{backup: {{drill: false}}, volumes: {{standby: false}}}}
configs:
  schema: {{content: "create table if not exists users (name text); {more}"}}
  page:
    content: |
      #!/bin/sh
      [ $$HTTP_HOST = shop.test ] && printf 'HTTP/1.0 {status}\\r\\n\\r\\n'
volumes: {{rows: , files: }}
"""
INDEX = "create unique index if not exists names on users (name);"


@pytest.mark.parametrize("has_bad_page", [False, pytest.param(True, marks=pytest.mark.long)])
def test_an_index_that_fails_on_the_real_rows_never_reaches_production(has_bad_page):
    assert postgres.install() is None
    with fleet("a", has_pools=True) as hosts:
        dev, engine = Dev(hosts.folder), hosts.engines["a"]
        engine.load(postgres.official_image().saved("postgres:17"))
        file = hosts.folder / "shop.yml"

        def run(*words, release="one", more="", needs="true", status="200 OK"):
            fields = {"release": release, "more": more, "needs": needs, "status": status}
            file.write_text(STACK.format(data=postgres.DATA, **fields))
            done = dev.try_(*words, "-f", str(file), "-p", "shop", timeout_s=240)
            sys.stderr.write(done.stderr)
            return done.returncode, done.stderr

        def inside(service, *words):
            (task,) = hosts.running(f"shop_{service}")
            return engine.docker("exec", task.id, *words)

        def sql(statement):
            return inside("db", "psql", "-U", "postgres", "-Atc", statement)

        def everything():
            containers = engine.docker("ps", "-aq").split()
            copies, configs = dev.rows("backup", "ls", "shop"), dev.rows("config", "ls")
            return containers, engine.docker("volume", "ls", "-q"), copies, configs

        code, said = run("plan", "--rehearse", more=INDEX)
        assert (0, True) == (code, "; shop_migrate took" in said)
        assert run("up", "-d")[0] == 0
        sql("insert into users values ('anna'), ('anna')")
        eventually(lambda: dev.try_("volume", "snapshot", "create", "shop_rows").returncode == 0)
        before = everything()

        code, said = run("up", "-d", release="two", more=INDEX)
        assert (1, True) == (code, "the release has failed its rehearsal: shop_migrate" in said)
        assert "Key (name)=(anna) is duplicated" in said
        assert before == everything()

        sql("delete from users")
        if has_bad_page:
            code, said = run("up", "-d", more=INDEX, status="500 Oops")
            assert (1, True) == (code, "/cgi-bin/page to shop_web gets the status 500" in said)
        starts = inside("web", "cat", "/files/starts")
        code, said = run("up", "-d", release="two", more=INDEX)
        assert (0, True) == (code, "the rehearsal has passed" in said)
        assert "1 route answered" in said
        assert f"{starts}\ntwo" == inside("web", "cat", "/files/starts")
        assert "names" == sql("select indexname from pg_indexes where tablename = 'users'")

        call = f"nc -w 2 {hosts.rig.address('a')} 8080 -e true"  # the copy cannot reach its host
        assert run("up", "-d", "--no-rehearse", more=INDEX, needs=call)[0] == 0
        code, said = run("up", "-d", release="three", more=f"{INDEX} select 1;", needs=call)
        assert (0, True) == (code, "goes on, but the result of the rehearsal is unknown" in said)
