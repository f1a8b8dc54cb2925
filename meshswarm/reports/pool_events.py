"""Turn the steps of pools into events."""

from collections.abc import Iterator
from typing import Any

from meshswarm.store.view import View


def pool_events(before: View | None, view: View) -> Iterator[dict[str, Any]]:
    """Yield the fields of each event that a pool has recorded since `before`."""
    for pool in view.node_pools.values():
        known = None if before is None else before.node_pools.get(pool.name)
        for one in pool.events:
            if known is None or one not in known.events:
                yield {
                    "at_ms": one.at_ms,
                    "kind": "pool",
                    "name": one.node or pool.name,
                    "event": one.event,
                    "node": one.node or None,
                    "message": one.message,
                    "id": pool.name,
                }
