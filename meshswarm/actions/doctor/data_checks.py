"""Judge whether services wait for a person, and whether their data has a backup. Pure."""

from collections.abc import Collection, Iterable, Iterator

from meshswarm.actions.doctor.finding import Finding, error, ok, warning
from meshswarm.control.explain.outages import Outage
from meshswarm.control.explain.ways_out import ways_out
from meshswarm.control.explain.why import is_down
from meshswarm.formats.wording import listed
from meshswarm.model.alert import ON_HOLD
from meshswarm.model.databases import database_of
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import sets_by_volume
from meshswarm.store.lookups.vitals import about_failures, about_image, holds_up_updates
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.lookups.volumes import second_writers
from meshswarm.store.view import View

ENABLE = "meshswarm backup enable REPOSITORY"


def check_outages(view: View, found: Iterable[Outage]) -> Iterator[Finding]:
    """Yield an error for each outage. Its hint is never the command that gives the data up."""
    for outage in found:
        ways = ways_out(view, outage)
        steps = f". You can {'; or '.join(way.text for way in ways)}" if ways else ""
        commands = (way.command for way in ways if way.command and way.kind != "empty")
        hint = next(commands, f"meshswarm why {outage.service}")
        yield error("data" if outage.data else "services", f"{outage}{steps}", hint=hint)


def check_services(view: View, explained: Collection[str]) -> Iterator[Finding]:
    """Yield a finding for each other service that is down, or whose release cannot go on, and for
    each service for which Compose writes data too."""
    for _, text in second_writers(view):
        yield error("data", text, hint="meshswarm help move-in")
    services = (one for one in view.sorted_services() if not backups.is_trial(one))
    for service in (one for one in services if one.spec.name not in explained):
        name, rollout = service.spec.name, view.rollouts.get(service.id)
        if is_down(view, service):
            yield error("services", f"{name} is down", hint=f"meshswarm why {name}")
        elif failing := about_failures(view, service):
            yield error("services", failing, hint=f"meshswarm why {name}")
        elif rollout is not None and rollout.phase.is_paused:
            what = f"the rollout of {name} is paused: {rollout.message}"
            yield error("services", what, hint=f"meshswarm why {name}")
        elif holds_up_updates(view, service):
            yield warning("services", about_image(view, service), hint=f"meshswarm why {name}")


def check_backups(view: View, now_ms: int) -> Iterator[Finding]:
    """Judge the backups in the repository and on nodes, and name the data that has none."""
    plan, unsaved = backups.plan_of(view), backups.unsaved(view)
    if backups.is_held(view):
        yield warning("backup", ON_HOLD, hint=backups.RESUME)
    elif plan is not None and not plan.is_enabled:
        yield warning("backup", "backups are disabled, so no new ones are made", hint=ENABLE)
    for one in backups.troubles(view, now_ms):
        yield warning("backup", one.text, hint=one.command)
    yield from _check_databases(view) if plan else ()
    hint, bare = "meshswarm backup run" if plan else ENABLE, unsaved
    for job in sorted(view.jobs.values(), key=lambda one: one.spec.name):
        spec = job.spec.service.backup
        if spec is not None and (job.spec.schedule or spec.to):
            own = [one for one in unsaved if spec.node in (None, one.node)]
            yield from _check_keeper(view, spec, own, hint)
            if job.spec.schedule and not job.is_paused:  # a dump stands for its service's data
                saved = {d for d in own if d.name == spec.volume or spec.service in d.services}
                bare = [one for one in bare if one not in saved]
    if names := sorted({one.name for one in bare}):
        verb = "has" if len(names) == 1 else "have"
        yield warning("backup", f"{listed(names, most=5)} {verb} no backup", hint=hint)
    if last := next((row for row in backups.newest_first(view) if row.is_whole), None):
        at = backups.time_of(view, last.started_at_ms)
        yield ok("backup", f"the last whole backup is that of {at}")


def _check_databases(view: View) -> Iterator[Finding]:
    """Name the databases whose files are saved while they change, without a snapshot or a dump."""
    dumps = filter(None, (job.spec.service.backup for job in view.jobs.values()))
    dumped = {one.service for one in dumps if one.before}
    data = [one for one in backups.data_in(view) if not one.is_excluded]
    live = {name for one in data if one.name not in sets_by_volume(view) for name in one.services}
    parts = [one for row in backups.newest_first(view)[:1] for one in row.parts]
    torn = {slot.rpartition(".")[0] for one in parts if one.is_torn for slot in one.slots}
    live |= {one.slots[0].rpartition(".")[0] for one in parts if one.target and one.size_bytes}
    for service in filter(None, map(view.service_named, sorted(live - dumped))):
        name, kind = service.spec.name, database_of(service.spec.task)
        if kind and not service.spec.mode.is_job and not service.spec.standby:
            what = f"{name} runs {kind} without a standby or a dump, so its backup may not start"
        elif name in torn:
            what = f"{name} wrote files during the last backup; a database in them may not start"
        else:
            continue
        yield warning("backup", what, hint="meshswarm help databases")


def _check_keeper(
    view: View, spec: BackupSpec, unsaved: list[backups.Data], hint: str
) -> Iterator[Finding]:
    """Judge the node that keeps the backups of a volume."""
    said, keeper = f"the backups of {spec.volume} go to", view.node_named(spec.to or "")
    homes = [one.node for one in unsaved if one.name == spec.volume and one.node]
    if spec.to is not None and (keeper is None or is_lost(view, keeper.id)):
        state = "is down" if keeper else "is not a node of the cluster"
        what = f"{said} {spec.to}, which {state}; name another node under `to`"
        yield warning("backup", what, hint="meshswarm node ls")
    elif homes and spec.to in (None, *homes):
        what = f"{said} {spec.to or homes[0]}, which has the data too, so both are lost together"
        yield warning("backup", what, hint=hint)
