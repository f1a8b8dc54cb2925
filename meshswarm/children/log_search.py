"""Find the last lines of some logs that contain a text."""

import re
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from meshswarm.actions.events import Tell
from meshswarm.actions.logs.choice import services_of
from meshswarm.actions.logs.order import Line
from meshswarm.actions.logs.read import LogRequest, read_logs
from meshswarm.client import Client
from meshswarm.store.view import Table


async def search(client: Client, order: Mapping[str, Any], tell: Tell) -> dict[str, object]:
    """Return the number of matching lines, and the time, task and text of the last ones."""
    view = await client.read(Table.STACKS, Table.SERVICES, Table.JOBS, Table.RUNS)
    last: deque[Line] = deque(maxlen=order["lines"])
    total = 0

    async def keep(lines: Sequence[Line]) -> None:
        nonlocal total
        total += len(lines)
        last.extend(lines)

    grep = re.compile(re.escape(order["text"]), re.IGNORECASE)
    request = LogRequest(targets=services_of(view, order["target"]), tail=order["tail"], grep=grep)
    await read_logs(client, request, keep, tell)
    return {
        "total": total,
        "lines": [(line.at_ms, line.label, line.text[: order["chars"]]) for line in last],
    }
