"""Check and release images for the leader. `features/image_updates/leader.py` is the other side."""

import asyncio

from meshswarm.actions.child import Order, connected, serve
from meshswarm.actions.events import Recorder, ignore
from meshswarm.actions.registries.updates import update_images


async def _update(order: Order) -> list[tuple[str, object]]:
    record = Recorder(ignore)
    async with connected(order) as client:
        await update_images(client, order["now_ms"], record)
    return [("warning", text) for text in record.result.warnings]


if __name__ == "__main__":
    serve(lambda order: asyncio.run(_update(order)))
