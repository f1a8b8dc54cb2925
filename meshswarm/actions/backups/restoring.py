"""Plan restores and drills, say what they will do, and wait for their end."""

from collections.abc import Iterator, Sequence
from contextlib import aclosing

from attrs import evolve

from meshswarm.actions.backups.opening import state_of
from meshswarm.actions.backups.running import views_from
from meshswarm.actions.events import Event, Notice, Tell, ignore, info
from meshswarm.actions.services.names import in_project
from meshswarm.actions.standby.takeovers import follow_switch
from meshswarm.actions.volumes.sights import SIGHT_S
from meshswarm.actions.waiting.slots import WaitGoal
from meshswarm.actions.waiting.wait import WAIT_S, wait
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.features.backup.decide import restores
from meshswarm.features.backup.decide.copies import all_copies, sources_named
from meshswarm.features.backup.decide.snapshots import foreign_arch
from meshswarm.features.backup.decide.uses import Choice, plan_swaps
from meshswarm.features.compose_projects.messages import LOOK, Question, Sight
from meshswarm.formats import codec
from meshswarm.formats.wording import listed, size, utc_time
from meshswarm.mesh.requests import whole_of
from meshswarm.model.backup import OriginKind, Part, Restore, RestorePhase
from meshswarm.model.host_data import is_within
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.volume_groups import groups_by_volume, members_of
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.topics.backups import BeginRestores
from meshswarm.store.topics.volume_groups import RestoreSnapshot
from meshswarm.store.view import Table, View

TABLES = (*backups.TABLES, Table.TASKS, Table.REVISIONS, Table.RUNS, Table.NETWORKS)
"""The tables from which restores are planned."""

_TRY_AGAIN = "try again, or choose an earlier backup with --at: meshswarm backup ls"


def planned(
    view: View, name: str, *, until_ms: int | None = None, node: str | None = None
) -> list[Restore]:
    """Return the restores that bring a service, volume or stack back from the repository."""
    backups.find_plan(view)
    name, copies = (
        data_meant(view, name),
        [x for x in all_copies(view, {}, {}, {}, {}) if not x.origin],
    )
    choice = Choice(name=name, sources=sources_named(view, copies, name), copies=copies)
    return planned_for(
        view,
        evolve(choice, until_ms=until_ms, node=view.find_node(node, to_act=True) if node else None),
    )


def planned_for(view: View, choice: Choice, into: str | None = None) -> list[Restore]:
    """Return the restores that put the chosen data back in place, or into the target `into`."""
    rows = plan_swaps(view, choice, into)
    if choice.until_ms is None and choice.copy is None:
        for row in rows:
            _refuse_shrunk(view, row)
    return rows


def data_meant(view: View, text: str) -> str:
    """Return the full name of the service or volume that `text` means in this folder."""
    stacks = {service.spec.stack or "" for service in view.services.values()}
    return in_project(view, text, {*stacks, *view.service_ids, *restores.saved_names(view)})


def _refuse_shrunk(view: View, row: Restore) -> None:
    """Let the user choose if the newest backup may have been made after the data was lost."""
    saved = () if row.origin else view.backups[row.backup].parts
    unused = {data.name for data in backups.data_in(view) if not data.services}
    names = {row.source_of(name) for name in row.names} - unused
    slots = {slot for part in row.parts for slot in part.slots}
    for data in (backups.data_of(x) for x in saved if x.name in names and slots & {*x.slots}):
        parts = {backup.id: backups.part_for(backup, data) for backup in backups.newest_first(view)}
        good = next((key for key, part in parts.items() if part and not part.has_shrunk), None)
        if (newest := parts[row.backup]) and newest.has_shrunk and good:
            raise Conflict(
                f"the newest backup has only {size(newest.size_bytes)} left of {data.name}",
                hint=f"choose with --at: {good} is the last backup before that, "
                f"and {row.backup} is the newest",
            )


