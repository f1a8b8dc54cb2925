"""List the ways out of an outage by their harm: wait, standby, older data, empty start."""

from collections.abc import Iterable, Iterator

from meshswarm.control.standby.prospects import (
    last_retained,
    prospect_of,
    without_capacity,
    writes_since,
)
from meshswarm.control.standby.takeovers import best_offer
from meshswarm.control.volumes.homes import forget_command
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.text_codes import GONE, KEPT_ON
from meshswarm.formats.wording import listed, utc_time
from meshswarm.model.backup import Backup
from meshswarm.model.file import FileForm
from meshswarm.model.job import RunPhase
from meshswarm.model.standby import CopyState, Switch, VolumeGroup
from meshswarm.reports.explain.outages import Outage
from meshswarm.reports.explain.standby_losses import lack_of
from meshswarm.reports.problems.problem import Remedy
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import group_among
from meshswarm.store.lookups.standby_prospects import doubt_of_fence, prospect_of_data
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def ways_out(view: View, outage: Outage) -> list[Remedy]:
    """Return the steps that the cluster would accept now, the most harmless first."""
    if outage.is_restoring:
        return []
    ways = list(_waiting(view, outage))
    if not outage.data:
        return [*ways, Remedy("wait", "add a node that fits, or change the service's placement")]
    forget = forget_command(view, outage.data, (outage.node_id,))
    row = (
        group_among(view, outage.data, (outage.node_id,)) if is_lost(view, outage.node_id) else None
    )
    if row is not None:
        if crowded := without_capacity(view, row):
            step = "free capacity on its standby, or let the service ask for less"
            return [
                *ways,
                Remedy("wait", step, _once_there_is_capacity(view, row), crowded.command),
            ]
        if best := best_offer(view, row):  # a backup or an empty start is refused beside a copy
            volume, harm = row.main_volume, f"it loses {lack_of(view, row, best[1])}"
            if doubt := doubt_of_fence(view, row):
                harm += f"; {doubt} before you go on"
            step = f"take the standby on {name_of(view, best[0])}"
            command = f"meshswarm volume takeover {volume}"
            return [*ways, Remedy("standby", step, harm, command, volume)]
        for standby in row.standbys:
            if standby.state is not CopyState.COPYING and standby.node_id in view.nodes:
                step = f"bring the standby on {name_of(view, standby.node_id)} back"
                ways.append(Remedy("wait", step, "it lacks the last writes"))
        forget = prospect_of_data(view, row).command
    restores = [*_from_repository(view, outage)]
    restores += _from_nodes(view, outage) if row is None else ()
    if row is not None and (lost := last_retained(view, row)):
        saved = (backups.backup_of(view, remedy.subject) for remedy in restores)
        saved_ms = max((backup.started_at_ms for backup in saved if backup), default=0)
        is_newer = lost.at_ms > max(saved_ms, row.stream.archive.until_ms)
        restores.insert(0 if is_newer else len(restores), failback(view, row, lost))
    harm = f"this gives up {listed(outage.data, most=3)}"
    harm += "" if restores or row else ", and no backup is known"
    return [*ways, *restores, Remedy("empty", _new_start(view, outage), harm, forget)]


def failback(view: View, row: VolumeGroup, lost: Switch) -> Remedy:
    """Return the remedy that starts from the data which the source of this takeover retains."""
    step = f"use the data that {lost.source_name} has retained"
    harm = f"it lacks {writes_since(lost)}"
    return Remedy("failback", step, harm, prospect_of(view, row).command, row.main_volume)


def _once_there_is_capacity(view: View, row: VolumeGroup) -> str:
    if command := prospect_of_data(view, row).command:
        return f"you must then confirm with `{command}`"
    best = best_offer(view, row)
    loss = f", and loses {lack_of(view, row, best[1])}" if best else ""
    return f"the standby then takes over{loss}"


def _new_start(view: View, outage: Outage) -> str:
    """Return how the service starts without its data. A project's folder fills a new volume."""
    if (service := view.service_named(outage.service)) is not None:
        task = service.spec.task
        seeded = {use.target for use in task.files if use.form is FileForm.SEED}
        lost = (mount for mount in task.mounts if mount.source in outage.data)
        if any(mount.content or mount.target in seeded for mount in lost):
            return "start without the data; a copied folder may get its deployed files again"
    return "start empty"


