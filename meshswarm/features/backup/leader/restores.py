"""Take a restore, a drill or an opening through its present phase."""

import asyncio
import logging
from functools import partial

from attrs import evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.backup.decide.trials import START_S, healthy_task, tasks_of, trial_spec
from meshswarm.features.backup.decide.wal import archived_sets
from meshswarm.features.backup.leader.earlier_spec import remove_files, spec_for
from meshswarm.features.backup.leader.session import LONGEST_S, Session
from meshswarm.features.backup.leader.shipping import ship
from meshswarm.formats.wording import seconds
from meshswarm.model.backup import Restore, RestorePhase, trial_name
from meshswarm.model.backup_messages import (
    DISCARD,
    EXECUTE,
    FETCH,
    FetchOrder,
    Repository,
    TaskCommand,
)
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.registry import images_needed
from meshswarm.model.service import ServiceSpec
from meshswarm.model.task import Health, Task
from meshswarm.pacing.timeouts import time_limit
from meshswarm.store.commands import PutService, RemoveService
from meshswarm.store.lookups.backups import spec_named
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.topics.backups import AdvanceRestore, MarkOpened
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.backups")

MAX_ATTEMPTS = 10
"""The attempts of a restore whose node or leader fails. They outlast a restart of the node."""

_UNTIL_POSTGRES_ANSWERS = """
command -v pg_isready || exec sleep 3
silent=0
until pg_isready -q -h 127.0.0.1; do
    [ $? = 1 ] || [ $((silent += 1)) -lt 50 ] || break
    sleep 0.2
done
"""
"""Waits through a recovery (code 1), but only 10 s for a server that may listen elsewhere."""

SETTLE_S, UNCHECKED_S = 3.0, 10.0
"""How long a trial must stay up after its health check has passed, and if it has no such check."""


async def carry_on(session: Session, row: Restore) -> None:
    """Do the work of the restore's phase, and record the next phase."""
    if row.phase.is_open:
        await _advance(session, row, RestorePhase.FETCHING)
        await _attempt(session, session.view.restores[row.id])
    elif row.phase is RestorePhase.SWAPPING:
        await session.until(partial(_is_swapped, row))
        transfer = session.view.volume_transfers.get(row.staging)
        failure = transfer.message if transfer and transfer.phase.is_failure else ""
        await _advance(session, row, RestorePhase.CLEANING, failure)
    else:
        await _clean(session, row)


async def _attempt(session: Session, row: Restore) -> None:
    try:
        async with time_limit(LONGEST_S):
            await _prepare(session, row)
        if row.opening is not None:
            return
        is_done = row.is_drill or not row.names
        await _advance(session, row, RestorePhase.CLEANING if is_done else RestorePhase.SWAPPING)
    except TimeoutError:
        why = f"it took more than {seconds(LONGEST_S)}"
        await _advance(session, row, RestorePhase.CLEANING, why)
    except MeshswarmError as error:
        if isinstance(error, Unavailable) and row.attempt < MAX_ATTEMPTS:
            raise
        await _advance(session, row, RestorePhase.CLEANING, error.sentence)


async def _prepare(session: Session, row: Restore) -> None:
    """Fetch the data, and run the trials on it. The service itself runs on meanwhile."""
    await _end_trials(session, row)
    order = FetchOrder(repository=Repository(url="", password=b""), restore=row)
    if row.origin is None:
        async with session.pruning:
            order = evolve(order, repository=session.credentials.repository)
        lines = {one.recovery.line for one in row.parts if one.recovery}
        for one in archived_sets(session.view):
            if one.stream.archive.line in lines or (row.swaps and one.names[0] in row.names):
                await ship(session, one, is_forced=True)
        specs = filter(None, (spec_named(session.view, x.rpartition(".")[0]) for x in row.slots))
        images = (images_needed(x.task)[0] for x in specs if database_of(x.task) == POSTGRES)
        order = evolve(order, image=next(images, None) if lines else None)
    _check_node(session.view, row)
    await session.order(row.node_id, FETCH, order)
    if row.trials:
        await _advance(session, row, RestorePhase.TRYING)
    if row.opening is not None:
        await _open(session, row)
        return
    importing = set() if row.is_joint else {one.service for one in row.imports}
    for slot in sorted(row.trials, key=lambda one: one.rpartition(".")[0] not in importing):
        if (spec := spec_named(session.view, service := slot.rpartition(".")[0])) is None:
            raise Conflict(f"{service} was removed meanwhile")
        await _try(session, row, slot, spec)
        if not row.is_joint:
            await _end_trials(session, row)


