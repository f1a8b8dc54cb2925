"""Put the events of git sources and their stacks into words."""

from collections.abc import Iterator
from typing import Any

from meshswarm.model.git import Drift, GitEvent, GitSource, GitStack
from meshswarm.reports.git import commit_line, drift_line, hold_line, reason_line
from meshswarm.store.view import View


def git_events(before: View, view: View) -> Iterator[dict[str, Any]]:
    """Yield the fields of each event since `before`. An empty `before` yields all."""
    for name, old in sorted(before.git_sources.items()):
        if name not in view.git_sources:
            yield _fields(old, GitEvent(event="removed", at_ms=view.clock_ms))
    rows: list[GitSource | GitStack] = [*view.git_sources.values(), *view.git_stacks.values()]
    for row in rows:
        yield from (_fields(row, one) for one in row.events if one.index > before.index)


def _fields(row: GitSource | GitStack, event: GitEvent) -> dict[str, Any]:
    return {
        "at_ms": event.at_ms,
        "kind": "git",
        "name": row.name,
        "event": event.event.replace("_", " "),
        "message": _message(event),
        "id": event.commit.id,
        "stack": row.name if isinstance(row, GitStack) else None,
    }


def _message(event: GitEvent) -> str:
    commit = f"commit {commit_line(event.commit)}" if event.commit.id else ""
    match event.event:
        case "drifted":
            return drift_line(event.part, Drift(what=event.detail, by=event.by, at_ms=event.at_ms))
        case "held":
            return hold_line(event.by)
        case "mending":
            return f"{commit} undoes the changes of {event.by}"
    said = ": ".join(filter(None, (commit, reason_line(event.detail))))
    return f"{said} by {event.by}".strip() if event.by else said
