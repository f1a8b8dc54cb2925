"""Make a backup now, or cancel the work that is under way."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from meshswarm.actions.events import Effects, Notice, Tell, ignore, info, warning
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats.wording import size
from meshswarm.ids import Index
from meshswarm.model.backup import Backup, Part, RestorePhase
from meshswarm.store.lookups.backups import backup_under_way, restores_under_way
from meshswarm.store.topics.backups import AdvanceRestore, BeginBackup, EndBackup
from meshswarm.store.view import Table, View

CANCELLED = "it was cancelled"


async def views_from(client: Client, index: Index, *tables: Table) -> AsyncGenerator[View, None]:
    """Yield each state of the tables that includes this entry of the log."""
    async with aclosing(client.watch(*tables)) as views:
        async for view in views:
            if view.index >= index:
                yield view


async def run(
    client: Client, *, accepts_sizes: bool = False, detach: bool = False, tell: Tell = ignore
) -> Backup:
    """Make a backup, and return it once it has ended, whole or not."""
    outcome = await client.propose(BeginBackup(accepts_sizes=accepts_sizes))
    key, seen = outcome.effects[0][0], set[Part]()
    async with aclosing(views_from(client, outcome.index, Table.BACKUPS)) as views:
        while (row := (await anext(views)).backups.get(key)) is not None:
            for part in (one for one in row.parts if one not in seen and one.snapshot):
                for notice in _notices(part):
                    tell(notice)
            seen.update(row.parts)
            if row.untidy:
                tell(warning(f"old backups cannot be removed: {row.untidy}"))
            if row.ended_at_ms or detach:
                return row
    raise Conflict(f"the backup {key} is no longer listed", hint="meshswarm backup ls")


def _notices(part: Part) -> list[Notice]:
    name = part.title
    found = [info(f"saved {name}: {size(part.size_bytes)}, {size(part.added_bytes)} new")]
    if part.is_torn:
        text = "changed while it was read; a database needs `before` or a standby"
        found.append(warning(f"{name} {text}: meshswarm help backup"))
    if part.has_shrunk:
        text = "has lost most of its size, so its earlier backups are kept; if that is intended"
        found.append(warning(f"{name} {text}: meshswarm backup run --accept-sizes"))
    return found


def check_whole(backup: Backup) -> None:
    """Raise an error that names the missing parts of the backup, if there are any."""
    if backup.failures:
        has_some = any(one.snapshot for one in backup.parts)
        raise MeshswarmError(
            f"the backup {backup.id} {'is partial' if has_some else 'has failed'}",
            details=backup.failures[:20],
            hint="earlier backups are kept; once the cause is mended: meshswarm backup run",
        )


async def cancel(client: Client) -> Effects:
    """End the backup that is under way, and the restores that have replaced nothing yet."""
    view, ended = await client.read(Table.BACKUPS, Table.RESTORES), []
    if (backup := backup_under_way(view)) is not None:
        await client.propose(EndBackup(id=backup.id, failure=CANCELLED))
        ended.append(backup.id)
    for row in reversed([one for one in restores_under_way(view) if one.phase.is_open]):
        phase = RestorePhase.CLEANING
        await client.propose(
            AdvanceRestore(id=row.id, attempt=row.attempt, phase=phase, failure=CANCELLED)
        )
        ended.append(row.title)
    return tuple((name, "cancelled") for name in ended)
