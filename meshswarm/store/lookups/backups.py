"""Find the cluster's data, the backups that have it, and the troubles of these backups."""

import shlex
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Literal

from attrs import frozen

from meshswarm.errors import Conflict, NotFound
from meshswarm.formats import cron
from meshswarm.formats.placeholders import partly_filled
from meshswarm.formats.wording import size, utc_time
from meshswarm.ids import NodeId
from meshswarm.model.backup import (
    EXCLUDE,
    PLAN,
    TRIAL,
    Backup,
    BackupPlan,
    Part,
    PartKind,
    Restore,
    trial_name,
)
from meshswarm.model.host_data import below, is_shared_data, is_within, path_of
from meshswarm.model.preview import PREVIEW
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_group import CopyState
from meshswarm.store.lookups.previews import previews_in
from meshswarm.store.lookups.streams import archives_in, newest_base
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import is_lost, name_of
from meshswarm.store.lookups.volumes import RESTORED, name_for, places_of
from meshswarm.store.view import Table, View

TABLES: tuple[Table, ...] = (
    *(Table.BACKUP_PLANS, Table.BACKUPS, Table.RESTORES, Table.ARCHIVES),
    *(Table.NODES, Table.SERVICES, Table.JOBS, Table.HELD_VOLUMES, Table.VOLUME_SETS),
)
"""The tables that these lookups read."""

RESUME = "once the original cluster is gone: meshswarm backup resume"

GRACE_MS = 3_600_000
"""A backup is old this long after the second scheduled time that gave no complete backup."""

UNTIDIED_DAYS = 21
"""How long WAL may pile up after the last backup if no schedule makes the next one."""


@frozen(kw_only=True)
class Data:
    """A volume or path with data."""

    name: str
    node_id: NodeId | None
    """The node that has it; None if the nodes share it."""
    node: str
    """That node's name."""
    slots: tuple[str, ...]
    """The slots that have used it, as `SERVICE.SLOT`."""
    services: tuple[str, ...]
    """The services and jobs that mount it now."""
    is_excluded: bool = False
    skipped: tuple[str, ...] = ()
    """Its folders whose content gets no backup."""
    target: str = ""
    """For an unnamed volume, its path in the container. Only backups know such data."""


@frozen(kw_only=True)
class Trouble:
    """A reason not to rely on the backups, with the command that helps."""

    kind: Literal["failed", "old", "shrunk", "drill"]
    subject: str
    headline: str
    reason: str = ""
    command: str

    @property
    def text(self) -> str:
        """Return the trouble with its reason."""
        return f"{self.headline}: {self.reason}" if self.reason else self.headline


def plan_of(view: View) -> BackupPlan | None:
    """Return the plan; None if backups were never enabled."""
    plan = view.backup_plans.get(PLAN)
    return plan if plan and plan.key_id else None  # a plan without a key only marks a hold


def find_plan(view: View) -> BackupPlan:
    """Return the plan. Raises `NotFound`."""
    if (plan := plan_of(view)) is None:
        raise NotFound(
            "the cluster has no repository for backups", hint="meshswarm backup enable REPOSITORY"
        )
    return plan


def is_held(view: View) -> bool:
    """Return whether the cluster was restored, and must not act as the original one yet."""
    return (plan := view.backup_plans.get(PLAN)) is not None and plan.is_held


def newest_first(view: View) -> list[Backup]:
    """Return all backups, including one that is under way."""
    return sorted(view.backups.values(), key=lambda row: row.order, reverse=True)


def backup_under_way(view: View) -> Backup | None:
    """Return the backup that has not ended, if any."""
    return next((row for row in view.backups.values() if not row.ended_at_ms), None)


def restores_under_way(view: View) -> list[Restore]:
    """Return the restores and drills that are not over, by id. Nothing waits for a preview."""
    return [row for _, row in sorted(view.restores.items()) if not (row.is_over or row.preview)]


