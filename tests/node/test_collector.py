"""Garbage that a snapshot has frozen is freed in the end."""

import subprocess
import sys

DAYS = """
import asyncio, gc, sys, weakref
from meshswarm.node import lifecycle

class Cycle:
    def __init__(self, size):
        self.me, self.items = self, [object() for _ in range(size)]

async def main():
    lifecycle.THAW_S = 0
    part = asyncio.create_task(lifecycle.collect_frozen())
    await asyncio.sleep(0)
    for size in (10, sys.getallocatedblocks()):
        gc.disable()
        garbage = weakref.ref(Cycle(size))
        gc.freeze()  # as a manager does after a snapshot
        for _ in range(3):
            await asyncio.sleep(0)
        print("freed" if garbage() is None else "kept")

asyncio.run(main())
"""


def test_frozen_garbage_is_freed_once_the_memory_has_grown():
    said = subprocess.check_output([sys.executable, "-c", DAYS], text=True)
    assert ["kept", "freed"] == said.split()
