"""Keep a copy open while a client uses it. If the client dies, the leader closes the copy."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress

from attrs import evolve

from meshswarm.actions.backups.running import views_from
from meshswarm.actions.events import Tell, ignore, info, warning
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.backup.decide.trials import healthy_task
from meshswarm.formats.wording import listed
from meshswarm.ids import Index
from meshswarm.model.backup import OPEN_MS, Restore, RestorePhase
from meshswarm.model.task import Task
from meshswarm.store.commands import Command
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.topics.backups import BeginRestores, CloseRestore, RenewOpening
from meshswarm.store.view import Table, View

RENEW_S = OPEN_MS / 6_000


@asynccontextmanager
async def opened(
    client: Client, planned: Restore, tell: Tell = ignore, *, files: Sequence[Command] = ()
) -> AsyncIterator[Restore]:
    """Yield the row of an opening once its data is staged and its trial runs.

    `files` store the configs and secrets of a rehearsal, whose id is random already.
    """
    # Two clients may plan from the same state.
    row = planned if planned.rehearsal else evolve(planned, id=secrets.token_hex(4))
    outcome = await client.propose(BeginRestores(restores=(row,)))
    try:
        async with asyncio.TaskGroup() as group:
            renewing = group.create_task(_renew(client, row), name="keep the copy open")
            for command in files:  # only now would the leader remove them if this client died
                await client.propose(command)
            yield await _ready(client, row, outcome.index, tell)
            renewing.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    finally:
        with suppress(Conflict, Unavailable):  # it is closed already, or the leader will close it
            await client.propose(CloseRestore(id=row.id))


async def _renew(client: Client, row: Restore) -> None:
    with suppress(Conflict):  # the copy is closed, which its user notices
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(Unavailable):  # the next round is early enough
                await client.propose(RenewOpening(id=row.id))


async def _ready(client: Client, row: Restore, index: Index, tell: Tell) -> Restore:
    said, has_started = "", False
    async with aclosing(views_from(client, index, Table.RESTORES)) as views:
        while row.phase.is_open and not row.is_opened:
            view = await anext(views)
            row = view.restores.get(row.id) or evolve(row, phase=RestorePhase.OVER)
            has_started |= row.phase is RestorePhase.TRYING
            is_busy = row.attempt and row.phase.is_open and not row.is_opened
            if is_busy and said != state_of(view, row):
                said = state_of(view, row)
                tell(info(f"{row.title}: {said}"))
    if row.rehearsal and not row.is_opened:
        raise Conflict(row.failure or "somebody has closed the copy")
    if not (row.is_opened and row.opening):
        other = "try again, or choose another copy with --at: meshswarm backup ls"
        raise MeshswarmError(
            f"cannot open {row.backup}: {row.failure or 'somebody has closed it'}",
            hint=_way_out(row) if has_started else other,
        )
    if row.opening.remark:
        tell(warning(row.opening.remark))
    return row


def _way_out(row: Restore) -> str:
    if row.opening and row.opening.is_idle:
        return f"get the files: meshswarm backup restore {row.names[0]} {row.backup} --to FILE"
    ways = [
        f"`meshswarm backup open {name} --at {row.backup}` tries the saved files instead"
        for name in row.empties[:1]
    ]
    return "; ".join((*ways, "--no-start gives you the files without the service's program"))


async def trial_task(client: Client, row: Restore) -> tuple[View, Task]:
    """Return the task that runs on an open copy."""
    view = await client.read(Table.NODES, Table.SERVICES, Table.TASKS, Table.REVISIONS)
    if (task := healthy_task(view, row, row.trials[0])) is None:
        raise Conflict(f"{row.title} no longer runs on the copy", hint="meshswarm backup status")
    return view, task


def state_of(view: View, row: Restore) -> str:
    """Return how far a restore or drill is, or how it has ended."""
    transfer = view.volume_transfers.get(row.staging)
    obstacle = f" ({transfer.obstacle})" if transfer and transfer.obstacle else ""
    imports = ", and importing the dump" if row.imports else ""
    started = listed(sorted(slot.rpartition(".")[0] for slot in row.trials))
    replayed = " and its WAL" if row.goal else ""
    proof = (
        f"{started} ran on the restored data{replayed}"
        if started
        else "all data was read and checked"
    )
    success = f"passed: {proof}" if row.is_drill else "closed" if row.opening else "restored"
    if row.rehearsal is not None and row.phase is RestorePhase.TRYING:
        return f"running {started} on the copy"
    if row.is_opened:
        return f"{row.backup} is open on {name_of(view, row.node_id)}"
    reading = "reading the copy" if row.origin or row.is_blank else "reading the backup"
    alone = "with the services that it needs" if row.is_joint else "without a network"
    return {
        RestorePhase.FETCHING: reading if row.attempt else "waiting for its turn",
        RestorePhase.TRYING: f"starting on the restored data {alone}{imports}",
        RestorePhase.SWAPPING: f"putting the data in place{obstacle}",
        RestorePhase.CLEANING: "; ".join(filter(None, (row.failure, "cleaning up"))),
    }.get(row.phase, f"failed: {row.failure}" if row.failure else success)
