"""Ask a running server with its own `psql`, as the superuser that the official image creates."""

import asyncio
import hashlib
import hmac
import json
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from meshswarm.agent.runtimes.docker.containers.pipes import CommandPipe
from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent.postgres.containers import Containers, complaint_in
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder
from meshswarm.features.standby.launch import JUDGED
from meshswarm.model.pipe import PipeKind, PipeRequest

ANSWER_S = 10.0
MAX_ANSWER_BYTES = 256 << 10
MAX_LOGIN_BYTES = 4096

_SCRIPT = """
[ -z "$POSTGRES_USER_FILE" ] || POSTGRES_USER=$(cat "$POSTGRES_USER_FILE")
[ -z "$POSTGRES_PASSWORD_FILE" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE" 2>&-)
export PGUSER="${POSTGRES_USER:-postgres}" PGPASSWORD="$POSTGRES_PASSWORD" PGCLIENTENCODING=UTF8
unset PGOPTIONS PGSERVICE PGHOSTADDR
exec psql --no-psqlrc --no-password -qAt --set ON_ERROR_STOP=1 "$0"
"""

_FILES = "POSTGRES_USER_FILE", "POSTGRES_PASSWORD_FILE"

_QUIET = """
set search_path = pg_catalog; set synchronous_commit = local; set statement_timeout = 0;
set idle_session_timeout = 0; set default_transaction_read_only = off; set log_statement = none;
set log_min_duration_statement = -1; set log_duration = off; set log_min_messages = fatal;
select 0
"""


class Psql:
    """One session. It is useless after its first error."""

    def __init__(self, pipe: CommandPipe) -> None:
        self._pipe = pipe

    async def ask(self, statements: str, timeout_s: float | None = ANSWER_S) -> Any:
        """Run statements, and return the JSON line that the last prints. Raises `Unavailable`."""
        self._pipe.put(f"{statements};\n".encode())
        output = errors = b""
        try:
            async with asyncio.timeout(timeout_s):
                while not output.endswith(b"\n") and len(output) < MAX_ANSWER_BYTES:
                    if (piece := await self._pipe.read()) is None:
                        why = complaint_in(errors.decode(errors="replace"))
                        raise Unavailable(f"the node cannot ask PostgreSQL: {why}")
                    if piece.stream == "stderr":
                        errors = (errors + piece.data)[-MAX_ANSWER_BYTES:]
                    else:
                        output += piece.data
            return json.loads(output)
        except TimeoutError:
            raise Unavailable(f"PostgreSQL has not answered within {timeout_s:g} s") from None
        except ValueError:
            raise Unavailable(f"PostgreSQL has answered {output[:100]!r}") from None


@asynccontextmanager
async def session(
    containers: Containers,
    container: str,
    data: DataFolder,
    database: str = "postgres",
    *,
    is_sender: bool = False,
) -> AsyncIterator[Psql]:
    """Yield a session with the server of this container and data.

    A WAL sender (`is_sender`) does not count against `max_connections`, or delay a shutdown.
    """
    calls = containers.calls
    if (listener := await calls.run(data.listener)) is None:
        raise Unavailable("PostgreSQL takes no connections")
    target = f"application_name=meshswarm{' replication=database' if is_sender else ''}"
    request = PipeRequest(
        kind=PipeKind.RUN,
        argv=("sh", "-c", _SCRIPT, target),
        has_input=True,
        user="{}:{}".format(*await calls.run(data.owner)),
        variables=(
            f"PGHOST={listener.socket_folder or '127.0.0.1'}",
            f"PGPORT={listener.port}",
            f"PGDATABASE={database}",
            *await _login_from_files(containers, container),
        ),
    )
    async with _started(containers, container, request) as pipe:  # psql ends with its input
        psql = Psql(pipe)
        await psql.ask(_QUIET)
        yield psql