def spec_named(view: View, name: str) -> ServiceSpec | None:
    """Return the spec of the job or service with this name, if there is one."""
    job, service = view.job_named(name), view.service_named(name)
    return job.spec.service if job else service.spec if service else None


def data_name(mount: Mount, slot: str) -> str:
    """Return the volume or path that a mount has in `SERVICE.SLOT`; "" if it has neither."""
    source = mount.source if mount.kind is MountKind.VOLUME else path_of(mount)
    service, _, number = slot.rpartition(".")
    return name_for(source or "", service, number)


def dump_of(view: View, volume: str) -> BackupSpec | None:
    """Return the commands that write and import a dump in this volume; None without any."""
    specs = (job.spec.service.backup for _, job in sorted(view.jobs.items()))
    return next((spec for spec in specs if spec and spec.volume == volume and spec.service), None)


def data_in(view: View) -> list[Data]:
    """Return all named volumes and written paths that tasks have used, sorted by name and node."""
    trials = {trial_name(slot, row.id) for row in view.restores.values() for slot in row.trials}
    previews = {row.title for row, _ in previews_in(view)}
    users: dict[tuple[str, NodeId | None], list[str]] = {}
    for key, held in sorted(view.held_volumes.items()):
        is_temporary = held.service in trials or _stack_of(view, held.service) in previews
        for place in () if is_temporary else places_of(held).items():
            users.setdefault(place, []).extend([key] if held.slot != RESTORED else [])
    for spec in (service.spec for service in view.services.values()):
        if not spec.mode.is_job and TRIAL not in spec.labels:
            for mount in (mount for mount in spec.task.mounts if is_shared_data(spec, mount)):
                count = spec.replicas if "{{" in (mount.source or "") else 1
                for slot in (f"{spec.name}.{number + 1}" for number in range(count)):
                    users.setdefault((data_name(mount, slot), None), []).append(slot)
    found = (_data(view, name, node_id, sorted(slots)) for (name, node_id), slots in users.items())
    return sorted((data for data in found if "{{" not in data.name), key=lambda d: (d.name, d.node))


def _stack_of(view: View, service: str) -> str | None:
    spec = spec_named(view, service)
    return spec.stack if spec else service.partition("_")[0]


def _data(view: View, name: str, node_id: NodeId | None, slots: list[str]) -> Data:
    services, excluded = set(), set[str]()
    for slot in slots:
        service, _, number = slot.rpartition(".")
        spec = spec_named(view, service)
        if spec is not None and any(data_name(mount, slot) == name for mount in spec.task.mounts):
            services.add(service)
            excluded |= {name_for(pattern, service, number) for pattern in excluded_by(spec)}
    node = name_of(view, node_id) if node_id else ""
    return Data(
        name=partly_filled(name, {".Node.ID": node_id or "", ".Node.Hostname": node}),
        node_id=node_id,
        node=node,
        slots=tuple(slots),
        services=tuple(sorted(services)),
        is_excluded=any(is_within(name, path) for path in excluded),
        skipped=below(name, excluded),
    )


def excluded_by(spec: ServiceSpec) -> list[str]:
    """Return the entries of the service's label `EXCLUDE`."""
    return list(filter(None, map(str.strip, spec.labels.get(EXCLUDE, "").split(","))))


def data_of(part: Part) -> Data:
    """Return the data that a part was made of, which need not exist any more."""
    return Data(
        name=part.name,
        node_id=None,
        node=part.node,
        slots=part.slots,
        services=(),
        target=part.target,
    )


def time_of_copy(view: View, row: Restore) -> int:
    """Return the time of the data that a restore brings back; 0 if it is not known."""
    backup = view.backups.get(row.backup)
    if row.goal is not None:
        return row.goal.at_ms
    return row.origin.at_ms if row.origin else backup.started_at_ms if backup else 0


