"""With the automatic collector off, young objects are collected often, and all seldom."""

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
