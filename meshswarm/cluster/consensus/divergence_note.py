"""Keep a note beside a journal whose state has diverged. No node may start on that journal."""

import os
from pathlib import Path

from meshswarm.cluster.journal.mark import sync_directory, sync_file
from meshswarm.errors import Corrupt

NOTE = "diverged"
"""The file in the journal's directory that describes the difference."""

NOTE_BYTES = 1_000
"""How much of the note is read."""


def refuse_diverged(directory: Path) -> None:
    """Raise `Corrupt` if this manager stopped here because its state had diverged."""
    what = read_note(directory)
    if what is not None:
        raise must_not_run(directory, what)


def must_not_run(directory: Path, what: str) -> Corrupt:
    """Return the error for a diverged state, with the steps for the operator."""
    return Corrupt(
        f"this manager's state has diverged: {what}",
        where=str(directory),
        hint=f"keep it for a bug report: `mv {directory} {directory}.diverged`; then start the "
        "node again, and the other managers send it everything",
    )


def write_note(directory: Path, what: str) -> None:
    """Keep the node from starting again on this directory."""
    with (directory / NOTE).open("w", encoding="utf-8") as file:
        file.write(f"{what}\n")
        file.flush()
        sync_file(file.fileno())
    sync_directory(directory)


def read_note(directory: Path) -> str | None:
    """Return the note that forbids nodes to start on this directory; None if there is no note."""
    path = directory / NOTE
    if not path.is_file():
        return None
    with path.open("rb") as file:
        return os.pread(file.fileno(), NOTE_BYTES, 0).decode("utf-8", "replace").strip()
