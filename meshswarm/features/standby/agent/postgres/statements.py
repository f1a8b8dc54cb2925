"""The statements with which a node asks and prepares a primary. Each prints one line of JSON."""

import hashlib
import hmac
from base64 import b64encode

from meshswarm.features.standby.launch import JUDGED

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
set synchronous_commit = on;
select (extract(epoch from clock_timestamp()) * 1000)::bigint as at_ms,
  pg_create_restore_point('{name}') - '0/0' as position, pg_current_xact_id() \\gset
select jsonb_build_object(
  'commits', pg_current_snapshot()::text,
  'at_ms', :at_ms, 'position', :position, 'flushed', pg_current_wal_flush_lsn() - '0/0',
  'timeline', timeline_id) from pg_control_checkpoint()
"""
"""The commit makes the point durable, also on the standby."""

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
