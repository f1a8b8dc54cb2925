"""Find outages, and list the ways out by their harm: wait, standby, older data, empty start."""

from collections.abc import Iterable, Iterator

from attrs import evolve, frozen

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.standby.prospects import (
    last_retained,
    prospect_of,
    without_capacity,
    writes_since,
)
from meshswarm.control.standby.takeovers import Wait, best_offer, wait_of
from meshswarm.control.volumes.homes import forget_command, home_of
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.text_codes import GONE, GONE_FROM, KEPT_ON
from meshswarm.formats.wording import count, listed, utc_time
from meshswarm.ids import NodeId
from meshswarm.model.backup import Backup
from meshswarm.model.file import FileForm
from meshswarm.model.job import RunPhase
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume_group import CopyState, Switch, VolumeGroup
from meshswarm.reports.explain import group_words
from meshswarm.reports.explain.group_words import lack_of
from meshswarm.reports.problems.problem import Remedy
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.group_prospects import doubt_of_fence, prospect_of_data
from meshswarm.store.lookups.streams import archives_in
from meshswarm.store.lookups.volume_groups import group_among
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import kept_for
from meshswarm.store.view import Table, View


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
        for copy in row.standbys:
            if copy.state is not CopyState.COPYING and copy.node_id in view.nodes:
                step = f"bring the standby on {name_of(view, copy.node_id)} back"
                way = Remedy("wait", step)
                is_sync = copy.node_id in row.synchronous
                ways.append(way if is_sync else Remedy("wait", step, "it lacks the last writes"))
        forget = prospect_of_data(view, row).command
    restores = [*_from_repository(view, outage)]
    restores += _from_nodes(view, outage) if row is None else ()
    if row is not None and (lost := last_retained(view, row)):
        saved = (backups.backup_of(view, remedy.subject) for remedy in restores)
        saved_ms = max((backup.started_at_ms for backup in saved if backup), default=0)
        archived = (x.until_ms for name, x in archives_in(view).items() if name in row.names)
        is_newer = lost.at_ms > max((saved_ms, *archived))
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
    for item in backups.data_in(view) if view.backups else ():
        if item.node_id == outage.node_id and item.name in outage.data and item.services:
            owner = outage.service if outage.service in item.services else item.services[0]
            owned.setdefault(owner, []).append(item)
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
    parts = {item.name: backups.part_for(backup, item) for item in data if item.name not in rebuilt}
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
                    f"meshswarm backup restore {spec.volume} {name} --volume-only --node {onto}",
                )
                break


# --- outages: services that the cluster cannot bring back by itself -------------------------------


TABLES: tuple[Table, ...] = tuple(
    dict.fromkeys((*group_words.TABLES, *backups.TABLES, Table.NODE_POOLS))
)
"""The tables from which outages and their ways out are derived."""


@frozen(kw_only=True)
class Outage:
    """A service with replicas that wait for a person. The details are those of the first one."""

    service: str
    node_id: NodeId
    """The node that is lost, or from which the data is gone."""
    data: tuple[str, ...] = ()
    """The volumes and paths for which the replica waits; empty if it waits only for a node."""
    cause: str
    since_ms: int
    missing: int = 1
    desired: int = 1
    is_restoring: bool = False

    @property
    def is_total(self) -> bool:
        """Return whether no replica is left."""
        return self.missing == self.desired

    @property
    def state(self) -> str:
        """Return the words after `SERVICE is`."""
        how = "down" if self.is_total else f"{count(self.missing, 'replica')} short"
        return f"{how} until {'the restore ends' if self.is_restoring else 'you act'}"

    def __str__(self) -> str:
        return f"{self.service} is {self.state}: {self.cause}"


def outages(view: View) -> Iterator[Outage]:
    """Yield all outages, by the names of their services. This looks at every task."""
    doubted = {task.service_id for task in view.tasks.values() if _may_wait(view, task)}
    services = (service for service in view.sorted_services() if service.id in doubted)
    return filter(None, (outage_of(view, service) for service in services))