def described(view: View, row: Restore) -> Iterator[str]:
    """Yield the lines that say what a restore will do."""
    lost = f", since {name_of(view, row.replaces)} is down" if row.replaces else ""
    yield f"{row.title}: {copy_in_words(view, row)} goes onto {name_of(view, row.node_id)}{lost}"
    dumps = filter(None, (job.spec.service.backup for job in view.jobs.values()))
    rebuilt = {name for dump in dumps for name in dump.rebuilds}
    for part in row.parts:
        source = row.source_of(part.name)
        is_live = part.is_torn or (
            not row.origin and source in rebuilt - groups_by_volume(view).keys()
        )
        torn = "; its files were saved while in use, and may not fit together" if is_live else ""
        yield f"  {part.name}: {_amount(row, part)}{torn}"
        if row.node_id in view.nodes and (arch := foreign_arch(part, view.nodes[row.node_id])):
            yield (
                f"  PostgreSQL wrote {part.name} on {part.arch}, so its indexes may be wrong on "
                f"{arch}; afterwards run `REINDEX DATABASE` in each database"
            )
        dump = backups.dump_of(view, part.name)
        if dump and dump.restore and not (row.imports or row.paths):
            yield f"  the dump in {part.name} is not imported"
    yield from _left_out(view, row)
    yield from _other_moments(view, row)
    for name in row.empties:
        is_filled = row.imports and name in rebuilt
        why = "`restore` imports the dump" if is_filled else "the copy does not have it"
        yield f"  {name} starts empty, because {why}"
    same = (
        restore
        for restore in view.restores.values()
        if (restore.backup, restore.title) == (row.backup, row.title)
    )
    last = max(
        (restore for restore in same if restore.id != row.id),
        key=lambda restore: restore.version,
        default=None,
    )
    if last is not None and last.failure and last.paths == row.paths:
        yield f"  the last {last.work} of this backup failed: {last.failure}"
    groups = filter(None, map(groups_by_volume(view).get, row.names if row.replaces else ()))
    for node in sorted(
        {name_of(view, copy.node_id) for group in groups for copy in group.standbys}
    ):
        yield f"  the standby's copy on {node} is given up"


def copy_in_words(view: View, row: Restore) -> str:
    """Return the restore's copy as the subject of a sentence."""
    at_ms = backups.time_of_copy(view, row)
    if row.goal is not None and (backup := view.backups.get(row.backup)) is not None:
        end = utc_time(at_ms, with_seconds=True) if at_ms else "the archive's end"
        return f"the backup of {utc_time(backup.started_at_ms)} with WAL up to {end}"
    name = row.backup if row.origin else "the backup"
    return f"{name} of {utc_time(at_ms, with_seconds=True)}" if at_ms else name


def read_too_late(view: View, rows: Sequence[Restore], until_ms: int) -> Iterator[str]:
    """Yield a line for each of the restores' backups that was still under way at `until_ms`.

    Archived databases are left out, since their WAL is replayed to the exact time.
    """
    for backup in backups.newest_first(view):
        own = (row for row in rows if row.backup == backup.id)
        names = {row.source_of(part.name) for row in own for part in row.parts if not part.recovery}
        if names and not 0 < backup.ended_at_ms <= until_ms:
            yield (
                f"the backup {backup.id} had not ended at that time, so it may have later changes "
                f"of {listed(sorted(names), most=5)}; to see all copies: meshswarm backup ls"
            )


def _amount(row: Restore, part: Part) -> str:
    amount = size(part.size_bytes) if part.size_bytes or not row.origin else "all files"
    if part.name in row.paths:
        amount = f"only {listed(row.paths[part.name], most=5)}"
    is_other = part.name in row.sources and not (
        row.origin and row.origin.kind is OriginKind.UPLOAD
    )
    return f"{amount} of {row.sources[part.name]}" if is_other else amount


def _left_out(view: View, row: Restore) -> Iterator[str]:
    """Yield a line for each piece of the services' data that does not come from the copy."""
    sources = {row.source_of(part.name): part.name for part in row.parts}
    for data in (data for data in backups.data_in(view) if data.services):
        if data.name not in row.names and {*data.slots} & {*row.slots} and not row.paths:
            if row.replaces is not None and data.node_id == row.replaces:
                yield f"  the tasks also need {data.name}, and wait until you restore or forget it"
            else:
                yield f"  {data.name} keeps its present data"
        for folder in data.skipped if data.name in sources and not row.origin else ():
            name = sources[data.name]
            if any(is_within(folder, path) for path in row.paths.get(name, [folder])):
                yield f"  {name}/{folder} is excluded from backups, and may start empty"
    for held in filter(None, map(view.held_volumes.get, row.slots)):
        if held.unnamed_of in view.services and not (row.replaces or row.paths):
            yield f"  the unnamed volumes of {held.service} keep their present data"


def _other_moments(view: View, row: Restore) -> Iterator[str]:
    """Yield a line if the restore leaves the volumes of a group with data of different moments."""
    own = next(filter(None, map(groups_by_volume(view).get, row.names)), None)
    if own is None or row.paths or row.goal:
        return
    stack = next(filter(None, (spec.stack for spec in members_of(view, own))), "")
    if others := sorted({*own.names} - {*row.names}):
        keep = "keeps its present data, so it" if len(others) == 1 else "keep their data, so they"
        way = f"; to get all data from one moment, restore {stack} instead" if stack else ""
        yield f"  {listed(others, most=5)} {keep} may not fit {listed(row.names, most=5)}{way}"
    elif row.imports and any(not backups.dump_of(view, part.name) for part in row.parts):
        yield "  the dump was made just before the other files were saved, so it may not fit them"


async def refuse_present(client: Client, view: View, row: Restore) -> None:
    """Raise `Conflict` if the restore's node has one of its volumes, even one that no task uses."""
    link, question = await client.reach(row.node_id), codec.unstructure(Question(volumes=row.names))
    reply = await link.call(LOOK, question, timeout_s=SIGHT_S)
    if present := sorted(codec.decode(whole_of(reply), Sight, lenient=True).users):
        raise Conflict(
            f"{name_of(view, row.node_id)} has a volume {present[0]} already",
            hint="--force replaces its data, and retains that for `meshswarm backup restore`",
        )


