"""Keep a watcher's copy of some tables up to date with deltas.

A watcher holds a `View` of the tables that it asked for, and applies each `Delta` to it. Deltas
contain whole rows. A watcher that missed some gets a fresh copy.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice

from attrs import frozen

from meshswarm.formats import codec
from meshswarm.formats.codec import Undecodable
from meshswarm.ids import Index, JobId, NodeId, ServiceId, TaskId, Term
from meshswarm.model.alert import Alert, Notification, Receiver
from meshswarm.model.autoscale import Scaling
from meshswarm.model.backup import Backup, BackupPlan, Restore
from meshswarm.model.cluster import ClusterDefaults, ClusterLock
from meshswarm.model.credential import Credential
from meshswarm.model.docker_objects import DeclaredNetwork, DockerSwarm, PostedService
from meshswarm.model.entry import Certificate, HttpEntry
from meshswarm.model.file import Config, KeptFile, Secret, SecretsKey
from meshswarm.model.git import GitSource, GitStack
from meshswarm.model.image import Image
from meshswarm.model.job import Job, Run
from meshswarm.model.kept_logs import LastWords
from meshswarm.model.member import JoinToken, Member
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.model.node_pool import NodePool
from meshswarm.model.registry import RegistryLogin
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Owner, Stack
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.model.vitals import Observation
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.model.wal import ArchivedVolume
from meshswarm.store.persistent_map import Map
from meshswarm.store.tables import PLAIN_TABLES
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Key, Table, View
from meshswarm.store.view_encoding import decode_view


@frozen(kw_only=True)
class Delta:
    """The rows that were written or deleted up to `index`."""

    index: Index
    term: Term
    clock_ms: int
    nodes: tuple[Node, ...] = ()
    services: tuple[Service, ...] = ()
    revisions: tuple[Revision, ...] = ()
    stacks: tuple[Stack, ...] = ()
    tasks: tuple[Task, ...] = ()
    configs: tuple[Config, ...] = ()
    rollouts: tuple[Rollout, ...] = ()
    secrets: tuple[Secret, ...] = ()
    kept_files: tuple[KeptFile, ...] = ()
    secrets_keys: tuple[SecretsKey, ...] = ()
    runs: tuple[Run, ...] = ()
    jobs: tuple[Job, ...] = ()
    held_volumes: tuple[HeldVolumes, ...] = ()
    volume_transfers: tuple[VolumeTransfer, ...] = ()
    members: tuple[Member, ...] = ()
    join_tokens: tuple[JoinToken, ...] = ()
    cluster_locks: tuple[ClusterLock, ...] = ()
    networks: tuple[Network, ...] = ()
    http_entries: tuple[HttpEntry, ...] = ()
    certificates: tuple[Certificate, ...] = ()
    credentials: tuple[Credential, ...] = ()
    docker_swarms: tuple[DockerSwarm, ...] = ()
    registry_logins: tuple[RegistryLogin, ...] = ()
    images: tuple[Image, ...] = ()
    posted_services: tuple[PostedService, ...] = ()
    declared_networks: tuple[DeclaredNetwork, ...] = ()
    alert_receivers: tuple[Receiver, ...] = ()
    alerts: tuple[Alert, ...] = ()
    notifications: tuple[Notification, ...] = ()
    scalings: tuple[Scaling, ...] = ()
    node_pools: tuple[NodePool, ...] = ()
    observations: tuple[Observation, ...] = ()
    last_words: tuple[LastWords, ...] = ()
    git_sources: tuple[GitSource, ...] = ()
    git_stacks: tuple[GitStack, ...] = ()
    owners: tuple[Owner, ...] = ()
    stack_revisions: tuple[StackRevision, ...] = ()
    volume_sets: tuple[VolumeGroup, ...] = ()
    backup_plans: tuple[BackupPlan, ...] = ()
    backups: tuple[Backup, ...] = ()
    restores: tuple[Restore, ...] = ()
    cluster_defaults: tuple[ClusterDefaults, ...] = ()
    archives: tuple[ArchivedVolume, ...] = ()
    deleted: tuple[tuple[str, str], ...] = ()
    """(table, key) of each deleted row. Revisions are deleted with their service's last task."""


def shares_of(
    view: View, changed: Iterable[Key], tables: frozenset[Table], most: int
) -> Iterator[list[Key]]:
    """Divide the changed keys among deltas of `most` rows: deletions, then table by table."""
    there: dict[Table, list[Key]] = {}
    gone: list[Key] = []
    for key in changed:
        if key[0] in tables:
            is_there = row_of(view, *key) is not None
            (there.setdefault(key[0], []) if is_there else gone).append(key)
    rest = chain(gone, *(there[table] for table in sorted(there, key=lambda table: table.value)))
    while some := list(islice(rest, most)):
        yield some


