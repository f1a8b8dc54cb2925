"""Plan restores and drills, say what they will do, and wait for their end."""

from collections.abc import Iterator, Sequence
from contextlib import aclosing

from meshswarm.actions.backups.running import views_from
from meshswarm.actions.events import Tell, ignore, info, note
from meshswarm.actions.services.names import in_project
from meshswarm.actions.waiting.slots import Goal
from meshswarm.actions.waiting.wait import WAIT_S, wait
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.features.backup.decide import restores
from meshswarm.formats.wording import listed, size
from meshswarm.model.backup import Restore, RestorePhase
from meshswarm.model.volume_transfer import aside_name
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import sets_by_volume
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.topics.backups import BeginRestores
from meshswarm.store.view import Table, View

TABLES = (*backups.TABLES, Table.TASKS, Table.REVISIONS, Table.RUNS, Table.NETWORKS)
"""The tables from which restores are planned."""

_TRY_AGAIN = "try again, or choose an earlier backup with --at: meshswarm backup ls"


def planned(
    view: View, name: str, *, until_ms: int | None = None, node: str | None = None
) -> list[Restore]:
    """Return the restores that bring back the data of this service, volume or stack."""
    backups.find_plan(view)
    rows, target = list[Restore](), view.find_node(node) if node else None
    groups = restores.groups_of(view, restores.data_named(view, data_meant(view, name)))
    saved = [group for group in groups if not all(one.is_excluded for one in group)]
    if not saved:
        raise NotFound(
            f"no backup has data of {name} that a node can take", hint="meshswarm backup status"
        )
    for group in saved:
        rows.append(
            restores.plan_restore(view, group, until_ms=until_ms, node=target, planned=rows)
        )
        if until_ms is None:
            _refuse_shrunk(view, rows[-1], group)
    return rows


def data_meant(view: View, text: str) -> str:
    """Return the full name of the service or volume that `text` means in this folder."""
    stacks = {one.spec.stack or "" for one in view.services.values()}
    return in_project(view, text, {*stacks, *view.service_ids, *restores.saved_names(view)})


def _refuse_shrunk(view: View, row: Restore, group: Sequence[backups.Data]) -> None:
    """Let the user choose if the newest backup may have been made after the data was lost."""
    for data in (one for one in group if one.services):
        parts = {one.id: backups.part_for(one, data) for one in backups.newest_first(view)}
        good = next((key for key, part in parts.items() if part and not part.has_shrunk), None)
        if (newest := parts[row.backup]) and newest.has_shrunk and good:
            raise Conflict(
                f"the newest backup has only {size(newest.size_bytes)} left of {data.name}",
                hint=f"choose with --at: {good} is the last backup before that, "
                f"and {row.backup} is the newest",
            )


def described(view: View, row: Restore) -> Iterator[str]:
    """Yield the lines that say what a restore will do."""
    when = backups.time_of(view, view.backups[row.backup].started_at_ms)
    lost = f", since {name_of(view, row.replaces)} is down" if row.replaces else ""
    yield f"{row.title}: the backup of {when} goes onto {name_of(view, row.node_id)}{lost}"
    dumps = filter(None, (job.spec.service.backup for job in view.jobs.values()))
    rebuilt = {name for dump in dumps for name in dump.rebuilds}
    for part in row.parts:
        is_live = part.is_torn or (part.name in rebuilt and part.name not in sets_by_volume(view))
        torn = "; its files were saved while in use, and may not fit together" if is_live else ""
        yield f"  {part.name}: {size(part.size_bytes)}{torn}"
    for name in row.empties:
        is_filled = row.imports and name in rebuilt
        why = "`restore` imports the dump" if is_filled else "the backup does not have it"
        yield f"  {name} starts empty, because {why}"
    same = (
        one for one in view.restores.values() if (one.backup, one.title) == (row.backup, row.title)
    )
    last = max((one for one in same if one.id != row.id), key=lambda one: one.version, default=None)
    if last is not None and last.failure:
        work = "drill" if last.is_drill else "restore"
        yield f"  the last {work} of this backup failed: {last.failure}"
    sets = filter(None, map(sets_by_volume(view).get, row.names if row.replaces else ()))
    for node in sorted({name_of(view, copy.node_id) for one in sets for copy in one.standbys}):
        yield f"  the standby's copy on {node} is given up"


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


def state_of(view: View, row: Restore) -> str:
    """Return how far a restore or drill is, or how it has ended."""
    transfer = view.volume_transfers.get(row.staging)
    obstacle = f" ({transfer.obstacle})" if transfer and transfer.obstacle else ""
    imports = ", and importing the dump" if row.imports else ""
    started = listed(sorted(slot.rpartition(".")[0] for slot in row.trials))
    proof = f"{started} ran on the restored data" if started else "all data was read and checked"
    success = f"passed: {proof}" if row.is_drill else "restored"
    return {
        RestorePhase.FETCHING: "reading the backup" if row.attempt else "waiting for its turn",
        RestorePhase.TRYING: f"starting on the restored data without a network{imports}",
        RestorePhase.SWAPPING: f"putting the data in place{obstacle}",
        RestorePhase.CLEANING: "; ".join(filter(None, (row.failure, "cleaning up"))),
    }.get(row.phase, f"failed: {row.failure}" if row.failure else success)


async def begin(client: Client, rows: Sequence[Restore]) -> None:
    """Begin planned restores, which the cluster completes on its own."""
    await client.propose(BeginRestores(restores=tuple(rows)))


async def restore(
    client: Client, rows: Sequence[Restore], *, timeout_s: float = WAIT_S, tell: Tell = ignore
) -> list[Restore]:
    """Carry out planned restores. Then wait up to `timeout_s` until their services run."""
    ended, view = await carried_out(client, rows, tell), await client.read(*TABLES)
    for row in (one for one in ended if one.names and not one.failure):
        asides = listed(
            [aside_name(row.folders.get(name, name), row.staging) for name in row.names]
        )
        if row.replaces is None:
            tell(note(f"{name_of(view, row.node_id)} keeps any data that was replaced as {asides}"))
    if failed := [row for row in ended if row.failure]:
        raise MeshswarmError(
            f"the data of {listed([row.title for row in failed])} was not restored",
            details=[row.failure for row in failed],
            hint="; ".join((*_ways_without_dump(view, failed), _TRY_AGAIN)),
        )
    names = {slot.rpartition(".")[0] for row in ended for slot in row.slots}
    services = filter(None, map(view.service_named, names))
    if whole := frozenset(one.spec.name for one in services if not one.spec.mode.is_job):
        await wait(client, Goal(whole=whole, any_revision=True), timeout_s, tell)
    return ended


def _ways_without_dump(view: View, failed: Sequence[Restore]) -> Iterator[str]:
    """Yield the commands that bring back the saved files of volumes whose dump did not import."""
    for row in (one for one in failed if one.imports and one.backup in view.backups):
        saved = {one.name for one in view.backups[row.backup].parts if one.snapshot}
        for name in sorted(saved.intersection(row.empties)):
            yield f"`meshswarm backup restore {name} --at {row.backup}` restores its saved files"


def planned_drills(view: View) -> list[Restore]:
    """Return the drills of the newest backup. Raises `NotFound` if there is no backup."""
    backups.find_plan(view)
    if not (rows := restores.plan_drills(view)):
        raise NotFound("there is no backup to try", hint="meshswarm backup run")
    return rows