async def _open(session: Session, row: Restore) -> None:
    remark = ""
    for slot in row.trials:
        spec, remark = await spec_for(session, row, slot.rpartition(".")[0])
        await _try(session, row, slot, spec)
    await session.propose(MarkOpened(id=row.id, attempt=row.attempt, remark=remark))


async def _try(session: Session, row: Restore, slot: str, spec: ServiceSpec) -> None:
    await session.propose(PutService(spec=trial_spec(spec, slot, row)))
    check = spec.task.healthcheck
    patience_s = START_S + (check.start_period_s if check else 0)
    task = await _healthy(session, row, slot, patience_s)
    is_checked = task.status.health is not Health.NONE
    commands = [one.command for one in row.imports if one.service == spec.name]
    if row.opening is None or commands:
        await asyncio.sleep(SETTLE_S if is_checked else UNCHECKED_S)
    elif not (is_checked or row.opening.is_idle):
        await _until_started(session, row, task, spec)
    for argv in commands:
        await _healthy(session, row, slot, patience_s)
        command = TaskCommand(task_id=task.id, argv=argv, timeout_s=LONGEST_S)
        await session.order(row.node_id, EXECUTE, command)
    await _healthy(session, row, slot, patience_s)


async def _until_started(session: Session, row: Restore, task: Task, spec: ServiceSpec) -> None:
    """Give a program without a health check the time to start."""
    if database_of(spec.task) == POSTGRES:
        argv = ("sh", "-c", _UNTIL_POSTGRES_ANSWERS)
        try:
            await session.order(
                row.node_id, EXECUTE, TaskCommand(task_id=task.id, argv=argv, timeout_s=START_S)
            )
        except MeshswarmError as error:  # if the task has ended, its status has the better reason
            log.info("cannot wait for the database of restore %s: %s", row.id, error.message)
        else:
            return
    await asyncio.sleep(SETTLE_S)


async def _healthy(session: Session, row: Restore, slot: str, patience_s: float) -> Task:
    def found(view: View) -> Task | None:
        _check_node(view, row)
        return healthy_task(view, row, slot)

    try:
        async with time_limit(patience_s):
            return await session.until(found)
    except TimeoutError:
        why = [one.status.message for one in tasks_of(session.view, row, slot)]
        late = f"{slot} was not healthy on the restored data within {seconds(patience_s)}"
        raise Conflict(": ".join(filter(None, (late, *why)))) from None


def _check_node(view: View, row: Restore) -> None:
    if is_lost(view, row.node_id):
        raise Unavailable(f"{name_of(view, row.node_id)} went down")


async def _end_trials(session: Session, row: Restore) -> None:
    """Remove the temporary services, and wait until their tasks are gone."""
    for slot in row.trials:
        if (service := session.view.service_named(trial_name(slot, row.id))) is not None:
            await session.propose(RemoveService(service_id=service.id))

    def are_gone(view: View) -> bool:
        return is_lost(view, row.node_id) or not any(tasks_of(view, row, s) for s in row.trials)

    await session.until(are_gone)


def _is_swapped(row: Restore, view: View) -> bool:
    transfer = view.volume_transfers.get(row.staging)
    if transfer is None or transfer.phase.is_over:
        return True
    return not transfer.phase.is_open and is_lost(view, row.node_id)


async def _clean(session: Session, row: Restore) -> None:
    await _end_trials(session, row)
    await remove_files(session, row)
    try:
        _check_node(session.view, row)
        await session.order(row.node_id, DISCARD, row)
    except Unavailable:
        if row.phase is RestorePhase.LEFT:
            raise
        await _advance(session, row, RestorePhase.LEFT)
        return
    except MeshswarmError as error:  # `volume prune` removes what is left
        log.warning("the staged data of restore %s is left: %s", row.id, error.message)
    await _advance(session, row, RestorePhase.OVER)


async def _advance(session: Session, row: Restore, phase: RestorePhase, failure: str = "") -> None:
    command = AdvanceRestore(id=row.id, attempt=row.attempt, phase=phase, failure=failure)
    await session.propose(command)
