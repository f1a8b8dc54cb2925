"""Write the changes of one log entry: keep tables and indexes consistent, and note changed rows."""

from collections import Counter
from collections.abc import Mapping, Sequence
from heapq import nsmallest
from operator import attrgetter

import attrs
from attrs import evolve

from meshswarm.formats.making import maker
from meshswarm.ids import Index, JobId, NodeId, ServiceId, TaskId, Term, Version
from meshswarm.model.file import Config, KeptFile, Secret, SecretsKey
from meshswarm.model.job import Job, Run
from meshswarm.model.node import Node
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Stack
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.store.indexes import (
    Pinning,
    counted,
    repinned,
    with_addresses,
    with_all,
    with_dependent,
    with_one,
    with_task,
    without_all,
    without_one,
)
from meshswarm.store.lookups.vitals import words_of
from meshswarm.store.outcome import ClientSession
from meshswarm.store.persistent_map import Map
from meshswarm.store.rows import PlainRow
from meshswarm.store.view import Key, Table, View, revision_key

_names = [attribute.name for attribute in attrs.fields(View)]
assert _names[:3] == ["index", "term", "clock_ms"], "where a view stands comes first"
_rest_of = attrgetter(*_names[3:])
_moved = maker(View)
_write = object.__setattr__


class Transaction:
    """A view that is being changed at one log index and log time. Only `set_clock` moves log
    time back.

    Every written row gets `version = view.index`. With `replaying`, rows are copied from another
    view with their versions, and only the rows named by the caller are deleted.

    `view` is current after every write. It is this transaction's own copy and is changed in place,
    because a new view for each write would cost more than the rest of a small command. When all is
    written, it is as immutable as any other view.
    """

    def __init__(
        self, view: View, index: Index, term: Term, clock_ms: int, *, replaying: bool = False
    ) -> None:
        clock_ms = clock_ms if replaying else max(clock_ms, view.clock_ms)
        self.view: View = _moved(index, term, clock_ms, *_rest_of(view))
        self.by = ""
        """The name of whoever proposed the entry, as its manager has authenticated it."""
        self._replaying = replaying
        self._undo: dict[str, object] = {}
        self._touched: list[Key] = []
        self._kept = 0

    def keep(self) -> None:
        """Make everything written until now final."""
        self._kept = len(self._touched)
        self._undo.clear()

    def undo(self) -> None:
        """Undo everything written since the last `keep`."""
        for name, value in self._undo.items():
            _write(self.view, name, value)
        del self._touched[self._kept :]
        self._undo.clear()

    @property
    def changed(self) -> frozenset[Key]:
        """The rows that were written or deleted."""
        return frozenset(self._touched)

    @property
    def touched(self) -> Sequence[Key]:
        """The written rows in order. A row that was written twice is listed twice."""
        return self._touched

    def _set(self, **fields: object) -> None:
        for name, value in fields.items():
            self._set_one(name, value)

    def _set_one(self, name: str, value: object) -> None:
        if name not in self._undo:
            self._undo[name] = getattr(self.view, name)
        _write(self.view, name, value)

    def _version(self, present: Version) -> Version:
        return present if self._replaying else Version(self.view.index)

    def set_clock(self, clock_ms: int) -> None:
        """Set the log time."""
        self._set_one("clock_ms", clock_ms)

    def amend(self, key: Key, row: object) -> None:
        """Replace a row, but not its version. The new row must keep its place in all indexes."""
        if isinstance(row, Revision):
            self.put_revision(row)
            return
        table, name = key
        self._set_one(table.value, getattr(self.view, table.value).set(name, row))
        self._touched.append(key)

    def put_node(self, node: Node) -> None:
        """Write a node."""
        node = evolve(node, version=self._version(node.version))
        self._set(
            nodes=self.view.nodes.set(node.id, node),
            node_ids=self.view.node_ids.set(node.name, node.id),
        )
        self._touched.append((Table.NODES, node.id))

    def drop_node(self, node_id: NodeId) -> None:
        """Delete a node's row, if it is there."""
        node = self.view.nodes.get(node_id)
        if node is None:
            return
        self._set(
            nodes=self.view.nodes.delete(node_id),
            node_ids=self.view.node_ids.delete(node.name),
        )
        self._touched.append((Table.NODES, node_id))

    def put_service(self, service: Service) -> None:
        """Write a service."""
        service = evolve(service, version=self._version(service.version))
        by_stack = self.view.services_by_stack
        if service.spec.stack is not None:
            by_stack = with_one(by_stack, service.spec.stack, service.id)
        before = self.view.services.get(service.id)
        self._set(
            dependents=with_dependent(self.view.dependents, before, service),
            services=self.view.services.set(service.id, service),
            service_ids=self.view.service_ids.set(service.spec.name, service.id),
            services_by_stack=by_stack,
        )
        self._touched.append((Table.SERVICES, service.id))

    def drop_service(self, service: Service) -> None:
        """Delete a service with its rollout or run. Its tasks stay until they are deleted, and so
        do the revisions that they run."""
        by_stack = self.view.services_by_stack
        if service.spec.stack is not None:
            by_stack = without_one(by_stack, service.spec.stack, service.id)
        self._set(
            dependents=with_dependent(self.view.dependents, service, None),
            services=self.view.services.delete(service.id),
            service_ids=self.view.service_ids.delete(service.spec.name),
            services_by_stack=by_stack,
        )
        self._touched.append((Table.SERVICES, service.id))
        if not self._replaying:
            self.drop_rollout(service.id)
            self.drop_run(service.id)
            self.drop_row(Table.POSTED_SERVICES, service.id)
            self.drop_row(Table.SCALINGS, service.id)
            self.drop_row(Table.OBSERVATIONS, service.id)
            for words in words_of(self.view, service.id):
                self.drop_row(Table.LAST_WORDS, words.task.id)
            self.prune_revisions(service.id, keep=0)

    def put_revision(self, revision: Revision) -> None:
        """Write a revision."""
        owner = revision.service_id
        numbered = self.view.revisions.get(owner, Map())
        self._repin(numbered.get(revision.number), revision)
        numbered = numbered.set(revision.number, revision)
        self._set(revisions=self.view.revisions.set(owner, numbered))
        self._touched.append(_revision_key(owner, revision.number))

    def drop_revision(self, service_id: ServiceId, number: int) -> None:
        """Delete a revision, if it is there."""
        numbered = self.view.revisions.get(service_id, Map())
        dropped = numbered.get(number)
        if dropped is None:
            return
        numbered = numbered.delete(number)
        revisions = self.view.revisions
        self._set(
            revisions=revisions.set(service_id, numbered)
            if numbered
            else revisions.delete(service_id),
        )
        self._touched.append(_revision_key(service_id, number))
        self._repin(dropped, None)

    def _repin(self, before: Pinning | None, after: Pinning | None) -> None:
        """Note which contents a revision uses, and delete the kept ones that nothing uses now."""
        pins, freed = repinned(self.view.pins, before, after)
        self._set(pins=pins)
        for key in () if self._replaying else freed:
            self.drop_kept_file(key)

    def prune_revisions(self, service_id: ServiceId, *, keep: int) -> None:
        """Delete the service's revisions that no task runs.

        The last `keep` revisions stay, and so do the current one and those of its rollout.
        """
        numbered = self.view.revisions.get(service_id, Map())
        used = set(self.view.tasks_by_revision.get(service_id, ()))
        if (service := self.view.services.get(service_id)) is not None:
            used.add(service.revision)
        if (rollout := self.view.rollouts.get(service_id)) is not None:
            used |= {rollout.revision, rollout.stable_revision}
        recent = sorted(numbered)[-keep:] if keep else []
        for number in sorted(set(numbered) - used - set(recent)):
            self.drop_revision(service_id, number)

    def put_stack(self, stack: Stack) -> None:
        """Write a stack."""
        self.put_row(Table.STACKS, stack.name, stack)

    def drop_stack(self, name: str) -> None:
        """Delete a stack's row, if it is there."""
        if name not in self.view.stacks:
            return
        self._set(stacks=self.view.stacks.delete(name))
        self._touched.append((Table.STACKS, name))

    def drop_stack_revisions(self, name: str) -> None:
        """Delete the revisions of a stack."""
        rows = self.view.stack_revisions.values()
        for key in sorted(row.key for row in rows if row.spec.name == name):
            self.drop_row(Table.STACK_REVISIONS, key)

    def put_configs(self, rows: Mapping[str, Config]) -> None:
        """Write configs by name. They already have their versions."""
        self._set_one("configs", self.view.configs.update(rows))
        self._touched += [(Table.CONFIGS, name) for name in rows]

    def drop_config(self, name: str) -> None:
        """Delete a config's row, if it is there."""
        self.drop_row(Table.CONFIGS, name)

    def put_secret(self, secret: Secret) -> None:
        """Write a secret."""
        self.put_row(Table.SECRETS, secret.name, secret)

    def drop_secret(self, name: str) -> None:
        """Delete a secret's row, if it is there."""
        self.drop_row(Table.SECRETS, name)

    def put_kept_file(self, kept: KeptFile) -> None:
        """Keep content that its config or secret no longer has. Its version is that of the old
        row."""
        self._set(kept_files=self.view.kept_files.set(kept.key, kept))
        self._touched.append((Table.KEPT_FILES, kept.key))

    def drop_kept_file(self, key: str) -> None:
        """Delete kept content, if it exists."""
        self.drop_row(Table.KEPT_FILES, key)

    def put_secrets_key(self, row: SecretsKey) -> None:
        """Write the key of secrets."""
        self.put_row(Table.SECRETS_KEYS, row.id, row)

    def drop_secrets_key(self, key_id: str) -> None:
        """Delete the key's row, if it is there."""
        self.drop_row(Table.SECRETS_KEYS, key_id)

    def put_rollout(self, rollout: Rollout) -> None:
        """Write a service's rollout."""
        self.put_row(Table.ROLLOUTS, rollout.service_id, rollout)

    def drop_rollout(self, service_id: ServiceId) -> None:
        """Delete a service's rollout, if it is there."""
        self.drop_row(Table.ROLLOUTS, service_id)

    def put_run(self, run: Run) -> None:
        """Write a job's run."""
        run = evolve(run, version=self._version(run.version))
        by_job = self.view.runs_by_job
        if run.job_id is not None:
            by_job = with_one(by_job, run.job_id, run.service_id)
        self._set(runs=self.view.runs.set(run.service_id, run), runs_by_job=by_job)
        self._touched.append((Table.RUNS, run.service_id))

    def drop_run(self, service_id: ServiceId) -> None:
        """Delete a job's run, if it is there."""
        run = self.view.runs.get(service_id)
        if run is None:
            return
        by_job = self.view.runs_by_job
        if run.job_id is not None:
            by_job = without_one(by_job, run.job_id, service_id)
        self._set(runs=self.view.runs.delete(service_id), runs_by_job=by_job)
        self._touched.append((Table.RUNS, service_id))

    def put_job(self, job: Job) -> None:
        """Write a job."""
        job = evolve(job, version=self._version(job.version))
        self._set(
            jobs=self.view.jobs.set(job.id, job),
            job_ids=self.view.job_ids.set(job.spec.name, job.id),
        )
        self._touched.append((Table.JOBS, job.id))

    def drop_job(self, job_id: JobId) -> None:
        """Delete a job's row, if it exists. Its runs are services, and stay."""
        job = self.view.jobs.get(job_id)
        if job is None:
            return
        self._set(
            jobs=self.view.jobs.delete(job_id),
            job_ids=self.view.job_ids.delete(job.spec.name),
        )
        self._touched.append((Table.JOBS, job_id))

    def put_row(
        self, table: Table, key: str, row: PlainRow | Stack | Secret | SecretsKey | Rollout
    ) -> None:
        """Write a row of a table without indexes."""
        row = evolve(row, version=self._version(row.version))
        if isinstance(row, StackRevision):
            self._repin(self.view.stack_revisions.get(key), row)
        self._set_one(table.value, getattr(self.view, table.value).set(key, row))
        self._touched.append((table, key))

    def drop_row(self, table: Table, key: str) -> None:
        """Delete a row of a table without indexes, if it exists."""
        rows = getattr(self.view, table.value)
        if key in rows:
            if table is Table.STACK_REVISIONS:
                self._repin(rows[key], None)
            self._set_one(table.value, rows.delete(key))
            self._touched.append((table, key))

    def put_client(self, session: ClientSession, *, most: int) -> None:
        """Write a client's session. Beyond `most` sessions, forget those unused for the longest
        time.

        Since that search looks at all sessions, it removes one in a hundred at a time. Sessions are
        not part of the change feed.
        """
        clients = self.view.clients.set(session.id, session)
        if len(clients) > most:
            kept = clients.mutate()
            number = len(clients) - most + most // 100
            for old in nsmallest(number, clients.values(), key=lambda c: (c.used_at, c.id)):
                del kept[old.id]
                _write(self.view, "forgotten_at", max(self.view.forgotten_at, old.used_at))
            clients = kept.finish()
        _write(self.view, "clients", clients)

    def put_task(self, task: Task) -> None:
        """Write a task. Its service never changes. To take its node away, drop the row first."""
        view, version = self.view, self._version(task.version)
        if task.version != version:
            task = evolve(task, version=version)
        before = view.tasks.get(task.id)
        by_service, by_node = view.tasks_by_service, view.tasks_by_node
        if before is None:
            by_service = with_one(by_service, task.service_id, task.id)
        if before is None or before.revision != task.revision:
            self._count_revision(before, task)
        if task.node_id is not None and (before is None or before.node_id is None):
            by_node = with_one(by_node, task.node_id, task.id)
        unplaced = view.unplaced
        if task.node_id is None and task.is_live:
            unplaced = with_one(unplaced, task.service_id, task.id)
        elif before is not None and before.node_id is None and before.is_live:
            unplaced = without_one(unplaced, task.service_id, task.id)
        self._set(
            tasks=view.tasks.set(task.id, task),
            tasks_by_service=by_service,
            tasks_by_node=by_node,
            unplaced=unplaced,
            leaving=with_task(view.leaving, before, task),
            addresses=with_addresses(view.addresses, before, task),
        )
        self._touched.append((Table.TASKS, task.id))

    def put_tasks(self, tasks: Sequence[Task]) -> None:
        """Write many tasks with different ids, as `put_task` does."""
        view = self.view
        rows, leaving, addresses = view.tasks.mutate(), view.leaving, view.addresses
        waiting: dict[ServiceId, list[TaskId]] = {}
        settled: dict[ServiceId, list[TaskId]] = {}
        by_service: dict[ServiceId, list[TaskId]] = {}
        by_node: dict[NodeId, list[TaskId]] = {}
        by_revision: Counter[tuple[ServiceId, int]] = Counter()
        for task in tasks:
            version = self._version(task.version)
            written = task if task.version == version else evolve(task, version=version)
            before = rows.get(task.id)
            if before is None:
                by_service.setdefault(task.service_id, []).append(task.id)
            if before is None or before.revision != task.revision:
                by_revision[task.service_id, task.revision] += 1
                if before is not None:
                    by_revision[task.service_id, before.revision] -= 1
            if task.node_id is not None and (before is None or before.node_id is None):
                by_node.setdefault(task.node_id, []).append(task.id)
            if task.node_id is None and task.is_live:
                waiting.setdefault(task.service_id, []).append(task.id)
            elif before is not None and before.node_id is None and before.is_live:
                settled.setdefault(task.service_id, []).append(task.id)
            leaving = with_task(leaving, before, task)
            addresses = with_addresses(addresses, before, task)
            rows[task.id] = written
            self._touched.append((Table.TASKS, task.id))
        self._set(
            tasks=rows.finish(),
            tasks_by_service=with_all(view.tasks_by_service, by_service),
            tasks_by_node=with_all(view.tasks_by_node, by_node),
            tasks_by_revision=counted(view.tasks_by_revision, by_revision),
            unplaced=without_all(with_all(view.unplaced, waiting), settled),
            addresses=addresses,
            leaving=leaving,
        )

    def drop_task(self, task: Task) -> None:
        """Delete a task's row."""
        view = self.view
        by_node = view.tasks_by_node
        unplaced = view.unplaced
        if task.node_id is not None:
            by_node = without_one(by_node, task.node_id, task.id)
        elif task.is_live:
            unplaced = without_one(unplaced, task.service_id, task.id)
        self._set(
            tasks=view.tasks.delete(task.id),
            tasks_by_service=without_one(view.tasks_by_service, task.service_id, task.id),
            tasks_by_node=by_node,
            unplaced=unplaced,
            leaving=with_task(view.leaving, task, None),
            addresses=with_addresses(view.addresses, task, None),
        )
        self._count_revision(task, None)
        self._touched.append((Table.TASKS, task.id))

    def drop_tasks(self, tasks: Sequence[Task]) -> None:
        """Delete the rows of many tasks with different ids, as `drop_task` does."""
        view = self.view
        rows, counts = view.tasks.mutate(), Counter[tuple[ServiceId, int]]()
        leaving, addresses = view.leaving, view.addresses
        by_service: dict[ServiceId, list[TaskId]] = {}
        by_node: dict[NodeId, list[TaskId]] = {}
        waiting: dict[ServiceId, list[TaskId]] = {}
        for task in tasks:
            del rows[task.id]
            by_service.setdefault(task.service_id, []).append(task.id)
            counts[task.service_id, task.revision] -= 1
            leaving = with_task(leaving, task, None)
            addresses = with_addresses(addresses, task, None)
            if task.node_id is not None:
                by_node.setdefault(task.node_id, []).append(task.id)
            elif task.is_live:
                waiting.setdefault(task.service_id, []).append(task.id)
            self._touched.append((Table.TASKS, task.id))
        self._set(
            tasks=rows.finish(),
            tasks_by_service=without_all(view.tasks_by_service, by_service),
            tasks_by_node=without_all(view.tasks_by_node, by_node),
            tasks_by_revision=counted(view.tasks_by_revision, counts),
            unplaced=without_all(view.unplaced, waiting),
            addresses=addresses,
            leaving=leaving,
        )

    def _count_revision(self, before: Task | None, after: Task | None) -> None:
        """Update the number of tasks of each revision after a task was written or deleted."""
        index = self.view.tasks_by_revision
        if after is not None:
            index = counted(index, {(after.service_id, after.revision): 1})
        if before is not None:
            index = counted(index, {(before.service_id, before.revision): -1})
        self._set_one("tasks_by_revision", index)


def _revision_key(service_id: ServiceId, number: int) -> Key:
    return (Table.REVISIONS, revision_key(service_id, number))
