"""Read `x-meshswarm.backup`.

That of a volume becomes a job named `STACK_VOLUME-backup`, and that of a service becomes labels.
"""

import posixpath
from collections.abc import Iterator, Mapping

from attrs import evolve

from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.located_value import Section
from meshswarm.compose.attributes.notation import Rows, yes
from meshswarm.formats import cron
from meshswarm.model.backup import DRILL, EXCLUDE
from meshswarm.model.host_data import below, data_paths, is_shared, is_within, path_of
from meshswarm.model.job import JobSpec, Schedule
from meshswarm.model.service import Mode, ServiceSpec, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_backup import TIMEOUT_S, VOLUME_NAME, BackupSpec

ATTRIBUTES: Rows = (
    yes("backup", value_types.section, "How the cluster's backups treat the service"),
    yes(
        "backup.exclude",
        value_types.list_of(value_types.text),
        "Data that gets no backup: volumes, paths of the host or the container, or parts of them",
    ),
    yes("backup.drill", value_types.flag, "Whether drills start the service on its restored data"),
)


def with_backups(stack: StackSpec, root: Section) -> StackSpec:
    """Return the stack with its services' labels, and a job for each volume with a backup."""
    services = tuple(_labelled(service, root, "services") for service in stack.services)
    jobs = (evolve(job, service=_labelled(job.service, root, "jobs")) for job in stack.jobs)
    return evolve(stack, services=services, jobs=(*jobs, *_jobs(root, stack)))


def _labelled(spec: ServiceSpec, root: Section, kind: str) -> ServiceSpec:
    section = root.get(kind, {}).get(spec.name.removeprefix(f"{spec.stack}_"))
    backup = _backup_in(section) if section else None
    if backup is None:
        return spec
    labels = dict(spec.labels)
    if excluded := _data_listed(backup, "exclude", spec, root):
        labels[EXCLUDE] = ",".join(excluded)
    if backup.get("drill") is not None:
        labels[DRILL] = "true" if backup.get("drill") else "false"
    return evolve(spec, labels=labels)


def _backup_in(section: Section) -> Section | None:
    own: Section | None = section.get("x-meshswarm")
    return own.get("backup") if own else None


def _name_of(key: str, volume: Section, stack: str | None) -> str:
    return str(volume.get("name", key if volume.get("external") else f"{stack}_{key}"))


def _data_listed(backup: Section, key: str, spec: ServiceSpec, root: Section) -> tuple[str, ...]:
    """Return the volumes and paths of the service that the list under this key names."""
    found, volumes = set(), root.get("volumes", {})
    for given in filter(None, backup.get(key) or ()):
        name = _name_of(given, volumes[given], spec.stack) if given in volumes else given
        names = {
            path_of(mount) or mount.source
            for mount in spec.task.mounts
            if mount.source and name in (mount.source, path_of(mount), mount.target)
        }
        if key == "exclude" and not names:
            names = _folder_named(given, spec, volumes)
        if not names or any("," in name for name in names):
            backup.at(key).cannot_run(
                f"`{given:.80}` is not a named volume of {spec.name}, or one of its mounted "
                "absolute paths without a comma"
            )
        found |= names
    return tuple(sorted(found))


def _folder_named(given: str, spec: ServiceSpec, volumes: Mapping[str, Section]) -> set[str]:
    """Return the entry for an unnamed volume, or for a folder inside some data of the service."""
    path, kinds = posixpath.normpath(given), (MountKind.VOLUME, MountKind.BIND)
    mounts = [mount for mount in spec.task.mounts if mount.kind in kinds]
    if around := [mount for mount in mounts if is_within(path, mount.target)]:
        mount = max(around, key=lambda mount: len(mount.target))
        source = path_of(mount) or mount.source or f":{mount.target}"
        return {"/".join(filter(None, (source, mount.subpath, *below(mount.target, [path]))))}
    key, _, inner = path.partition("/")
    path = f"{_name_of(key, volumes[key], spec.stack)}/{inner}" if key in volumes else path
    return {
        path for mount in mounts if mount.source and is_within(path, path_of(mount) or mount.source)
    }