async def _login_from_files(containers: Containers, container: str) -> list[str]:
    """Read the login's files as the entrypoint's user, and return the variables that replace them.

    `psql` runs as the primary of the data, for peer authentication, and may be unable to read them.
    """
    variables: list[str] = []
    try:
        async with asyncio.timeout(ANSWER_S):
            found = await containers.running(container)
            given = dict(x.partition("=")[::2] for x in (found and found["Config"]["Env"]) or ())
            for name in filter(given.get, _FILES):
                if value := await _content(containers, container, given[name]):
                    variables += f"{name}=", f"{name.removesuffix('_FILE')}={value}"
    except TimeoutError:
        raise Unavailable(f"the engine has not shown the login within {ANSWER_S:g} s") from None
    return variables


async def _content(containers: Containers, container: str, path: str) -> str:
    """Return a file's text as a shell reads it; "" if the container's user cannot read it."""
    request = PipeRequest(kind=PipeKind.RUN, argv=("head", "-c", str(MAX_LOGIN_BYTES), path))
    content = b""
    async with _started(containers, container, request) as pipe:
        while len(content) <= MAX_LOGIN_BYTES and (piece := await pipe.read()) is not None:
            content += piece.data if piece.stream == "stdout" else b""
        is_read = await pipe.end() == 0
    return content.decode(errors="replace").replace("\0", "").rstrip("\n") if is_read else ""


@asynccontextmanager
async def _started(
    containers: Containers, container: str, request: PipeRequest
) -> AsyncIterator[CommandPipe]:
    calls, engine = containers.calls, containers.engine
    try:
        async with asyncio.timeout(ANSWER_S):
            made, connection = await calls.run(engine.open_exec, container, request)
    except TimeoutError:
        raise Unavailable(f"the engine has not started psql within {ANSWER_S:g} s") from None
    with CommandPipe(engine, calls, made, connection) as pipe:
        yield pipe


# --- statements that ask and prepare a primary, each of which prints one line of JSON -------------

ROLE = "meshswarm_standby"

HBA_LINE = f"host replication {ROLE} all scram-sha-256"

SCRAM_ROUNDS = 4096
"""PostgreSQL's default."""

CARRIED = (
    *("shared_preload_libraries", "max_prepared_transactions", "max_locks_per_transaction"),
    *("max_connections", "track_commit_timestamp", "wal_level", "wal_log_hints", "max_wal_size"),
    "min_wal_size",
)
"""The settings that a server needs to replay the WAL without losing a part of it."""

PREPARE = f"""
select 'create role {ROLE}' where to_regrole('{ROLE}') is null \\gexec
alter role {ROLE} login replication password '{{verifier}}';
select jsonb_object_agg(name, setting) from pg_settings where name in {CARRIED}
"""

FACTS = f"""
select jsonb_build_object(
  'settings', (
    select jsonb_object_agg(name, reset_val) from pg_settings
    where name in {JUDGED} or name = 'synchronous_standby_names' and source <> 'default'
      and sourcefile is distinct from '{{own_file}}'),
  'config_file', current_setting('config_file'),
  'hba_file', current_setting('hba_file'),
  'data_directory', current_setting('data_directory'),
  'is_admitted', exists (select from pg_hba_file_rules where '{ROLE}' = any (user_name)))
"""
"""These change only with a reload, and are costly to read."""

ARCHIVE_FACTS = f"""
select jsonb_build_object(
  'carried', (select jsonb_object_agg(name, setting) from pg_settings where name in {CARRIED}),
  'is_standby', pg_is_in_recovery(),
  'senders', current_setting('max_wal_senders')::int,
  'may_alter', current_setting('allow_alter_system', true) is distinct from 'off',
  'kept_mb', setting::int,
  'sets_kept', source = 'command line' or exists (
    select from pg_file_settings file where lower(file.name) = 'wal_keep_size'
      and file.setting !~ '^0x'))
from pg_settings where name = 'wal_keep_size'
"""
"""These facts decide whether a server without a stream can be archived."""

