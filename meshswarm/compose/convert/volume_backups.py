"""Read `x-meshswarm.backup` of volumes. Each one becomes a job named `STACK_VOLUME-backup`."""

from collections.abc import Iterator, Mapping

from attrs import evolve

from meshswarm.compose.attributes.located_value import Section
from meshswarm.formats import cron
from meshswarm.model.job import JobSpec, Schedule
from meshswarm.model.service import Mode, ServiceSpec, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume_backup import TIMEOUT_S, VOLUME_NAME, BackupSpec


def with_backups(stack: StackSpec, root: Section) -> StackSpec:
    """Return the stack with a further job for each volume with a backup."""
    return evolve(stack, jobs=(*stack.jobs, *_jobs(root, stack)))


def _jobs(root: Section, stack: StackSpec) -> Iterator[JobSpec]:
    volumes: Mapping[str, Section] = root.get("volumes", {})
    taken = {one.name for one in stack.services} | {one.name for one in stack.jobs}
    saved: set[str] = set()
    for key, volume in sorted(volumes.items()):
        own: Section | None = volume.get("x-meshswarm")
        backup: Section | None = own.get("backup") if own else None
        if backup is None:
            continue
        job = f"{stack.name}_{key}-backup"
        name = volume.get("name", key if volume.get("external") else f"{stack.name}_{key}")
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
                backup=_spec(backup, name, stack),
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


def _service(backup: Section, volume: str, stack: StackSpec) -> str | None:
    """Return the full name of the service in which `before` runs."""
    users = {
        service.name.removeprefix(f"{stack.name}_"): service.name
        for service in stack.services
        if not service.mode.is_job and any(one.source == volume for one in service.task.mounts)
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