def _jobs(root: Section, stack: StackSpec) -> Iterator[JobSpec]:
    volumes: Mapping[str, Section] = root.get("volumes", {})
    taken = {spec.name for spec in stack.services} | {spec.name for spec in stack.jobs}
    saved: set[str] = set()
    for key, volume in sorted(volumes.items()):
        if (backup := _backup_in(volume)) is None:
            continue
        job = f"{stack.name}_{key}-backup"
        name = _name_of(key, volume, stack.name)
        if job in taken:
            backup.cursor.fault(f"its job is named `{key:.80}-backup`, and that name is taken")
        elif name in saved:
            backup.cursor.fault(f"the volume `{name:.80}` has a backup already")
        elif not VOLUME_NAME.fullmatch(name):
            backup.cursor.cannot_run(f"needs a volume with one plain name, not `{name:.80}`")
        else:
            saved.add(name)
            service = ServiceSpec(
                name=job,
                stack=stack.name,
                mode=Mode.REPLICATED_JOB,
                replicas=0,
                active_deadline_s=backup.get("timeout") or TIMEOUT_S,
                backup=_with_import(_spec(backup, name, stack), backup, stack, root),
                task=TaskSpec(),
            )
            yield JobSpec(name=job, stack=stack.name, service=service, schedule=_schedule(backup))


def _spec(backup: Section, volume: str, stack: StackSpec) -> BackupSpec:
    before: tuple[str, ...] | str = backup.get("before") or ()
    if not before and "before" in backup.values:
        backup.at("before").fault("must not be empty")
    if "service" in backup.places and "before" not in backup.places:
        backup.at("service").fault("says where `before` runs, and there is no `before`")
    return BackupSpec(
        volume=volume,
        before=("sh", "-c", before) if isinstance(before, str) else before,
        service=_service(backup, volume, stack) if before else None,
        keep=backup.get("keep", BackupSpec(volume=volume).keep),
        node=backup.get("node"),
        to=backup.get("to"),
    )


def _with_import(dump: BackupSpec, backup: Section, stack: StackSpec, root: Section) -> BackupSpec:
    restore: tuple[str, ...] | str = backup.get("restore") or ()
    if "restore" in backup.values and not (restore and dump.before):
        backup.at("restore").fault("must be a command that imports the dump of `before`")
    if "rebuilds" in backup.places and "restore" not in backup.places:
        backup.at("rebuilds").fault("says what `restore` fills, and there is no `restore`")
    spec = next((service for service in stack.services if service.name == dump.service), None)
    if not restore or spec is None:
        return dump
    if "rebuilds" in backup.places:
        rebuilds = _data_listed(backup, "rebuilds", spec, root)
    else:
        rebuilds = tuple(sorted(_written(spec) - {dump.volume}))
        if len(rebuilds) > 1:  # a wrong guess would restore the service without some of its data
            backup.at("restore").cannot_run(
                f"needs `rebuilds`, to say which of these it fills: {', '.join(rebuilds)}"
            )
    if dump.volume in rebuilds:
        backup.at("rebuilds").fault("must not name the volume that has the dump")
    words = ("sh", "-c", restore) if isinstance(restore, str) else restore
    return evolve(dump, restore=words, rebuilds=rebuilds)


def _written(spec: ServiceSpec) -> set[str]:
    """Return the volumes and paths of its node that the service writes to."""
    mounts = (
        mount
        for mount in spec.task.mounts
        if mount.kind is MountKind.VOLUME and not mount.read_only
    )
    return {
        *data_paths(spec),
        *(mount.source for mount in mounts if mount.source and not is_shared(mount)),
    }


def _service(backup: Section, volume: str, stack: StackSpec) -> str | None:
    """Return the full name of the service in which `before` runs."""
    users = {
        service.name.removeprefix(f"{stack.name}_"): service.name
        for service in stack.services
        if not service.mode.is_job and any(mount.source == volume for mount in service.task.mounts)
    }
    named: str | None = backup.get("service")
    if named is None and len(users) == 1:
        return next(iter(users.values()))
    if not users:
        backup.at("before").cannot_run("has nowhere to run: no service mounts this volume")
    elif named not in users:
        backup.at("service").cannot_run(
            f"`service` must say where `before` runs: {' or '.join(sorted(users))}"
        )
    return users.get(named or "")


def _schedule(backup: Section) -> Schedule | None:
    if "schedule" not in backup.values:
        if "timezone" in backup.places and not backup.is_wrong("schedule"):
            backup.at("timezone").fault("is for a backup with a `schedule`")
        return None
    schedule = Schedule(cron=backup.get("schedule"), timezone=backup.get("timezone", "UTC"))
    try:
        cron.check(schedule.cron, schedule.timezone)
    except cron.BadSchedule as error:
        backup.at("schedule").cannot_run(str(error))
    return schedule
