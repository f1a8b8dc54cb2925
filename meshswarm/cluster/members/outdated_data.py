"""Retain a manager's data elsewhere if the cluster was recovered without this manager.

The data may have changes that the recovered manager never got, so nothing is deleted.
"""

import logging
from pathlib import Path

from meshswarm.cluster.journal.mark import sync_directory, sync_file
from meshswarm.errors import Corrupt

log = logging.getLogger("meshswarm.cluster")

NOTE = "outdated"
"""The file in the journal's directory that says that its data is outdated."""


class Outdated(Corrupt):
    """The cluster was recovered without this manager. The node has to start again."""


def note_outdated(directory: Path, told_by: str) -> Outdated:
    """Make the next start move the data away. Returns the error with which the node stops.

    Raises `OSError` if the note cannot be written.
    """
    with (directory / NOTE).open("w", encoding="utf-8") as file:
        file.write(f"the cluster was recovered without this manager, says {told_by}\n")
        file.flush()
        sync_file(file.fileno())
    sync_directory(directory)
    return Outdated(
        f"the cluster was recovered without this manager, says {told_by}: its data is outdated",
        where=str(directory),
        hint="start the node again: it retains the old data, and the others send it everything",
    )


def retain_outdated(directory: Path) -> None:
    """Rename the journal's directory if its data is outdated."""
    if not (directory / NOTE).is_file():
        return
    number = 1
    while (retained := directory.with_name(f"{directory.name}.outdated-{number}")).exists():
        number += 1
    directory.rename(retained)
    sync_directory(directory.parent)
    log.warning("moved outdated data to %s: remove it if nobody needs it", retained)
