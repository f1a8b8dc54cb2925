"""Define `View`, the state of the cluster at one log index: tables of frozen rows with indexes.

A view is immutable and consists of persistent maps. Keeping an old view is free, and the next one
costs only what has changed. Persistent maps have no stable order, so code that shows or decides
anything must use the sorted methods here.
"""

from __future__ import annotations  # or attrs would load the lazy imports that the fields name

from collections.abc import Iterable
from itertools import chain
from typing import Any

from attrs import evolve, frozen

from meshswarm.errors import NotFound
from meshswarm.ids import ClientId, Index, JobId, NodeId, ServiceId, TaskId, Term, Version
from meshswarm.model.file import Config, FileKind, FileUse, KeptFile, Secret, SecretsKey, pin_key
from meshswarm.model.job import Job, Run
from meshswarm.model.node import Node
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Owner, Stack
from meshswarm.model.task import Task
from meshswarm.store.lookups.names import by_prefix, is_node_name, meant
from meshswarm.store.outcome import ClientSession
from meshswarm.store.persistent_map import Map
from meshswarm.store.tables import PLAIN_TABLES
from meshswarm.store.tables import Table as Table
lazy from meshswarm.model.alert import Alert, Notification, Receiver
lazy from meshswarm.model.autoscale import Scaling
lazy from meshswarm.model.backup import Backup, BackupPlan, Restore
lazy from meshswarm.model.cluster import ClusterDefaults, ClusterLock
lazy from meshswarm.model.credential import Credential
lazy from meshswarm.model.docker_objects import DeclaredNetwork, DockerSwarm, PostedService
lazy from meshswarm.model.entry import Certificate, HttpEntry
lazy from meshswarm.model.git import GitSource, GitStack
lazy from meshswarm.model.image import Image
lazy from meshswarm.model.kept_logs import LastWords
lazy from meshswarm.model.member import JoinToken, Member
lazy from meshswarm.model.network import Network
lazy from meshswarm.model.node_pool import NodePool
lazy from meshswarm.model.registry import RegistryLogin
lazy from meshswarm.model.stack_revision import StackRevision
lazy from meshswarm.model.vitals import Observation
lazy from meshswarm.model.volume import HeldVolumes
lazy from meshswarm.model.volume_group import VolumeGroup
lazy from meshswarm.model.volume_transfer import VolumeTransfer
lazy from meshswarm.model.wal import ArchivedVolume
lazy from meshswarm.store.rows import Row

Key = tuple[Table, str]
"""A row in the change feed: its table and its key.

The key of a revision is `SERVICE_ID/NUMBER`, that of a rollout or run the id of its service, that
of a kept file `KIND/NAME/VERSION`, and that of held volumes `SERVICE.SLOT`.
"""

type IdSet[Id: str] = Map[Id, None]
"""A persistent set."""


def revision_key(service_id: ServiceId, number: int) -> str:
    """Return a revision's key in the change feed."""
    return f"{service_id}/{number}"


