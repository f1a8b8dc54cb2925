"""Carry out the commands about the archives of databases that PostgreSQL does not stream."""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.model.wal import Archive, ArchivedVolume
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.backups import ForgetArchive, RecordArchive
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

MAX_MESSAGE, MAX_NAME, MAX_PATH = 500, 64, 4_096


def record(transaction: Transaction, command: RecordArchive) -> Effects:
    """Store the report of the node that has the volume, and begin the next round."""
    view, told = transaction.view, command.row
    row = view.archives.get(told.volume, ArchivedVolume(volume=told.volume))
    places = (places_of(held).get(told.volume) for held in view.held_volumes.values())
    if told.round != row.round or command.node_id not in places:
        raise Conflict(f"this report on the archive of {told.volume:.100} is outdated")
    line, failure = told.archive.line[:MAX_NAME], told.archive.failure[:MAX_MESSAGE]
    row = evolve(
        row,
        archive=evolve(told.archive, line=line, failure=failure),
        obstacle=told.obstacle[:MAX_MESSAGE],
        folder=told.folder[:MAX_PATH],
        seal=told.seal[:MAX_NAME],
        round=row.round + 1,
    )
    transaction.put_row(Table.ARCHIVES, row.volume, row)
    return ()


def forget(transaction: Transaction, command: ForgetArchive) -> Effects:
    """Delete the row. The WAL stays in the repository as long as backups need it."""
    transaction.drop_row(Table.ARCHIVES, command.volume)
    return ()


def end_lines(transaction: Transaction, volumes: Iterable[str]) -> None:
    """End the lines of these volumes, whose data returns to an earlier state."""
    for row in filter(None, map(transaction.view.archives.get, volumes)):
        ended = evolve(row, archive=Archive(), seal="", round=row.round + 1)
        transaction.put_row(Table.ARCHIVES, row.volume, ended)
