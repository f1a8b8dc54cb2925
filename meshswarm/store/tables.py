"""List the tables of the state, and the classes of their rows."""

from collections.abc import Callable, Mapping
from enum import Enum
from operator import attrgetter
from typing import Any

from attrs import frozen

from meshswarm.model.alert import Alert, Notification, Receiver
from meshswarm.model.autoscale import Scaling
from meshswarm.model.backup import PLAN, Backup, BackupPlan, Restore
from meshswarm.model.cluster_defaults import DEFAULTS, ClusterDefaults
from meshswarm.model.cluster_lock import ClusterLock
from meshswarm.model.config import Config
from meshswarm.model.credential import Credential
from meshswarm.model.docker_objects import DeclaredNetwork, PostedService
from meshswarm.model.docker_swarm import DockerSwarm
from meshswarm.model.entry import ENTRY, Certificate, HttpEntry
from meshswarm.model.file import KeptFile, Secret, SecretsKey
from meshswarm.model.git import GitSource, GitStack
from meshswarm.model.image import Image
from meshswarm.model.job import Job, Run
from meshswarm.model.last_words import LastWords
from meshswarm.model.member import JoinToken, Member
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.model.node_pool import NodePool
from meshswarm.model.registry import RegistryLogin
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Owner, Stack
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.standby import VolumeSet
from meshswarm.model.task import Task
from meshswarm.model.vitals import Observation
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.outcome import ClientSession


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

    __hash__ = object.__hash__
    """Hash by identity. `Enum` hashes the name in Python, which is slow for every changed key."""


PlainRow = (
    HeldVolumes
    | Member
    | JoinToken
    | ClusterLock
    | Network
    | HttpEntry
    | Certificate
    | Credential
    | DockerSwarm
    | RegistryLogin
    | Image
    | VolumeTransfer
    | PostedService
    | DeclaredNetwork
    | Receiver
    | Alert
    | Notification
    | Scaling
    | NodePool
    | Owner
    | StackRevision
    | VolumeSet
    | BackupPlan
    | Backup
    | Restore
    | LastWords
    | GitSource
    | GitStack
    | Observation
    | ClusterDefaults
)
"""The rows of tables without indexes. Add new ones at the end: snapshots contain the position."""

Row = (
    Node
    | Service
    | Revision
    | Stack
    | Task
    | ClientSession
    | Config
    | Rollout
    | Secret
    | KeptFile
    | SecretsKey
    | Run
    | Job
    | PlainRow
)
"""The rows that the tables hold."""


@frozen
class PlainTable:
    """A table without indexes: the class of its rows, and the key of a row."""

    kind: type[PlainRow]
    key_of: Callable[[Any], str]


PLAIN_TABLES: Mapping[Table, PlainTable] = {
    Table.HELD_VOLUMES: PlainTable(HeldVolumes, attrgetter("key")),
    Table.MEMBERS: PlainTable(Member, attrgetter("id")),
    Table.JOIN_TOKENS: PlainTable(JoinToken, attrgetter("id")),
    Table.CLUSTER_LOCKS: PlainTable(ClusterLock, attrgetter("key_id")),
    Table.NETWORKS: PlainTable(Network, attrgetter("name")),
    Table.HTTP_ENTRIES: PlainTable(HttpEntry, lambda _: ENTRY),
    Table.CERTIFICATES: PlainTable(Certificate, attrgetter("name")),
    Table.CREDENTIALS: PlainTable(Credential, attrgetter("id")),
    Table.REGISTRY_LOGINS: PlainTable(RegistryLogin, attrgetter("host")),
    Table.IMAGES: PlainTable(Image, attrgetter("digest")),
    Table.VOLUME_TRANSFERS: PlainTable(VolumeTransfer, attrgetter("id")),
    Table.POSTED_SERVICES: PlainTable(PostedService, attrgetter("service_id")),
    Table.DECLARED_NETWORKS: PlainTable(DeclaredNetwork, attrgetter("use.name")),
    Table.DOCKER_SWARMS: PlainTable(DockerSwarm, attrgetter("name")),
    Table.ALERT_RECEIVERS: PlainTable(Receiver, attrgetter("name")),
    Table.ALERTS: PlainTable(Alert, attrgetter("key")),
    Table.NOTIFICATIONS: PlainTable(Notification, attrgetter("id")),
    Table.SCALINGS: PlainTable(Scaling, attrgetter("service_id")),
    Table.NODE_POOLS: PlainTable(NodePool, attrgetter("name")),
    Table.OWNERS: PlainTable(Owner, attrgetter("key")),
    Table.STACK_REVISIONS: PlainTable(StackRevision, attrgetter("key")),
    Table.VOLUME_SETS: PlainTable(VolumeSet, attrgetter("id")),
    Table.BACKUP_PLANS: PlainTable(BackupPlan, lambda _: PLAN),
    Table.BACKUPS: PlainTable(Backup, attrgetter("id")),
    Table.RESTORES: PlainTable(Restore, attrgetter("id")),
    Table.LAST_WORDS: PlainTable(LastWords, attrgetter("task.id")),
    Table.GIT_SOURCES: PlainTable(GitSource, attrgetter("name")),
    Table.GIT_STACKS: PlainTable(GitStack, attrgetter("name")),
    Table.OBSERVATIONS: PlainTable(Observation, attrgetter("service_id")),
    Table.CLUSTER_DEFAULTS: PlainTable(ClusterDefaults, lambda _: DEFAULTS),
}
"""A new table needs a line here, in `Table`, `View` and `PlainRow`, and in `feed.Delta`."""