@frozen(kw_only=True, weakref_slot=False)
class View:
    """Everything that the cluster has agreed on, up to and including log entry `index`."""

    index: Index = Index(0)
    term: Term = Term(0)
    clock_ms: int = 0
    """Log time: the largest `at_ms` applied until now, or since the last `SetClockBack`."""
    forgotten_at: Index = Index(0)
    """The latest log index at which a forgotten client session was used."""

    nodes: Map[NodeId, Node] = Map()
    services: Map[ServiceId, Service] = Map()
    revisions: Map[ServiceId, Map[int, Revision]] = Map()
    stacks: Map[str, Stack] = Map()
    tasks: Map[TaskId, Task] = Map()
    clients: Map[ClientId, ClientSession] = Map()
    configs: Map[str, Config] = Map()
    rollouts: Map[ServiceId, Rollout] = Map()
    secrets: Map[str, Secret] = Map()
    kept_files: Map[str, KeptFile] = Map()
    """By `KIND/NAME/VERSION`."""
    secrets_keys: Map[str, SecretsKey] = Map()
    """Empty, or one key."""
    runs: Map[ServiceId, Run] = Map()
    jobs: Map[JobId, Job] = Map()
    held_volumes: Map[str, HeldVolumes] = Map()
    """By `SERVICE.SLOT`."""
    volume_transfers: Map[str, VolumeTransfer] = Map()
    members: Map[NodeId, Member] = Map()
    """Every key that may connect, and those that never may again."""
    join_tokens: Map[str, JoinToken] = Map()
    cluster_locks: Map[str, ClusterLock] = Map()
    """Empty, or one lock."""
    networks: Map[str, Network] = Map()
    http_entries: Map[str, HttpEntry] = Map()
    """Empty, or one row with the key `ENTRY`."""
    certificates: Map[str, Certificate] = Map()
    credentials: Map[str, Credential] = Map()
    docker_swarms: Map[str, DockerSwarm] = Map()
    """Empty, or one row with the key `SWARM`."""
    registry_logins: Map[str, RegistryLogin] = Map()
    images: Map[str, Image] = Map()
    """By digest."""
    posted_services: Map[ServiceId, PostedService] = Map()
    declared_networks: Map[str, DeclaredNetwork] = Map()
    alert_receivers: Map[str, Receiver] = Map()
    alerts: Map[str, Alert] = Map()
    notifications: Map[str, Notification] = Map()
    scalings: Map[ServiceId, Scaling] = Map()
    node_pools: Map[str, NodePool] = Map()
    observations: Map[ServiceId, Observation] = Map()
    last_words: Map[TaskId, LastWords] = Map()
    git_sources: Map[str, GitSource] = Map()
    git_stacks: Map[str, GitStack] = Map()
    owners: Map[str, Owner] = Map()
    """By `KIND/NAME`."""
    backup_plans: Map[str, BackupPlan] = Map()
    """At most one row, under the key `plan`."""
    backups: Map[str, Backup] = Map()
    restores: Map[str, Restore] = Map()
    """Restores and drills, by id."""
    volume_sets: Map[str, VolumeGroup] = Map()
    """The volumes that have a standby, by the id of their volume group."""
    stack_revisions: Map[str, StackRevision] = Map()
    """By `STACK/NUMBER`."""
    cluster_defaults: Map[str, ClusterDefaults] = Map()
    """Empty, or one row with the key `defaults`."""
    archives: Map[str, ArchivedVolume] = Map()
    """By volume."""

    # Derived from the tables above; never encoded.
    node_ids: Map[str, NodeId] = Map()
    service_ids: Map[str, ServiceId] = Map()
    services_by_stack: Map[str, IdSet[ServiceId]] = Map()
    job_ids: Map[str, JobId] = Map()
    runs_by_job: Map[JobId, IdSet[ServiceId]] = Map()
    dependents: Map[str, IdSet[ServiceId]] = Map()
    """For the full name of each service, the services that depend on it."""
    tasks_by_service: Map[ServiceId, IdSet[TaskId]] = Map()
    tasks_by_node: Map[NodeId, IdSet[TaskId]] = Map()
    tasks_by_revision: Map[ServiceId, Map[int, int]] = Map()
    """The number of tasks that each revision of a service has."""
    unplaced: Map[ServiceId, IdSet[TaskId]] = Map()
    """The live tasks without a node, by service."""
    leaving: Map[ServiceId, IdSet[TaskId]] = Map()
    """The live tasks that are marked for replacement on other nodes, by service."""
    pins: Map[str, Map[Version, IdSet[str]]] = Map()
    """The revisions of services and stacks that use a content, by `KIND/NAME` and version."""
    addresses: Map[str, Map[str, TaskId]] = Map()
    """The task that holds each address, by the name of the network."""

    def node_named(self, name: str) -> Node | None:
        """Return the node with that name."""
        node_id = self.node_ids.get(name)
        return None if node_id is None else self.nodes[node_id]

    def service_named(self, name: str) -> Service | None:
        """Return the service with that full name."""
        service_id = self.service_ids.get(name)
        return None if service_id is None else self.services[service_id]

    def spec_of(self, task: Task) -> Revision:
        """Return the revision that a task runs. A revision is kept while any task has it."""
        return self.revisions[task.service_id][task.revision]

    def file(self, kind: FileKind, name: str) -> Config | Secret | None:
        """Return the config or secret with that name."""
        return self.configs.get(name) if kind is FileKind.CONFIG else self.secrets.get(name)

    def content(self, use: FileUse) -> Config | Secret | KeptFile | None:
        """Return the row with the content that a task uses; None if the content was removed."""
        newest = self.file(use.kind, use.source)
        if newest is not None and newest.version == use.version:
            return newest
        return self.kept_files.get(f"{use.kind.value}/{use.source}/{use.version}")

    def sorted_nodes(self) -> list[Node]:
        """Return all nodes by name."""
        return sorted(self.nodes.values(), key=lambda node: (node.name, node.id))

    def servers(self) -> list[Node]:
        """Return the nodes that are meant for tasks, by name: all but the witnesses."""
        return [node for node in self.sorted_nodes() if not node.is_witness]

    def is_witness(self, node_id: NodeId) -> bool:
        """Return whether this node has registered as a witness."""
        return node_id in self.nodes and self.nodes[node_id].is_witness

    def sorted_services(self) -> list[Service]:
        """Return all services by full name."""
        return sorted(self.services.values(), key=lambda service: service.spec.name)

    def services_of(self, stack: str) -> list[Service]:
        """Return the stack's services by name."""
        ids = self.services_by_stack.get(stack, Map())
        return sorted((self.services[i] for i in ids), key=lambda service: service.spec.name)

    def tasks_of(self, service_id: ServiceId) -> list[Task]:
        """Return the service's tasks, including dead ones, by slot, then node, then age."""
        return self._tasks(self.tasks_by_service.get(service_id, Map()))

    def tasks_on(self, node_id: NodeId) -> list[Task]:
        """Return the tasks of the node, including dead ones."""
        return self._tasks(self.tasks_by_node.get(node_id, Map()))

    def _tasks(self, ids: IdSet[TaskId]) -> list[Task]:
        return sorted((self.tasks[i] for i in ids), key=task_order)

    def find_service(self, text: str, *, to_act: bool = False) -> Service:
        """Return the service with this full name, or with an id that begins with this text."""
        named = self.service_named(text)
        if named is not None:
            return named
        hint = self.no_service(text)
        return self.services[by_prefix(text, self.services, "service", hint, to_act=to_act)]

    def no_service(self, text: str) -> str:
        """Return a hint for an unknown service: another kind of object with this name, or services
        with similar names."""
        if text in self.job_ids:
            return f"{text} is a job: meshswarm job inspect {text}"
        if any(service.spec.stack == text for service in self.services.values()):
            return f"{text} is a stack: meshswarm ps {text}"
        return meant(text, self.service_ids, "meshswarm service ls")

    def job_named(self, name: str) -> Job | None:
        """Return the job with that full name."""
        job_id = self.job_ids.get(name)
        return None if job_id is None else self.jobs[job_id]

    def sorted_jobs(self) -> list[Job]:
        """Return all jobs by full name."""
        return sorted(self.jobs.values(), key=lambda job: job.spec.name)

    def runs_of(self, job_id: JobId) -> list[Run]:
        """Return the job's kept runs, the oldest first."""
        ids = self.runs_by_job.get(job_id, Map())
        return sorted((self.runs[i] for i in ids), key=lambda run: run.number)

    def find_job(self, text: str, *, to_act: bool = False) -> Job:
        """Return the job with this full name, or with an id that begins with this text."""
        named = self.job_named(text)
        if named is not None:
            return named
        hint = meant(text, self.job_ids, "meshswarm job ls")
        if self.service_named(text) is not None:
            hint = f"{text} is a service: meshswarm service inspect {text}"
        return self.jobs[by_prefix(text, self.jobs, "job", hint, to_act=to_act)]

    def find_node(self, text: str, *, to_act: bool = False) -> Node:
        """Return the node with this name or beginning of an id. `MEMBERS` has the former names."""
        named = self.node_named(text)
        if named is not None:
            return named
        hint = meant(text, self.node_ids, "meshswarm node ls")
        if text not in self.nodes and is_node_name(text, self.members.values()):
            raise NotFound(f"there is no node {text!r}", hint=hint)
        return self.nodes[by_prefix(text, self.nodes, "node", hint, to_act=to_act)]

    def find_task(self, text: str, *, to_act: bool = False) -> Task:
        """Return the task with an id that begins with this text."""
        hint = "meshswarm ps SERVICE"
        return self.tasks[by_prefix(text, self.tasks, "task", hint, to_act=to_act)]


