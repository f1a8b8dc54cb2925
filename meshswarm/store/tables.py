"""List the tables of the state. The class of a table's rows is imported on first use."""

from collections.abc import Callable, Mapping
from enum import Enum
from importlib import import_module
from operator import attrgetter
from typing import Any

from attrs import frozen


class Table(Enum):
    """The tables that clients can read and watch."""

    NODES = "nodes"
    SERVICES = "services"
    REVISIONS = "revisions"
    STACKS = "stacks"
    TASKS = "tasks"
    CONFIGS = "configs"
    ROLLOUTS = "rollouts"
    SECRETS = "secrets"
    KEPT_FILES = "kept_files"
    SECRETS_KEYS = "secrets_keys"
    RUNS = "runs"
    JOBS = "jobs"
    HELD_VOLUMES = "held_volumes"
    MEMBERS = "members"
    JOIN_TOKENS = "join_tokens"
    CLUSTER_LOCKS = "cluster_locks"
    NETWORKS = "networks"
    HTTP_ENTRIES = "http_entries"
    CERTIFICATES = "certificates"
    CREDENTIALS = "credentials"
    DOCKER_SWARMS = "docker_swarms"
    REGISTRY_LOGINS = "registry_logins"
    IMAGES = "images"
    VOLUME_TRANSFERS = "volume_transfers"
    POSTED_SERVICES = "posted_services"
    DECLARED_NETWORKS = "declared_networks"
    ALERT_RECEIVERS = "alert_receivers"
    ALERTS = "alerts"
    NOTIFICATIONS = "notifications"
    SCALINGS = "scalings"
    NODE_POOLS = "node_pools"
    OWNERS = "owners"
    STACK_REVISIONS = "stack_revisions"
    VOLUME_SETS = "volume_sets"
    BACKUP_PLANS = "backup_plans"
    BACKUPS = "backups"
    RESTORES = "restores"
    LAST_WORDS = "last_words"
    GIT_SOURCES = "git_sources"
    GIT_STACKS = "git_stacks"
    OBSERVATIONS = "observations"
    CLUSTER_DEFAULTS = "cluster_defaults"
    ARCHIVES = "archives"

    __hash__ = object.__hash__
    """Hash by identity. `Enum` hashes the name in Python, which is slow for every changed key."""


@frozen
class PlainTable:
    """A table without indexes: the class of its rows in `model`, and the key of a row."""

    module: str
    class_name: str
    key_of: Callable[[Any], str]

    @property
    def kind(self) -> Any:
        """Return the class of the rows."""
        return _in_model(self.module, self.class_name)


def _in_model(module: str, name: str) -> Any:
    return getattr(import_module(f"meshswarm.model.{module}"), name)


def _constant(module: str, name: str) -> Callable[[Any], str]:
    return lambda _: _in_model(module, name)


PLAIN_TABLES: Mapping[Table, PlainTable] = {
    Table.HELD_VOLUMES: PlainTable("volume", "HeldVolumes", attrgetter("key")),
    Table.MEMBERS: PlainTable("member", "Member", attrgetter("id")),
    Table.JOIN_TOKENS: PlainTable("member", "JoinToken", attrgetter("id")),
    Table.CLUSTER_LOCKS: PlainTable("cluster", "ClusterLock", attrgetter("key_id")),
    Table.NETWORKS: PlainTable("network", "Network", attrgetter("name")),
    Table.HTTP_ENTRIES: PlainTable("entry", "HttpEntry", _constant("entry", "ENTRY")),
    Table.CERTIFICATES: PlainTable("entry", "Certificate", attrgetter("name")),
    Table.CREDENTIALS: PlainTable("credential", "Credential", attrgetter("id")),
    Table.DOCKER_SWARMS: PlainTable("docker_objects", "DockerSwarm", attrgetter("name")),
    Table.REGISTRY_LOGINS: PlainTable("registry", "RegistryLogin", attrgetter("host")),
    Table.IMAGES: PlainTable("image", "Image", attrgetter("digest")),
    Table.VOLUME_TRANSFERS: PlainTable("volume_transfer", "VolumeTransfer", attrgetter("id")),
    Table.POSTED_SERVICES: PlainTable("docker_objects", "PostedService", attrgetter("service_id")),
    Table.DECLARED_NETWORKS: PlainTable(
        "docker_objects", "DeclaredNetwork", attrgetter("use.name")
    ),
    Table.ALERT_RECEIVERS: PlainTable("alert", "Receiver", attrgetter("name")),
    Table.ALERTS: PlainTable("alert", "Alert", attrgetter("key")),
    Table.NOTIFICATIONS: PlainTable("alert", "Notification", attrgetter("id")),
    Table.SCALINGS: PlainTable("autoscale", "Scaling", attrgetter("service_id")),
    Table.NODE_POOLS: PlainTable("node_pool", "NodePool", attrgetter("name")),
    Table.OWNERS: PlainTable("stack", "Owner", attrgetter("key")),
    Table.STACK_REVISIONS: PlainTable("stack_revision", "StackRevision", attrgetter("key")),
    Table.VOLUME_SETS: PlainTable("volume_group", "VolumeGroup", attrgetter("id")),
    Table.BACKUP_PLANS: PlainTable("backup", "BackupPlan", _constant("backup", "PLAN")),
    Table.BACKUPS: PlainTable("backup", "Backup", attrgetter("id")),
    Table.RESTORES: PlainTable("backup", "Restore", attrgetter("id")),
    Table.LAST_WORDS: PlainTable("kept_logs", "LastWords", attrgetter("task.id")),
    Table.GIT_SOURCES: PlainTable("git", "GitSource", attrgetter("name")),
    Table.GIT_STACKS: PlainTable("git", "GitStack", attrgetter("name")),
    Table.OBSERVATIONS: PlainTable("vitals", "Observation", attrgetter("service_id")),
    Table.CLUSTER_DEFAULTS: PlainTable(
        "cluster", "ClusterDefaults", _constant("cluster", "DEFAULTS")
    ),
    Table.ARCHIVES: PlainTable("wal", "ArchivedVolume", attrgetter("volume")),
}
"""Add a new table at the end, since snapshots contain its position. It also needs a line in
`Table`, `View`, `rows.PlainRow` and `feed.Delta`."""
