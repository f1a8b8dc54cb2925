"""Keep notes for the user of this host."""

import contextlib
import json
import os
from pathlib import Path
lazy import fcntl  # Windows lacks it, and must get far enough to be told about WSL

KEPT = 1_000
"""The number of notes in a file; the oldest are forgotten."""


def state_home() -> Path:
    """Return the folder for this user's saved state (XDG Base Directory Specification)."""
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "meshswarm"


def hosts_folder() -> Path:
    """Return the folder with a file for each cluster whose hosts this user has reached by ssh."""
    return state_home() / "hosts"


def notes_in(record: Path) -> dict[str, str]:
    """Return the notes by key, the oldest first. A missing or damaged record counts as empty."""
    try:
        known = json.loads(record.read_text(encoding="utf-8"))
    except OSError, ValueError:
        return {}
    return {key: str(text) for key, text in known.items()} if isinstance(known, dict) else {}


def put_note(record: Path, key: str, text: str) -> None:
    """Add or replace a note. Raises `OSError`."""
    record.parent.mkdir(parents=True, exist_ok=True)
    with record.with_suffix(".lock").open("a") as lock:
        with contextlib.suppress(OSError):  # some network file systems have no locks
            fcntl.flock(lock, fcntl.LOCK_EX)
        known = notes_in(record)
        known.pop(key, None)
        known[key] = text
        temporary, newest = record.with_suffix(".new"), dict(list(known.items())[-KEPT:])
        temporary.write_text(json.dumps(newest, indent=0), encoding="utf-8")
        temporary.replace(record)
