"""With the automatic collector off, young objects are collected often, and all seldom."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from meshswarm.node import collector


async def test_young_objects_are_collected_at_the_threshold_and_all_after_ten_million(monkeypatch):
    counts, collected = [6_000, 5_000, 9_000_000, 1_000_000, 6_000], []
    fake = SimpleNamespace(
        get_count=lambda: (counts.pop(0), 0, 0),
        get_threshold=lambda: (5_000, 2, 0),
        collect=lambda generation=2: collected.append(generation),
    )
    monkeypatch.setattr(collector, "gc", fake)
    monkeypatch.setattr(collector, "LOOK_S", 0)
    monkeypatch.setattr(collector, "IS_INCREMENTAL", True)
    with pytest.raises(IndexError):  # the counts are used up
        await collector.collect_by_hand()
    assert [0, 0, 2, 0] == collected


DAYS = """
import asyncio, gc, sys, weakref
from meshswarm.node import collector

class Cycle:
    def __init__(self, size):
        self.me, self.items = self, [object() for _ in range(size)]

async def main():
    collector.THAW_S = 0
    part = asyncio.create_task(collector.collect_frozen())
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
