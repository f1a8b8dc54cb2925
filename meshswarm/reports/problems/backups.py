"""Find the problems of backups, and the data that has none."""

from collections.abc import Iterator

from meshswarm.formats.wording import listed
from meshswarm.model.databases import database_of
from meshswarm.model.postgres import HELP
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.reports.problems.codes import ADVICE, WARNING, Code, Severity
from meshswarm.reports.problems.problem import Problem, run
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.archives import why_not_archived
from meshswarm.store.lookups.streams import archives_in
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import is_lost
from meshswarm.store.view import View

ENABLE = "meshswarm backup enable REPOSITORY"

MOST_NAMED = 6
"""How many volumes without a backup a problem names; it counts the others."""

_CODES = {
    "failed": Code.BACKUP_FAILED,
    "old": Code.BACKUP_OLD,
    "shrunk": Code.BACKUP_SHRUNK,
    "drill": Code.DRILL_FAILED,
}


def of_backups(view: View, now_ms: int) -> Iterator[Problem]:
    """Yield the problems of the backups in the repository and on nodes."""
    plan, unsaved = backups.plan_of(view), backups.unsaved(view)
    if backups.is_held(view):
        said = "this restored cluster is on hold"
        why = "it sends no alerts or heartbeats, starts no scheduled jobs and makes no backups"
        yield Problem(Code.ON_HOLD, "cluster", said, why, remedies=run(backups.RESUME))
    elif plan is not None and not plan.is_enabled:
        has_data = any(data.services and not data.is_excluded for data in backups.data_in(view))
        said = "backups are disabled, so no new ones are made"
        yield _lack("backup", said, "", ENABLE, WARNING if has_data else ADVICE)
    for trouble in backups.troubles(view, now_ms):
        code, remedies = _CODES[trouble.kind], run(trouble.command)
        yield Problem(code, trouble.subject, trouble.headline, trouble.reason, remedies=remedies)
    yield from _of_databases(view) if plan else ()
    for volume, why in why_not_archived(view).items():
        said = f"PostgreSQL in {volume} can be restored only to its backups, not to any second"
        yield _lack(volume, said, why, HELP, ADVICE)
    command, bare = "meshswarm backup run" if plan and plan.is_enabled else ENABLE, unsaved
    for job in sorted(view.jobs.values(), key=lambda job: job.spec.name):
        spec = job.spec.service.backup
        if spec is not None and (job.spec.schedule or spec.to):
            own = [data for data in unsaved if spec.node in (None, data.node)]
            yield from _of_keeper(view, spec, own, command)
            if job.spec.schedule and not job.is_paused:  # a dump stands for its service's data
                saved = {d for d in own if d.name == spec.volume or spec.service in d.services}
                bare = [data for data in bare if data not in saved]
    if names := sorted({data.name for data in bare}):
        said = f"{listed(names, most=MOST_NAMED)} {'has' if len(names) == 1 else 'have'} no backup"
        yield _lack("backup", f"{said} yet" if plan and plan.is_enabled else said, "", command)


def _lack(
    subject: str, headline: str, reason: str, command: str, severity: Severity = WARNING
) -> Problem:
    remedies = run(command)
    return Problem(
        Code.BACKUP_LACKING, subject, headline, reason, severity=severity, remedies=remedies
    )


def _of_databases(view: View) -> Iterator[Problem]:
    """Yield the databases whose files are saved while they change, without a snapshot or a dump."""
    dumps = filter(None, (job.spec.service.backup for job in view.jobs.values()))
    dumped = {spec.service for spec in dumps if spec.before}
    data = [data for data in backups.data_in(view) if not data.is_excluded]
    based = {volume for volume, archive in archives_in(view).items() if archive.line}
    dumped |= {name for item in data if item.name in based for name in item.services}
    live = {
        name for item in data if item.name not in groups_by_volume(view) for name in item.services
    }
    parts = [part for row in backups.newest_first(view)[:1] for part in row.parts]
    torn = {slot.rpartition(".")[0] for part in parts if part.is_torn for slot in part.slots}
    live |= {part.slots[0].rpartition(".")[0] for part in parts if part.target and part.size_bytes}
    for service in filter(None, map(view.service_named, sorted(live - dumped))):
        name, kind = service.spec.name, database_of(service.spec.task)
        if kind and not service.spec.mode.is_job and not service.spec.standby:
            said = f"{name} runs {kind} without a standby or a dump, so its backup may not start"
            yield _lack(name, said, "", "meshswarm help databases")
        elif name in torn:  # most such files are logs or uploads, which a restore can use
            said = f"{name} wrote files during the last backup; a database in them may not start"
            yield _lack(name, said, "", "meshswarm help databases", ADVICE)


def _of_keeper(
    view: View, spec: BackupSpec, unsaved: list[backups.Data], command: str
) -> Iterator[Problem]:
    """Yield what is wrong with the node that keeps the backups of a volume."""
    said, keeper = f"the backups of {spec.volume} go to", view.node_named(spec.to or "")
    homes = [data.node for data in unsaved if data.name == spec.volume and data.node]
    if spec.to is not None and (keeper is None or is_lost(view, keeper.id)):
        said += f" {spec.to}, which {'is down' if keeper else 'is not a node of the cluster'}"
        yield _lack(spec.volume, said, "name another node under `to`", "meshswarm node ls")
    elif homes and spec.to in (None, *homes):
        said += f" {spec.to or homes[0]}, which has the data too, so both are lost together"
        yield _lack(spec.volume, said, "", command)
