"""Read what a starting manager needs from its recovered journal."""

import logging
from pathlib import Path

from meshswarm.cluster.journal.journal import Journal, Recovered
from meshswarm.cluster.snapshots.files import here_to_stay, read_slices
from meshswarm.raft.confchange import conf_after
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_of_slices

log = logging.getLogger("meshswarm.cluster")


def log_damage(recovered: Recovered) -> None:
    """Log the damage that the journal had, or its repairs."""
    for note in recovered.notes:
        log.warning("journal: %s", note)
    if recovered.damage is not None:
        log.error("journal: %s (%s)", recovered.damage.what, recovered.damage.where)


def epoch_of(recovered: Recovered) -> int:
    """Return the epoch of a manager's committed log."""
    commit = recovered.hard_state.commit
    snapshot = recovered.snapshot.meta.index if recovered.snapshot else 0
    entries = (entry for entry in recovered.entries if snapshot < entry.index <= commit)
    return conf_after(recovered.conf, entries).epoch


def snapshot_view(journal: Journal, recovered: Recovered) -> View:
    """Return the state in the newest snapshot; an empty one if there is none."""
    if recovered.snapshot is None:
        return View()
    name = recovered.snapshot.name
    slices = read_slices(journal.directory / str(name), name, journal.ring)
    return view_of_slices(here_to_stay(slices))


def last_written_ms(directory: Path) -> int:
    """Return when a file of the journal was last written, by the host's clock; 0 if it has none."""
    files = (path for path in directory.rglob("*") if path.is_file())
    return max((file.stat().st_mtime_ns for file in files), default=0) // 1_000_000