def delta_of(view: View, changed: Iterable[Key], tables: frozenset[Table]) -> Delta:
    """Return the delta that brings a copy of `tables` up to `view`, given the keys changed
    since."""
    rows: dict[str, list[object]] = {}
    deleted: list[tuple[str, str]] = []
    for table, key in sorted(changed, key=lambda item: (item[0].value, item[1])):
        if table not in tables:
            continue
        row = row_of(view, table, key)
        if row is None:
            deleted.append((table.value, key))
        else:
            rows.setdefault(table.value, []).append(row)
    return Delta(
        index=view.index,
        term=view.term,
        clock_ms=view.clock_ms,
        deleted=tuple(deleted),
        # The fields of `Delta` have the names of the tables.
        **{name: tuple(found) for name, found in rows.items()},  # type: ignore[arg-type]
    )


def follow(view: View, delta: Delta) -> View:  # noqa: C901, PLR0912 -- a table
    """Return the watcher's next copy. Raises `Undecodable` if the delta deletes an impossible
    key."""
    transaction = Transaction(view, delta.index, delta.term, delta.clock_ms, replaying=True)
    # Deletions come first, because a new row may have the name of a deleted one.
    for table, key in delta.deleted:
        try:
            _delete(transaction, Table(table), key)
        except ValueError as error:
            raise Undecodable(f"the delta deletes an impossible key: {table} {key:.100}") from error
    for node in delta.nodes:
        transaction.put_node(node)
    for service in delta.services:
        transaction.put_service(service)
    for revision in delta.revisions:
        transaction.put_revision(revision)
    for stack in delta.stacks:
        transaction.put_stack(stack)
    for task in (task for task in delta.tasks if task.node_id is None):
        if (known := transaction.view.tasks.get(task.id)) and known.node_id is not None:
            transaction.drop_task(known)  # its node was removed
    transaction.put_tasks(delta.tasks)
    transaction.put_configs({config.name: config for config in delta.configs})
    for rollout in delta.rollouts:
        transaction.put_rollout(rollout)
    for secret in delta.secrets:
        transaction.put_secret(secret)
    for kept in delta.kept_files:
        transaction.put_kept_file(kept)
    for row in delta.secrets_keys:
        transaction.put_secrets_key(row)
    for run in delta.runs:
        transaction.put_run(run)
    for job in delta.jobs:
        transaction.put_job(job)
    for listed, plain in PLAIN_TABLES.items():
        for item in getattr(delta, listed.value):
            transaction.put_row(listed, plain.key_of(item), item)
    return transaction.view


def looked_up(delta: Delta, keys: Sequence[Key]) -> list[object | None]:
    """Return the rows under these keys. `delta` must contain these rows and no others."""
    if len(keys) == 1:
        ((table, _),) = keys
        (row,) = getattr(delta, table.value) or (None,)
        return [row]
    view = follow(View(), delta)
    return [row_of(view, table, key) for table, key in keys]


class WatchedCopy:
    """A watcher's copy, received in pieces: whole tables in slices, then deltas."""

    def __init__(self) -> None:
        self._slices: list[bytes] = []
        self._view = View()

    def take(self, kind: object, data: bytes) -> View | None:
        """Add a piece. Returns the newer view if the piece completes it. Raises `Undecodable`."""
        match kind:
            case ["copy", bool() as is_whole]:
                self._slices.append(data)
                if is_whole:
                    self._view, self._slices = decode_view(b"".join(self._slices)), []
            case ["delta", bool() as is_whole]:
                self._view = follow(self._view, codec.decode(data, Delta))
            case _:
                raise Undecodable(f"neither a copy nor a delta: {kind!r:.100}")
        return self._view if is_whole else None


def row_of(view: View, table: Table, key: str) -> object | None:
    """Return the row under this key, or None."""
    if table is Table.REVISIONS:
        owner, _, number = key.partition("/")
        numbered = view.revisions.get(ServiceId(owner), Map())
        return next((numbered[kept] for kept in numbered if str(kept) == number), None)
    rows: Mapping[str, object] = getattr(view, table.value)  # the fields of `View` have these names
    return rows.get(key)


def _delete(  # noqa: C901, PLR0912 -- a table
    transaction: Transaction, table: Table, key: str
) -> None:
    view = transaction.view
    match table:
        case Table.NODES:
            transaction.drop_node(NodeId(key))
        case Table.SERVICES:
            service = view.services.get(ServiceId(key))
            if service is not None:
                transaction.drop_service(service)
        case Table.STACKS:
            transaction.drop_stack(key)
        case Table.TASKS:
            task = view.tasks.get(TaskId(key))
            if task is not None:
                transaction.drop_task(task)
        case Table.CONFIGS:
            transaction.drop_config(key)
        case Table.ROLLOUTS:
            transaction.drop_rollout(ServiceId(key))
        case Table.SECRETS:
            transaction.drop_secret(key)
        case Table.KEPT_FILES:
            transaction.drop_kept_file(key)
        case Table.SECRETS_KEYS:
            transaction.drop_secrets_key(key)
        case Table.RUNS:
            transaction.drop_run(ServiceId(key))
        case Table.JOBS:
            transaction.drop_job(JobId(key))
        case Table.REVISIONS:
            owner, _, number = key.partition("/")
            transaction.drop_revision(ServiceId(owner), int(number))
        case _:
            transaction.drop_row(table, key)
