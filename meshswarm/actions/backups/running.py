"""Make a backup now, or cancel the work that is under way."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from meshswarm.actions.events import Effects, Notice, Tell, ignore, info, warning
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, MeshswarmError
from meshswarm.formats.wording import size
from meshswarm.ids import Index
from meshswarm.model.backup import Backup, Part
from meshswarm.store.commands import Command
from meshswarm.store.handlers.backups import CANCELLED
from meshswarm.store.lookups.backups import backup_under_way, restores_under_way
from meshswarm.store.lookups.streams import archives_in
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.backups import BeginBackup, CloseRestore, EndBackup
from meshswarm.store.view import Table, View

MAX_WAITS = 5
"""The number of other backups in a row that a run waits for."""


async def views_from(client: Client, index: Index, *tables: Table) -> AsyncGenerator[View]:
    """Yield each state of the tables that includes this entry of the log."""
    async with aclosing(client.watch(*tables)) as views:
        async for view in views:
            if view.index >= index:
                yield view


async def run(
    client: Client, *, accepts_sizes: bool = False, detach: bool = False, tell: Tell = ignore
) -> Backup:
    """Make a backup, and return it once it has ended, whole or not."""
    outcome = await _begin(client, BeginBackup(accepts_sizes=accepts_sizes), tell)
    key, seen = outcome.effects[0][0], set[Part]()
    async with aclosing(views_from(client, outcome.index, Table.BACKUPS)) as views:
        while (row := (await anext(views)).backups.get(key)) is not None:
            for part in (part for part in row.parts if part not in seen and part.snapshot):
                for notice in _notices(part):
                    tell(notice)
            seen.update(row.parts)
            if row.untidy:
                tell(warning(f"old backups cannot be removed: {row.untidy}"))
            if row.ended_at_ms or detach:
                return row
    raise Conflict(f"the backup {key} is no longer listed", hint="meshswarm backup ls")


async def _begin(client: Client, command: BeginBackup, tell: Tell) -> Outcome:
    """Begin a backup. The cluster may just be making bases of PostgreSQL, which end first."""
    for _ in range(MAX_WAITS):
        try:
            return await client.propose(command)
        except Conflict:
            view = await client.read(Table.BACKUPS, Table.VOLUME_SETS, Table.ARCHIVES)
            if not archives_in(view):
                raise
        if other := backup_under_way(view):
            tell(info(f"waiting for the backup {other.id}"))
        async with aclosing(views_from(client, view.index, Table.BACKUPS)) as views:
            while backup_under_way(view):
                view = await anext(views)
    return await client.propose(command)


def _notices(part: Part) -> list[Notice]:
    name = part.title
    new = f"{size(part.added_bytes)} new{', WAL included' if part.recovery else ''}"
    found = [info(f"saved {name}: {size(part.size_bytes)}, {new}")]
    if part.is_torn:
        text = "changed while it was read; a database needs `before` or a standby"
        found.append(warning(f"{name} {text}: meshswarm help databases"))
    if part.has_shrunk:
        text = "has lost most of its size, so its earlier backups are kept; if that is intended"
        found.append(warning(f"{name} {text}: meshswarm backup run --accept-sizes"))
    return found


def check_whole(backup: Backup) -> None:
    """Raise an error that names the missing parts of the backup, if there are any."""
    if backup.failures:
        has_some = any(part.snapshot for part in backup.parts)
        raise MeshswarmError(
            f"the backup {backup.id} {'is partial' if has_some else 'has failed'}",
            details=backup.failures[:20],
            hint="earlier backups are kept; once the cause is mended: meshswarm backup run",
        )


async def cancel(client: Client) -> Effects:
    """End the backup, the open copies and the restores that have replaced nothing yet.

    Work that the client may not end goes on. Raises `Denied` if there is only such work.
    """
    view = await client.read(Table.BACKUPS, Table.RESTORES)
    ends: list[tuple[str, Command]] = []
    if (backup := backup_under_way(view)) is not None:
        ends.append((backup.id, EndBackup(id=backup.id, failure=CANCELLED)))
    restores = [row for row in restores_under_way(view) if row.phase.is_open]
    ends += ((row.title, CloseRestore(id=row.id)) for row in reversed(restores))
    ended, refusals = [], []
    for name, command in ends:
        try:
            await client.propose(command)
            ended.append((name, "cancelled"))
        except Denied as error:
            refusals.append(error)
    if refusals and not ended:
        raise refusals[0]
    return tuple(ended)