def part_for(backup: Backup, data: Data) -> Part | None:
    """Return the snapshot that the backup has of this data, wherever the data lay at that time."""
    named = [part for part in backup.parts if part.kind is PartKind.DATA and part.name == data.name]
    own = [part for part in named if {*part.slots} & {*data.slots}]
    own = own or [part for part in named if part.node == data.node]
    if not own and len(named) == 1 and not _owners(named[0].slots) & _owners(data.slots):
        own = named  # the service was renamed; another replica would have other data
    return next((part for part in own if part.snapshot), None)


def _owners(slots: Iterable[str]) -> set[str]:
    return {slot.rpartition(".")[0] for slot in slots}


def newest_with(view: View, data: Iterable[Data], until_ms: int | None = None) -> Backup | None:
    """Return the newest backup that has all of this data, as far as any backup has it."""
    rows = [row for row in newest_first(view) if until_ms is None or row.started_at_ms <= until_ms]
    saved = [item for item in data if any(part_for(row, item) for row in rows)]
    return next((row for row in rows if saved and all(part_for(row, item) for item in saved)), None)


def backup_of(view: View, service: str) -> Backup | None:
    """Return the backup from which `backup restore SERVICE` would take the service's data."""
    own = (data for data in data_in(view) if service in data.services and data.node_id)
    return (
        newest_with(view, (data for data in own if not data.is_excluded)) if view.backups else None
    )


def unsaved(view: View) -> list[Data]:
    """Return the data in use that is neither excluded nor in any backup of the repository."""
    wanted = (data for data in data_in(view) if data.services and not data.is_excluded)
    return [data for data in wanted if newest_with(view, [data]) is None]


def check_target(view: View, row: Restore) -> None:
    """Raise `Conflict` unless the restore's node is the one on which tasks will look for the data.

    Newer data on a standby, or on a node that has returned, is never given up for a backup.
    """
    source = row.replaces or row.node_id
    if row.replaces is not None and not is_lost(view, row.replaces):
        raise Conflict(f"{name_of(view, source)} is back with its own data, which is newer")
    for name in row.names:
        rows = filter(None, map(view.held_volumes.get, row.slots))
        if moved := {places_of(held).get(name) for held in rows} - {None, source, row.node_id}:
            raise Conflict(f"{name} is on {name_of(view, min(filter(None, moved)))} by now")
        group = groups_by_volume(view).get(name) if row.replaces else None
        for standby in group.standbys if group else ():
            if standby.state is not CopyState.COPYING and not is_lost(view, standby.node_id):
                raise Conflict(
                    f"the standby on {name_of(view, standby.node_id)} has a copy of {name}",
                    hint=f"start from that copy first: meshswarm volume takeover {name}",
                )


def old_at_ms(view: View) -> int | None:
    """Return when the newest whole backup counts as old; None if no schedule applies."""
    plan = plan_of(view)
    if plan is None or plan.is_held or not (plan.is_enabled and plan.schedule):
        return None
    last_ms = max((row.started_at_ms for row in view.backups.values() if row.is_whole), default=0)
    fires = cron.fires_after(plan.schedule, plan.timezone, max(last_ms, plan.since_ms))
    return next((at_ms + GRACE_MS for at_ms in islice(fires, 1, 2)), None)


def troubles(view: View, now_ms: int) -> Iterator[Trouble]:
    """Yield the troubles of the last backup and the last drill. Disabled backups have none."""
    plan = plan_of(view)
    if plan is None or not plan.is_enabled:
        return
    ended = [row for row in newest_first(view) if row.ended_at_ms]
    if ended:
        title = f"the backup of {utc_time(ended[0].started_at_ms)}"
        yield from _troubles_of(ended[0], title, plan)
    if (at_ms := old_at_ms(view)) is not None and now_ms >= at_ms:
        last = next((row for row in ended if row.is_whole), None)
        since = utc_time(last.started_at_ms if last else plan.since_ms)
        said = f"no complete backup was made since {since}"
        yield Trouble(kind="old", subject="backup", headline=said, command="meshswarm backup run")
    yield from _troubles_of_wal(view, now_ms)
    if ended and not plan.schedule:
        yield from _piles_of_wal(view, ended[0].started_at_ms)
    for _, row in sorted(view.restores.items()):
        if row.is_drill and row.is_over and row.failure:
            yield Trouble(
                kind="drill",
                subject=row.title,
                headline=f"the drill of {row.title} failed",
                reason=row.failure,
                command="meshswarm backup drill",
            )


