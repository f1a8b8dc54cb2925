"""Read the state of a cluster from its repository, without a cluster and without a lock."""

import tempfile
from pathlib import Path

from attrs import evolve, field, frozen

from meshswarm.errors import NotFound
from meshswarm.features.backup.decide.addresses import shown
from meshswarm.features.backup.repository import STATE_FILE, identify, snapshots
from meshswarm.features.backup.restic import Restic, pieces_of
from meshswarm.model.backup import backup_id
from meshswarm.model.backup_messages import Repository


@frozen(kw_only=True)
class SavedState:
    """The state in one backup."""

    repository: Repository
    backup: str
    file: bytes = field(repr=False)
    """The encrypted file, as `cluster backup` writes it."""


async def saved_state(repository: Repository, until_ms: int | None) -> SavedState:
    """Return the newest state, or the newest up to `until_ms`. Raises `NotFound` without one."""
    with tempfile.TemporaryDirectory(prefix="meshswarm-") as folder:
        restic, url = Restic(repository, Path(folder)), shown(repository.url)
        await identify(restic)
        states = {one.backup: one.id for one in await snapshots(restic) if one.is_state}
        if not states:
            raise NotFound(f"{url} has no backup of a cluster", hint="check the address")
        early = [key for key in states if until_ms is None or key <= backup_id(max(0, until_ms))]
        if not early:
            raise NotFound(
                f"{url} has no backup up to that time", hint=f"the oldest is --at {min(states)}"
            )
        arguments = ("--no-lock", "dump", states[max(early)], f"/{STATE_FILE}")
        async with restic.running(*arguments) as process:
            file = b"".join([piece async for piece in pieces_of(process)])
    access = evolve(repository, known_hosts=restic.known_hosts)
    return SavedState(repository=access, backup=max(early), file=file)
