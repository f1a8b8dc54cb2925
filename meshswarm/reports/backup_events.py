"""Turn the ends of backups, restores and drills into events."""

from collections.abc import Iterator
from typing import Any

from meshswarm.model.backup import Backup, Restore
from meshswarm.store.view import View


def backup_events(before: View | None, view: View) -> Iterator[dict[str, Any]]:
    """Yield the fields of an event for each backup, restore or drill that ended since `before`."""
    for key, backup in view.backups.items():
        if backup.ended_at_ms and not (before and _has_ended(before.backups.get(key))):
            yield _end("backup", key, key, backup.ended_at_ms, backup.summary)
    for key, row in view.restores.items():
        if row.ended_at_ms and not (before and _has_ended(before.restores.get(key))):
            yield _end(row.work, key, row.title, row.ended_at_ms, row.failure)


def _has_ended(row: Backup | Restore | None) -> bool:
    return row is not None and row.ended_at_ms > 0


def _end(work: str, key: str, name: str, at_ms: int, failure: str) -> dict[str, Any]:
    return {
        "kind": "backup",
        "id": key,
        "name": name,
        "at_ms": at_ms,
        "event": "failed" if failure else "complete",
        "reason": work,
        "message": f"the {work} failed: {failure}" if failure else f"the {work} succeeded",
    }
