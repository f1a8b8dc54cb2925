"""Turn the transfers of volumes into events."""

from collections.abc import Iterator
from typing import Any

from meshswarm.control.volumes.transfer_locks import state_of
from meshswarm.store.lookups.volume_transfers import name_of, title_of
from meshswarm.store.view import View


def transfer_events(before: View | None, view: View) -> Iterator[dict[str, Any]]:
    """Yield the fields of an event for each transfer that has entered a phase since `before`."""
    for row in view.volume_transfers.values():
        known = None if before is None else before.volume_transfers.get(row.id)
        common = {
            "kind": "volume",
            "name": row.names[0],
            "node": name_of(view, row.target),
            "reason": row.kind.value,
            "id": row.id,
        }
        title = title_of(view, row)
        if known is None:
            yield {**common, "at_ms": row.started_at_ms, "event": "begun", "message": title}
        if known is None or known.phase is not row.phase:
            phase, state = row.phase.value, state_of(view, row)
            message = title if state == phase else f"{title}: {state.removeprefix('done; ')}"
            yield {**common, "at_ms": row.advanced_at_ms, "event": phase, "message": message}
