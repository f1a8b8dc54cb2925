"""Take the rows of other stacks out of what a client that is limited to stacks reads."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from attrs import evolve

from meshswarm.entry.services import hosts_of, served_labels
from meshswarm.model.access import Access
from meshswarm.model.autoscale import Scaling
from meshswarm.model.backup import Opening, Part, PartKind, Restore
from meshswarm.model.docker_objects import PostedService
from meshswarm.model.entry import ENTRY, Certificate, HttpEntry
from meshswarm.model.file import OWNER_LABEL, Config, FileKind, KeptFile, Secret
from meshswarm.model.git import GitSource, GitStack
from meshswarm.model.image import Image
from meshswarm.model.job import Job, JobSpec, Run
from meshswarm.model.kept_logs import LastWords
from meshswarm.model.node import Node
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Stack, StackSpec
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.model.vitals import Observation
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.model.wal import ArchivedVolume
from meshswarm.store.feed import Delta
from meshswarm.store.guards.restores import (
    stack_of_trial,
)
from meshswarm.store.lookups.owners import VOLUME, Owners
from meshswarm.store.lookups.previews import with_previews
from meshswarm.store.rows import Row
from meshswarm.store.view import Table, View, build_view

SHARED = frozenset(
    {Table.NODES, Table.MEMBERS, Table.CLUSTER_LOCKS, Table.SECRETS_KEYS, Table.REGISTRY_LOGINS}
    | {Table.NETWORKS, Table.DECLARED_NETWORKS, Table.OWNERS, Table.HTTP_ENTRIES}
    | {Table.BACKUP_PLANS, Table.CLUSTER_DEFAULTS}
)
"""The tables that describe the cluster itself. A row of any other table must be the client's."""


def own_view(view: View, access: Access, tables: Collection[Table] = frozenset(Table)) -> View:
    """Return the view with only those rows of these tables that the client may read."""
    if not access.stacks:
        return view
    reader, rows = _Reader(view, access), {}
    for table in tables:
        found = getattr(view, table.value).values()
        if table is Table.REVISIONS:
            found = (revision for numbered in found for revision in numbered.values())
        rows[table.value] = reader.own(table, found)
    return build_view(view, **rows)


def own_delta(delta: Delta, view: View, access: Access) -> Delta:
    """Return the delta that leads to this view, without the rows of other stacks."""
    if not access.stacks:
        return delta
    reader = _Reader(view, access)
    rows: dict[str, Any] = {x.value: reader.own(x, getattr(delta, x.value)) for x in Table}
    return evolve(delta, **rows)


class _Reader:
    def __init__(self, view: View, access: Access) -> None:
        stacks, self._previews = with_previews(view, access).stacks, access.previews
        self._view, self._stacks, self._owners = view, stacks, Owners(view, stacks)

    def own(self, table: Table, rows: Iterable[Any]) -> tuple[Row, ...]:
        if table is Table.BACKUPS:
            return tuple(
                evolve(row, parts=tuple(filter(self._has_part, row.parts))) for row in rows
            )
        if table is Table.HTTP_ENTRIES:
            return tuple(map(self._with_own_domains, rows))
        if table is Table.NODES:
            return tuple(map(self._with_own_containers, rows))
        return tuple(row for row in rows if table in SHARED or self._is_own(row))

    def _with_own_containers(self, node: Node) -> Node:
        def own(services: Mapping[str, str]) -> dict[str, str]:
            rows = {key: self._view.service_named(name) for key, name in services.items()}
            return {key: services[key] for key, row in rows.items() if self._is_own(row)}

        facts = node.description
        second, doubles = own(facts.second_writers), own(facts.compose_doubles)
        facts = evolve(facts, second_writers=second, compose_doubles=doubles)
        return evolve(node, description=facts)

    def _with_own_domains(self, entry: HttpEntry) -> HttpEntry:
        own = tuple(records for records in entry.dns.domains if self._has_domain(records.name))
        return evolve(entry, dns=evolve(entry.dns, domains=own))

    def _has_domain(self, name: str) -> bool:
        own = filter(self._is_own, self._view.services.values())
        return any(name in hosts_of(served_labels(service.spec)) for service in own)

    def _has_part(self, part: Part) -> bool:
        return part.kind is not PartKind.DATA or self._has(VOLUME, part.name, *part.slots)

    def _has(self, kind: str, *names: str) -> bool:
        return any(self._owners.of(kind, name) in self._stacks for name in names)

    def _has_service(self, name: str, stack: str | None) -> bool:
        stack = stack or stack_of_trial(self._view, name) or self._owners.by_name(name)
        return name == ENTRY or stack in self._stacks

    def _is_own(self, row: object) -> bool:  # noqa: C901, PLR0912 -- a table
        view = self._view
        match row:
            case Service(spec=spec) | Job(spec=JobSpec(service=spec)):
                return self._has_service(spec.name, spec.stack)
            case Task():
                return self._has_service(row.service_name, row.stack)
            case LastWords():
                return row.task.service_name != ENTRY and self._is_own(row.task)
            case Revision() | Rollout() | Run() | PostedService() | Scaling() | Observation():
                service = view.services.get(row.service_id)
                return any(
                    map(self._is_own, [service] if service else view.tasks_of(row.service_id))
                )
            case Stack(name=name) | GitStack(name=name) | StackRevision(spec=StackSpec(name=name)):
                return name in self._stacks
            case GitSource():
                return any(folder.stack in self._stacks for folder in row.spec.folders)
            case Config(labels=labels) if OWNER_LABEL in labels:
                return labels[OWNER_LABEL] in self._stacks
            case Config() | KeptFile(kind=FileKind.CONFIG):
                return self._has("config", row.name)
            case Secret() | KeptFile():
                return self._has("secret", row.name)
            case HeldVolumes():
                return self._owners.of_slot(row) in self._stacks
            case VolumeGroup():
                return self._has(VOLUME, *row.volumes)
            case ArchivedVolume():
                return self._has(VOLUME, row.volume)
            case Restore(opening=Opening(stack=stack)) if row.rehearsal:
                is_allowed = row.preview is not None and row.preview.is_under(self._previews)
                return stack in self._stacks or is_allowed
            case VolumeTransfer() | Restore():
                return self._has(VOLUME, *row.names)
            case Image():
                files = [row.manifest.files.stack] if row.manifest.files else []
                stacks = {*files, *(named.stack for named in row.names)}
                return not stacks or not stacks.isdisjoint(("", *self._stacks))
            case Certificate():
                return self._has_domain(row.name)
        return False