def without_ways(message: str, commands: Iterable[str]) -> str:
    """Return a task's message without the clauses that advise one of these commands.

    Below the ordered ways out, a single way would read as the advised one.
    """
    ends = tuple(
        f": {command}" for command in map(str.strip, commands) if command.startswith("meshswarm ")
    )
    return "; ".join(clause for clause in message.split("; ") if not clause.endswith(ends))


def _waiting(view: View, outage: Outage) -> Iterator[Remedy]:
    node = view.nodes.get(outage.node_id)
    if node is not None and not is_lost(view, node.id):
        yield Remedy("wait", f"put the data back on {node.name}")
    elif node is not None and node.message != GONE:
        yield Remedy("wait", f"wait for {node.name}, or start it")


def _from_repository(view: View, outage: Outage) -> Iterator[Remedy]:
    """Yield a restore for each service that mounts the data. Co-located ones wait together."""
    owned: dict[str, list[backups.Data]] = {}
    for other in backups.data_in(view) if view.backups else ():
        if other.node_id == outage.node_id and other.name in outage.data and other.services:
            owner = outage.service if outage.service in other.services else other.services[0]
            owned.setdefault(owner, []).append(other)
    for owner, data in owned.items():
        backup = backups.backup_of(view, owner)
        if backup is not None and (harm := _harm_of(view, backup, owner, data)):
            step = f"restore the backup of {utc_time(backup.started_at_ms)}"
            step += "" if owner == outage.service else f" for {owner}"
            if not is_lost(view, outage.node_id):
                owner = _replica(view, owner, data[0])
                harm += f"; any other data of {owner} is replaced too"
            yield Remedy("backup", step, harm, f"meshswarm backup restore {owner}", owner)


def _replica(view: View, owner: str, data: backups.Data) -> str:
    """Return the name whose restore leaves the data of the service's other replicas alone."""
    spec = backups.spec_named(view, owner)
    slots = (slot for slot in data.slots if slot.rpartition(".")[0] == owner)
    return next(slots) if spec and (spec.replicas > 1 or spec.mode.is_global) else owner


def _harm_of(view: View, backup: Backup, owner: str, data: list[backups.Data]) -> str:
    """Return what a restore loses; empty if the backup brings none of this data back."""
    specs = (job.spec.service.backup for job in view.jobs.values())
    rebuilt = {name for spec in specs if spec and spec.service == owner for name in spec.rebuilds}
    parts = {
        other.name: backups.part_for(backup, other) for other in data if other.name not in rebuilt
    }
    lacking = [name for name, part in parts.items() if part is None]
    harm = "later writes are lost"
    if lacking:
        harm += f", and it lacks {listed(lacking, most=3)}"
    if shrunk := [name for name, part in parts.items() if part and part.has_shrunk]:
        harm += f"; it has nearly nothing of {listed(shrunk, most=3)}, and --at takes an older one"
    return harm if len(lacking) < len(data) else ""


def _from_nodes(view: View, outage: Outage) -> Iterator[Remedy]:
    """Yield a restore for each volume whose scheduled backup is on a node that is up."""
    for job in sorted(view.jobs.values(), key=lambda job: job.spec.name):
        spec = job.spec.service.backup
        if spec is None or spec.volume not in outage.data:
            continue
        for run in reversed(view.runs_of(job.id)):
            name, _, place = run.message.partition(KEPT_ON)
            keeper = view.node_named(place)
            if run.phase is RunPhase.COMPLETE and keeper and not is_lost(view, keeper.id):
                onto = place if is_lost(view, outage.node_id) else name_of(view, outage.node_id)
                yield Remedy(
                    "volume_backup",
                    f"restore {spec.volume} from the backup of {utc_time(run.started_at_ms)}",
                    "later writes are lost",
                    f"meshswarm volume restore {spec.volume} {name} --node {onto}",
                )
                break
