"""Give the memory that a node no longer uses back to the host.

glibc keeps freed memory, in up to eight heaps for each core. A node's threads fill each of these
heaps with the buffers of images and snapshots. Other C libraries lack these calls, and need none.
"""

import asyncio
import ctypes

from meshswarm.agent.runtimes.bounded_threads import Calls

M_ARENA_MAX = -8
"""The parameter of mallopt(3) for the number of heaps."""

TRIM_S = 10.0


def share_one_heap() -> None:
    """Let all later threads use one heap. They seldom wait for it, since they take turns anyway."""
    if set_option := getattr(ctypes.CDLL(None), "mallopt", None):
        set_option(M_ARENA_MAX, 1)


async def return_free_pages() -> None:
    """Return the heap's free pages to the kernel, until cancelled."""
    calls, trim = Calls("heap", 1), getattr(ctypes.CDLL(None), "malloc_trim", None)
    while trim:
        await asyncio.sleep(TRIM_S)
        await calls.run(trim, ctypes.c_size_t(0))
