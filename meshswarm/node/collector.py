"""Run the garbage collector over frozen objects, which its automatic runs leave out."""

import asyncio
import gc
import sys

THAW_S, THAW_GROWTH = 86_400, 1.25
"""The time between two looks at the node's memory, and the growth after which all is inspected."""


async def collect_frozen() -> None:
    """Free the garbage that managers freeze together with their rows at each snapshot."""
    blocks = sys.getallocatedblocks()
    while True:
        await asyncio.sleep(THAW_S)
        if sys.getallocatedblocks() > THAW_GROWTH * blocks:
            gc.unfreeze()
            gc.collect()
            gc.freeze()
            blocks = sys.getallocatedblocks()
