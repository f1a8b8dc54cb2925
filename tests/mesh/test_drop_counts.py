"""Dropped messages are all counted, but their sources are remembered only up to a limit."""

from meshswarm.mesh.shared_state import SOURCES_MAX, DropCause, DropCounts
from tests.support.growth import items_in


def test_any_number_of_sources_takes_bounded_memory():
    drops = DropCounts(lambda: 0.0)
    for number in range(2 * SOURCES_MAX):
        drops.note(DropCause.LANE_DOWN, f"peer {number}", "")
    assert 2 * SOURCES_MAX == drops.counts[DropCause.LANE_DOWN]
    assert SOURCES_MAX == items_in(drops)["DropCounts._logged"]
