"""Run the garbage collector by hand: over frozen objects, and on Python 3.14.0 to 3.14.4.

The collector of those versions is incremental. While a node's state grows, each of its automatic
runs can take time in proportion to that state, and stops every thread. A run over the young objects
alone is short.
"""

import asyncio
import gc
import sys

IS_INCREMENTAL = (3, 14) <= sys.version_info[:3] < (3, 14, 5)

LOOK_S = 0.25
"""The time between two looks at the number of new objects."""

FULL_AFTER = 10_000_000
"""The number of new objects after which all objects are inspected, as on other Pythons."""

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


async def collect_by_hand() -> None:
    """Collect whenever the collector's first threshold is passed. Other Pythons return at once."""
    since_full = 0
    while IS_INCREMENTAL:
        await asyncio.sleep(LOOK_S)
        if (new := gc.get_count()[0]) > gc.get_threshold()[0]:
            since_full += new
            if since_full < FULL_AFTER:
                gc.collect(0)
            else:
                gc.collect()
                since_full = 0
