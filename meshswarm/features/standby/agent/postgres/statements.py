"""The statements with which a node asks and prepares a primary. Each prints one line of JSON."""

from meshswarm.features.standby.launch import JUDGED

ROLE = "meshswarm_standby"

HBA_LINE = f"host replication {ROLE} all scram-sha-256"

CARRIED = (
    *("shared_preload_libraries", "max_prepared_transactions", "max_locks_per_transaction"),
    *("max_connections", "track_commit_timestamp", "wal_level", "wal_log_hints", "max_wal_size"),
    "min_wal_size",
)
"""The settings that a server needs to replay the WAL without losing a part of it."""

PREPARE = f"""
select 'create role {ROLE}' where to_regrole('{ROLE}') is null \\gexec
set password_encryption = 'scram-sha-256';
alter role {ROLE} login replication password '{{password}}';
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
select jsonb_build_object(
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