LOOK = f"""
select jsonb_build_object(
  'position', pg_current_wal_flush_lsn() - '0/0',
  'loaded', pg_conf_load_time(),
  'names', current_setting('synchronous_standby_names'),
  'role', (select hashtext(one::text) from pg_authid one where rolname = '{ROLE}'),
  'has_tablespaces', (select count(*) > 2 from pg_tablespace),
  'is_in_the_way', exists (
    select from pg_stat_activity where state = 'active' and query ~* '^\\s*\\w+\\s+database')
    and exists (
      select from pg_locks, pg_database d where classid = 'pg_database'::regclass
        and objid = d.oid and datname = current_database() and mode <> 'RowExclusiveLock'),
  'links', (
    select coalesce(jsonb_object_agg(application_name, jsonb_build_object(
      'flushed', flush_lsn - '0/0', 'replayed', coalesce(replay_lsn - '0/0', 0),
      'rank', sync_priority, 'reply', coalesce(reply_time::text, '')
    ) order by backend_start), '{{}}')
    from pg_stat_replication where usename = '{ROLE}' and flush_lsn is not null),
  'ended', (
    select count(pg_terminate_backend(pid)) from pg_stat_replication old
    where usename = '{ROLE}' and sync_priority > 0 and backend_start < any (
      select backend_start from pg_stat_replication
      where application_name = old.application_name and usename = old.usename)))
"""
"""This also ends a standby's former connection, for which commits would go on waiting."""

SETTLE = "checkpoint; select pg_current_wal_flush_lsn() - '0/0'"
"""Commits wait only once the checkpointer has read the setting, which a checkpoint proves."""

MARK = """
set synchronous_commit = {commit};
select (extract(epoch from clock_timestamp()) * 1000)::bigint as at_ms,
  pg_create_restore_point('{name}') - '0/0' as position, pg_current_xact_id() \\gset
select jsonb_build_object(
  'commits', pg_current_snapshot()::text,
  'at_ms', :at_ms, 'position', :position, 'flushed', pg_current_wal_flush_lsn() - '0/0',
  'timeline', timeline_id) from pg_control_checkpoint()
"""
"""The commit makes the point durable. With `on`, it also waits for the standby."""

COMMITS = "select to_jsonb(pg_current_snapshot()::text)"
"""Changes with each commit that has written something."""


REMARKS = """
select to_regproc('pg_database_collation_actual_version') is not null as has_versions \\gset
select jsonb_build_object(
  'resorted', array(
\\if :has_versions
    select datname from pg_database
    where datcollversion <> pg_database_collation_actual_version(oid) order by 1 limit 3
\\else
    select '' where false
\\endif
  ),
  'databases', array(
    select datname from pg_database where datallowconn and not datistemplate order by 1 limit 20),
  'kept', array(
    select current_setting(name) from pg_settings
    where name = 'wal_keep_size' and sourcefile !~ 'wal.conf$'),
  'slots', array(select slot_name from pg_replication_slots where not temporary order by 1 limit 3),
  'weak', array(
    select coalesce(rolname, datname, 'all roles') from pg_db_role_setting
      left join pg_roles r on r.oid = setrole left join pg_database d on d.oid = setdatabase,
      unnest(setconfig) one
    where one ~* '^synchronous_commit=(off|false|no|0|local|remote_write)' order by 1 limit 3))
"""
"""PostgreSQL 14 does not record the version of a database's collation."""

UNLOGGED = """
select to_jsonb(array(
  select relname from pg_class where relpersistence = 'u' and relkind = 'r' order by 1 limit 3))
"""

START_BASE = {
    False: "select pg_backup_start('meshswarm', true) - '0/0'",
    True: "select pg_start_backup('meshswarm', true, false) - '0/0'",
}
STOP_BASE = {
    False: "select to_jsonb(labelfile) from pg_backup_stop(false)",
    True: "select to_jsonb(labelfile) from pg_stop_backup(false, false)",
}
"""The key is True for PostgreSQL 14. Version 15 renamed these functions."""


def verifier_of(password: str) -> str:
    """Return the SCRAM verifier (RFC 5802) of a random ASCII password, as PostgreSQL stores it.

    Extensions such as `pg_stat_statements` keep the text of statements, so none has the password.
    The salt is derived, so that they keep only one such text.
    """
    salt = hmac.digest(password.encode(), b"salt", "sha256")[:16]
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, SCRAM_ROUNDS)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    parts = (b64encode(value).decode() for value in (salt, stored_key, server_key))
    return "SCRAM-SHA-256${}:{}${}:{}".format(SCRAM_ROUNDS, *parts)