def outage_of(view: View, service: Service) -> Outage | None:
    """Return the outage of a service; None if it runs, or if the cluster is bringing it back."""
    if service.spec.mode.is_job or backups.is_trial(service):
        return None
    slots = slots_wanted(view, service)
    tasks = [slot.live for slot in slots if slot.live and _may_wait(view, slot.live)]
    if not tasks:
        return None
    state = PassState(view, view.clock_ms)
    found = [one for task in tasks if (one := _without_data(state, service, task))]
    if not found:
        return _without_node(state, tasks) if len(tasks) == len(slots) else None
    first = found[0]
    is_restoring = any(
        first.node_id == (row.replaces or row.node_id) and {*row.names} & {*first.data}
        for row in backups.restores_under_way(view)
        if row.swaps and not row.failure
    )
    return evolve(first, missing=len(found), desired=len(slots), is_restoring=is_restoring)


def _may_wait(view: View, task: Task) -> bool:
    has_no_node = task.node_id is None or is_lost(view, task.node_id)
    return (has_no_node or task.status.reason is Reason.MOUNT_FAILED) and task.is_live


def _without_data(state: PassState, service: Service, task: Task) -> Outage | None:
    """Return the outage of a replica whose data is on a lost node, or is gone from its node."""
    view, node_id, since_ms = state.view, task.node_id, task.status.since_ms or task.created_at_ms
    if node_id is not None and not is_lost(view, node_id):
        said = task.status.message  # only the text tells `DataGone` from other failed mounts
        data = tuple(name for name in kept_for(view, task) if GONE_FROM.format(name=name) in said)
        where = f"gone from {name_of(view, node_id)}"
    else:
        home = home_of(state, service, task.slot, view.spec_of(task).task)
        places = home.places if home is not None and home.is_firm else ()
        lost = {
            name: min(on) for name, on in places if all(is_lost(view, node_id) for node_id in on)
        }
        if not lost:
            return None
        node_id = min(lost.values())
        data = tuple(name for name, on in lost.items() if on == node_id)
        if _is_taken_over(view, data, node_id):
            return None
        node = view.nodes.get(node_id)
        where = f"on {name_of(view, node_id)}, which {'is down' if node else 'was removed'}"
        since_ms = node.since_ms if node else since_ms
    if not data:
        return None
    cause = f"{listed(data, most=3)} {'is' if len(data) == 1 else 'are'} {where}"
    name = service.spec.name
    return Outage(service=name, node_id=node_id, data=data, cause=cause, since_ms=since_ms)


def _is_taken_over(view: View, data: tuple[str, ...], node_id: NodeId) -> bool:
    """Return whether a standby takes the data over without anybody's word."""
    row = group_among(view, data, (node_id,))
    if row is not None and row.takeover is not None:
        is_lost_primary = row.takeover.target is None and not row.is_seized
        waits = is_lost_primary and wait_of(view, row, row.takeover) not in (Wait.OFFER, None)
        return not waits or group_words.is_deputised(view, row)
    return row is not None and not prospect_of(view, row).command


def _without_node(state: PassState, tasks: list[Task]) -> Outage | None:
    """Return the outage of a service whose tasks are all on lost nodes, and fit no other node."""
    view, first = state.view, tasks[0]
    node, spec = view.nodes.get(first.node_id or NodeId("")), view.spec_of(first).task
    if node is None or not all(task.node_id and is_lost(view, task.node_id) for task in tasks):
        return None
    if view.node_pools or spec.main_service is not None:
        return None  # a pool may bring a node, and a sidecar comes back with its main container
    if first.slot and not why_nowhere(state, spec, first.service_name):
        return None
    return Outage(
        service=first.service_name,
        node_id=node.id,
        cause=f"{node.name} is down, and no other node fits the service",
        since_ms=node.since_ms,
        missing=len(tasks),
        desired=len(tasks),
    )