async def carried_out(
    client: Client, rows: Sequence[Restore], tell: Tell = ignore
) -> list[Restore]:
    """Begin restores or drills, and return them once all are over, failed or not."""
    outcome = await client.propose(BeginRestores(restores=tuple(rows)))
    latest, said = {row.id: row for row in rows}, set[tuple[str, str]]()
    tables = (Table.RESTORES, Table.VOLUME_TRANSFERS)
    async with aclosing(views_from(client, outcome.index, *tables)) as views:
        while waiting := [key for key, row in latest.items() if not row.is_over]:
            view = await anext(views)
            for key in waiting:
                if key not in view.restores:
                    raise Conflict("the result is no longer listed", hint="meshswarm backup status")
                row = latest[key] = view.restores[key]
                state = state_of(view, row)
                if row.attempt and not row.is_over and (key, state) not in said:
                    said.add((key, state))
                    tell(info(f"{row.title}: {state}"))
    return list(latest.values())


async def begin(client: Client, rows: Sequence[Restore]) -> None:
    """Begin planned restores, which the cluster completes on its own."""
    view = await client.read(*TABLES)
    if staged := tuple(row for row in rows if _whole_snapshot(view, row) is None):
        await client.propose(BeginRestores(restores=staged))
    for row in (restore for restore in rows if restore not in staged):
        await _return_to_snapshot(client, row, None, ignore)


async def restore(
    client: Client,
    rows: Sequence[Restore],
    *,
    timeout_s: float = WAIT_S,
    awaits_services: bool = True,
    tell: Tell = ignore,
) -> list[Restore]:
    """Carry out planned restores. Then wait up to `timeout_s` until their services run."""
    view = await client.read(*TABLES)
    staged = [row for row in rows if _whole_snapshot(view, row) is None]
    ended = await carried_out(client, staged, tell) if staged else []
    view = await client.read(*TABLES)
    if failed := [row for row in ended if row.failure]:
        raise MeshswarmError(
            f"the data of {listed([row.title for row in failed])} was not restored",
            details=[row.failure for row in failed],
            hint="; ".join((*_ways_without_dump(view, failed), _TRY_AGAIN)),
        )
    for row in (row for row in rows if row not in staged):
        await _return_to_snapshot(client, row, timeout_s, tell)
        ended.append(evolve(row, phase=RestorePhase.OVER))
    names = {slot.rpartition(".")[0] for row in ended for slot in row.slots if awaits_services}
    services = filter(None, map(view.service_named, names))
    if whole := frozenset(
        service.spec.name for service in services if not service.spec.mode.is_job
    ):
        await wait(client, WaitGoal(whole=whole, any_revision=True), timeout_s, tell)
    return ended


def _whole_snapshot(view: View, row: Restore) -> tuple[VolumeGroup, str] | None:
    """Return the group that this restore takes back to one of its snapshots, with that snapshot.

    The volume group can do that at once, and needs no space for it.
    """
    if row.origin is None or row.origin.kind is not OriginKind.SNAPSHOT or row.sources or row.paths:
        return None
    group_id, _, name = row.origin.key.partition("/")
    own = view.volume_sets.get(group_id)
    return (own, name) if own and {*own.names} == {*row.names} else None


async def _return_to_snapshot(
    client: Client, row: Restore, wait_s: float | None, tell: Tell
) -> None:
    def tell_notice(event: Event) -> None:
        if isinstance(event, Notice):
            tell(event)

    if (found := _whole_snapshot(await client.read(*TABLES), row)) is None:
        raise Conflict(f"the volumes of {row.title} have changed meanwhile", hint="try again")
    group, name = found
    await client.propose(RestoreSnapshot(id=group.id, name=name, empties_newer=bool(row.empties)))
    if wait_s is not None:
        await follow_switch(client, group, "restored", wait_s, tell_notice)


def _ways_without_dump(view: View, failed: Sequence[Restore]) -> Iterator[str]:
    """Yield the commands that bring back the saved files of volumes whose dump did not import."""
    for row in (
        restore for restore in failed if restore.imports and restore.backup in view.backups
    ):
        saved = {part.name for part in view.backups[row.backup].parts if part.snapshot}
        for name in (empty for empty in row.empties if row.source_of(empty) in saved):
            what = f"{row.sources[name]} --into {name}" if name in row.sources else name
            yield f"`meshswarm backup restore {what} --at {row.backup}` restores its saved files"


def planned_drills(view: View) -> list[Restore]:
    """Return the drills of the newest backup. Raises `NotFound` if there is no backup."""
    backups.find_plan(view)
    if not (rows := restores.plan_drills(view)):
        raise NotFound("there is no backup to try", hint="meshswarm backup run")
    return rows
