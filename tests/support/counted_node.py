"""Run a node that counts the items in its memory whenever it reads a line. Arguments: its own."""

import asyncio
import json
import sys

from meshswarm.cli.main import main
from meshswarm.mesh.channel import Channel
from meshswarm.mesh.frames import RoutingId
from meshswarm.model.kept_logs import KeptLog
from meshswarm.node import lifecycle
from meshswarm.raft.types import Entry
from meshswarm.store.view import View
from tests.support.growth import items_in

COUNTED_ELSEWHERE = (View, Channel, RoutingId, Entry, KeptLog)
"""The state, and the items of containers that have bounds."""


async def count() -> None:
    lines = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(lines)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    async for _ in lines:
        sys.stdout.write(
            json.dumps(items_in(*asyncio.all_tasks(), without=COUNTED_ELSEWHERE)) + "\n"
        )
        sys.stdout.flush()


if __name__ == "__main__":
    lifecycle.MEMORY_PARTS["count"] = count
    sys.exit(main(sys.argv[1:]))
