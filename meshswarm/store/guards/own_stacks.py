"""Limit what a client reads to the rows of its own stacks, and check the restores that it plans."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from attrs import evolve

from meshswarm.entry.services import hosts_of, served_labels
from meshswarm.errors import Denied
from meshswarm.model.access import Access
from meshswarm.model.autoscale import Scaling
from meshswarm.model.backup import Opening, OriginKind, Part, PartKind, Restore, trial_name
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
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.task import Task
from meshswarm.model.vitals import Observation
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_backup import VOLUME_NAME, name_parts
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.feed import Delta
from meshswarm.store.lookups.owners import STACK, VOLUME, Named, Owners
from meshswarm.store.lookups.standby import groups_by_volume
from meshswarm.store.lookups.volume_transfers import tasks_using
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
    reader, rows = _Reader(view, access.stacks), {}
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
    reader = _Reader(view, access.stacks)
    rows: dict[str, Any] = {x.value: reader.own(x, getattr(delta, x.value)) for x in Table}
    return evolve(delta, **rows)


class _Reader:
    def __init__(self, view: View, stacks: Collection[str]) -> None:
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
            case Restore(opening=Opening(stack=stack)) if row.rehearsal:
                return stack in self._stacks
            case VolumeTransfer() | Restore():
                return self._has(VOLUME, *row.names)
            case Image():
                files = [row.manifest.files.stack] if row.manifest.files else []
                stacks = {*files, *(named.stack for named in row.names)}
                return not stacks or not stacks.isdisjoint(("", *self._stacks))
            case Certificate():
                return self._has_domain(row.name)
        return False


# --- restores planned without the role `admin` ----------------------------------------------------
# The leader and the agents trust every field of the row. So the row may only have the fields that
# are listed here, and each of them must agree with the cluster's state.


_ALLOWED = (
    *("id", "title", "backup", "node_id", "parts", "empties", "folders", "replaces"),
    *("slots", "trials", "imports", "is_joint", "origin", "sources", "paths", "goal"),
)


def check_restore(view: View, row: Restore, client: str, *, is_limited: bool) -> None:
    """Raise `Denied` unless the row restores only data, from the sources that it names."""
    opening = row.opening and Opening(stack=row.opening.stack, is_idle=row.opening.is_idle)
    if opening and row.rehearsal:  # its specs are checked like those of a deploy
        opening = evolve(opening, rehearsal=evolve(row.rehearsal, results=()))
    plain = Restore(opening=opening, **{name: getattr(row, name) for name in _ALLOWED})
    is_data = {part.kind for part in row.parts} == {PartKind.DATA} or row.is_blank
    if row != plain or not is_data:
        raise Denied(f"drills and restores of images need the role admin, which {client} lacks")
    for part in row.parts:
        if not _is_in_copy(view, row, part):
            raise Denied(f"{row.backup:.100} has no such data of {row.source_of(part.name):.100}")
    if not row.sources.keys() <= set(row.names):
        raise Denied("the restore names a source for data that it does not restore")
    odd = [name for name in (*row.names, *row.sources.values()) if not VOLUME_NAME.fullmatch(name)]
    if is_limited and (paths := [*row.folders.values(), *odd]):
        raise Denied(
            f"{client} is limited to stacks, and may not restore the host's path {paths[0]:.100}",
            hint="name a volume instead, or ask an admin of the cluster",
        )


def _is_in_copy(view: View, row: Restore, part: Part) -> bool:
    """Return whether the part matches its backup or file. Agents read other copies by name."""
    if row.origin is None:
        return _saved(view, row, part) is not None
    is_file = row.origin.kind is OriginKind.FILE
    return not is_file or name_parts(row.origin.key)[0] == row.source_of(part.name)


def _saved(view: View, row: Restore, part: Part) -> Part | None:
    backup = None if row.origin else view.backups.get(row.backup)
    wanted = (part.kind, row.source_of(part.name), part.snapshot, part.recovery)
    parts = backup.parts if backup else ()
    return next(
        (
            other
            for other in parts
            if (other.kind, other.name, other.snapshot, other.recovery) == wanted
        ),
        None,
    )


def used_by_restore(view: View, row: Restore) -> Iterator[Named]:
    """Yield all that a restore reads, replaces, starts or stops."""
    saved = list(filter(None, (_saved(view, row, part) for part in row.parts)))
    volumes = {row.source_of(name) for name in row.names} - {
        part.name for part in saved if part.target
    }
    slots = {*row.slots, *row.trials, *(slot for part in saved for slot in part.slots)}
    services = {slot.rpartition(".")[0] for slot in slots} | {dump.service for dump in row.imports}
    services.update(spec.name for spec in (row.rehearsal.specs if row.rehearsal else ()))
    if row.opening is not None:
        yield STACK, row.opening.stack
    else:
        volumes.update(row.names)
        services.update(task.service_name for task in tasks_using(view, row.node_id, row.names))
    for ended in filter(None, map(groups_by_volume(view).get, row.names if row.replaces else ())):
        volumes |= ended.volumes
    yield from ((VOLUME, name) for name in sorted(volumes))
    yield from (("service", name) for name in sorted(services))


def stack_of_trial(view: View, service: str) -> str | None:
    """Return the stack whose keys may enter this trial; None if the service is not a trial."""
    row = view.restores.get(service.rpartition("-trial-")[2])
    if row is None or service not in {trial_name(slot, row.id) for slot in row.trials}:
        return None
    return row.opening.stack if row.opening else ""