def task_order(task: Task) -> tuple[int, str, int, str]:
    """Return the sort key by which tasks are shown and considered."""
    return (task.slot, "" if task.slot else task.node_id or "", task.created_at_ms, task.id)


_PLAIN_TABLE_OF = {plain.class_name: table for table, plain in PLAIN_TABLES.items()}


class ViewBuilder:
    """Builds a view with its indexes, row by row. `base` gives index, term and clock."""

    def __init__(self, base: View) -> None:
        self._base = base
        self._nodes = Map[NodeId, Node]().mutate()
        self._services = Map[ServiceId, Service]().mutate()
        self._stacks = Map[str, Stack]().mutate()
        self._tasks = Map[TaskId, Task]().mutate()
        self._clients = Map[ClientId, ClientSession]().mutate()
        self._configs = Map[str, Config]().mutate()
        self._rollouts = Map[ServiceId, Rollout]().mutate()
        self._secrets = Map[str, Secret]().mutate()
        self._kept_files = Map[str, KeptFile]().mutate()
        self._secrets_keys = Map[str, SecretsKey]().mutate()
        self._runs = Map[ServiceId, Run]().mutate()
        self._jobs = Map[JobId, Job]().mutate()
        self._plain = {table: Map[str, Any]().mutate() for table in PLAIN_TABLES}
        self._addresses: dict[str, dict[str, TaskId]] = {}
        self._job_ids = Map[str, JobId]().mutate()
        self._by_job: dict[JobId, dict[ServiceId, None]] = {}
        self._node_ids = Map[str, NodeId]().mutate()
        self._service_ids = Map[str, ServiceId]().mutate()
        self._unplaced: dict[ServiceId, dict[TaskId, None]] = {}
        self._leaving: dict[ServiceId, dict[TaskId, None]] = {}
        self._revisions: dict[ServiceId, dict[int, Revision]] = {}
        self._dependents: dict[str, dict[ServiceId, None]] = {}
        self._by_stack: dict[str, dict[ServiceId, None]] = {}
        self._by_service: dict[ServiceId, dict[TaskId, None]] = {}
        self._by_node: dict[NodeId, dict[TaskId, None]] = {}
        self._by_revision: dict[ServiceId, dict[int, int]] = {}
        self._pins: dict[str, dict[Version, dict[str, None]]] = {}

    def put(self, row: Row) -> None:  # noqa: C901, PLR0912 -- a table
        """Add a row with a new key."""
        match row:
            case Task():
                self._put_task(row)
            case Revision():
                self._put_revision(row)
            case Service():
                self._services[row.id] = row
                self._service_ids[row.spec.name] = row.id
                if row.spec.stack is not None:
                    self._by_stack.setdefault(row.spec.stack, {})[row.id] = None
                for dependency in row.spec.depends_on:
                    self._dependents.setdefault(dependency.service, {})[row.id] = None
            case ClientSession():
                self._clients[row.id] = row
            case Node():
                self._nodes[row.id] = row
                self._node_ids[row.name] = row.id
            case Stack():
                self._stacks[row.name] = row
            case Config():
                self._configs[row.name] = row
            case Rollout():
                self._rollouts[row.service_id] = row
            case Secret():
                self._secrets[row.name] = row
            case KeptFile():
                self._kept_files[row.key] = row
            case SecretsKey():
                self._secrets_keys[row.id] = row
            case Run():
                self._runs[row.service_id] = row
                if row.job_id is not None:
                    self._by_job.setdefault(row.job_id, {})[row.service_id] = None
            case Job():
                self._jobs[row.id] = row
                self._job_ids[row.spec.name] = row.id
            case _:
                self._put_plain(_PLAIN_TABLE_OF[type(row).__name__], row)

    def _put_plain(self, table: Table, row: Any) -> None:
        self._plain[table][PLAIN_TABLES[table].key_of(row)] = row
        if table is Table.STACK_REVISIONS:
            self._pin(row.pin, (file.use for file in row.files))

    def _put_task(self, task: Task) -> None:
        self._tasks[task.id] = task
        self._by_service.setdefault(task.service_id, {})[task.id] = None
        having = self._by_revision.setdefault(task.service_id, {})
        having[task.revision] = having.get(task.revision, 0) + 1
        if task.node_id is not None:
            self._by_node.setdefault(task.node_id, {})[task.id] = None
        elif task.is_live:
            self._unplaced.setdefault(task.service_id, {})[task.id] = None
        for network, address in task.held_addresses.items():
            self._addresses.setdefault(network, {})[address] = task.id
        if task.leaves and task.is_live:
            self._leaving.setdefault(task.service_id, {})[task.id] = None

    def _put_revision(self, row: Revision) -> None:
        self._revisions.setdefault(row.service_id, {})[row.number] = row
        self._pin(revision_key(row.service_id, row.number), row.task.files)

    def _pin(self, key: str, uses: Iterable[FileUse]) -> None:
        for use in uses:
            pinned = self._pins.setdefault(pin_key(use.kind, use.source), {})
            pinned.setdefault(use.version, {})[key] = None

    def view(self) -> View:
        """Return the view of all rows. The builder cannot be used again."""
        plain: dict[str, Any] = {table.value: rows.finish() for table, rows in self._plain.items()}
        return evolve(
            self._base,
            nodes=self._nodes.finish(),
            services=self._services.finish(),
            revisions=_mapped(self._revisions),
            stacks=self._stacks.finish(),
            tasks=self._tasks.finish(),
            clients=self._clients.finish(),
            configs=self._configs.finish(),
            rollouts=self._rollouts.finish(),
            secrets=self._secrets.finish(),
            kept_files=self._kept_files.finish(),
            secrets_keys=self._secrets_keys.finish(),
            runs=self._runs.finish(),
            jobs=self._jobs.finish(),
            **plain,
            addresses=_mapped(self._addresses),
            job_ids=self._job_ids.finish(),
            runs_by_job=_mapped(self._by_job),
            node_ids=self._node_ids.finish(),
            service_ids=self._service_ids.finish(),
            services_by_stack=_mapped(self._by_stack),
            dependents=_mapped(self._dependents),
            tasks_by_service=_mapped(self._by_service),
            tasks_by_node=_mapped(self._by_node),
            tasks_by_revision=_mapped(self._by_revision),
            unplaced=_mapped(self._unplaced),
            leaving=_mapped(self._leaving),
            pins=Map({name: _mapped(pinned) for name, pinned in self._pins.items()}),
        )


def _mapped[J, K, V](nested: dict[J, dict[K, V]]) -> Map[J, Map[K, V]]:
    outer = Map[J, Map[K, V]]().mutate()
    for key, rows in nested.items():
        outer[key] = Map(rows)
    return outer.finish()


def build_view(base: View, **tables: Iterable[Row]) -> View:
    """Return a view of these rows alone, with its indexes. `base` gives index, term and clock.

    The arguments have the names of the tables in `View`. For `revisions`, pass the rows themselves.
    """
    builder = ViewBuilder(base)
    for row in chain.from_iterable(tables.values()):
        builder.put(row)
    return builder.view()