def _troubles_of_wal(view: View, now_ms: int) -> Iterator[Trouble]:
    for volume, archive in archives_in(view).items():
        command = "meshswarm backup run"
        is_based = archive.gap_ms and newest_base(view, archive) is not None
        if archive.failure:
            said, why = f"the WAL of {volume} does not reach the repository", archive.failure
        elif archive.gap_ms and (now_ms < archive.gap_ms + GRACE_MS or not is_based):
            then = "a new base was made" if is_based else "later times need a new base"
            gap = f"a gap before {utc_time(archive.gap_ms)}"
            said = f"the archived WAL of {volume} has {gap}"
            why = f"no restore reaches it; {then}"
            command = "meshswarm backup ls" if is_based else command
        else:
            continue
        yield Trouble(kind="failed", subject=volume, headline=said, reason=why, command=command)


def _piles_of_wal(view: View, last_backup_ms: int) -> Iterator[Trouble]:
    late_ms, since = last_backup_ms + UNTIDIED_DAYS * 86_400_000, utc_time(last_backup_ms)
    for volume in (name for name, x in archives_in(view).items() if x.until_ms > late_ms):
        yield Trouble(
            kind="old",
            subject=volume,
            headline=f"the WAL of {volume} has piled up in the repository since {since}",
            reason="only a backup makes a new base and removes old WAL, and none is scheduled",
            command="meshswarm backup run",
        )


def _troubles_of(backup: Backup, title: str, plan: BackupPlan) -> Iterator[Trouble]:
    again = "meshswarm backup run"
    if backup.failures:
        said, why = f"{title} failed", backup.summary
        yield Trouble(kind="failed", subject="backup", headline=said, reason=why, command=again)
    elif backup.untidy and plan.keep is None:
        # This may last for weeks. Its own subject lets a failed backup raise a new alert meanwhile.
        yield Trouble(
            kind="failed",
            subject="repository",
            headline=f"{title} is complete, but the repository needs attention",
            reason=backup.untidy,
            command="meshswarm help backup",
        )
    elif backup.untidy:
        said, why = f"{title} is complete, but old backups cannot be removed", backup.untidy
        only_appends = "403 Forbidden" in backup.untidy or "Access Denied" in backup.untidy
        command = "meshswarm backup enable --keep all" if only_appends else again
        yield Trouble(kind="failed", subject="backup", headline=said, reason=why, command=command)
    for part in (part for part in backup.parts if part.has_shrunk):
        yield Trouble(
            kind="shrunk",
            subject=part.name,
            headline=f"{part.name} has only {size(part.size_bytes)} left in {title}",
            reason="its earlier backups are kept; "
            f"`meshswarm backup restore {shlex.quote(part.name)}` brings one back, "
            "or accept its size",
            command=f"{again} --accept-sizes",
        )


def rehearsed_by(view: View, trial: ServiceSpec) -> ServiceSpec | None:
    """Return the spec for which this service stands in a rehearsal; None for other services."""
    if (row := view.restores.get(trial.labels.get(TRIAL, ""))) is None or row.rehearsal is None:
        return None
    specs = {trial_name(f"{spec.name}.1", row.id): spec for spec in row.rehearsal.specs}
    return specs.get(trial.name)


def is_trial(service: Service) -> bool:
    """Return whether the service is a temporary copy that runs on restored data.

    Its failure is not an outage. The restore, drill or opening that has started it reports that.
    """
    return TRIAL in service.spec.labels


def is_disposable(spec: ServiceSpec) -> bool:
    """Return whether the service is a trial or in a preview, so its data needs no protection."""
    return TRIAL in spec.labels or PREVIEW in spec.labels
