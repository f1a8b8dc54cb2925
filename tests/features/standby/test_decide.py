"""Which snapshots a node fetches and keeps, and what it says of its copy."""

import pytest
from attrs import evolve

from meshswarm.features.standby import decide
from meshswarm.ids import NodeId
from meshswarm.model.standby import (
    CopyState,
    KeptSnapshot,
    StandbyPolicy,
    Takeover,
    TakeoverKind,
    VolumeGroup,
)
from meshswarm.model.standby_messages import Listing

ROW = VolumeGroup(
    id="s", names=("data",), primary=NodeId("a"), epoch=2, started_epoch=2, revision=2, base="1-5-0"
)
KEEPING = evolve(ROW, kept=(KeptSnapshot(name="kept-1-0"), KeptSnapshot(name="kept-2-0")))


@pytest.mark.parametrize(
    ("snapshots", "newest"),
    [
        ({"2-9-500", "2-10-100", "1-5-0"}, "2-10-100"),
        ({"1-5-0", "1-6-0"}, "1-5-0"),
        ({"1-6-0", "kept-1-0", "3-1-0"}, ""),
    ],
    ids=["by number, not by clock", "the base, not writes after it", "of other data"],
)
def test_the_newest_copy_is_a_state_of_the_present_data(snapshots: set[str], newest: str) -> None:
    assert newest == decide.newest_copy(ROW, snapshots)


@pytest.mark.parametrize(("loss_s", "limit_ms"), [(600, 30_000), (30, 17_000), (1, 7_000)])
def test_a_copy_is_behind_after_a_time_that_follows_max_loss(loss_s: int, limit_ms: int) -> None:
    row = evolve(ROW, policy=StandbyPolicy(max_loss_s=loss_s))
    states = [decide.state_of(row, {"2-1-0"}, lag_ms) for lag_ms in (limit_ms, limit_ms + 1)]
    assert [CopyState.WHOLE, CopyState.BEHIND] == states
    assert CopyState.COPYING is decide.state_of(row, {"1-6-0"}, 0)


def test_the_newest_snapshot_is_fetched_before_the_kept_ones() -> None:
    listing = Listing(newest="2-9-0", snapshots=("2-8-0", "2-9-0", "kept-1-0", "kept-2-0"))
    assert ["2-9-0", "kept-2-0", "kept-1-0"] == decide.to_fetch(KEEPING, listing, set())
    assert [] == decide.to_fetch(KEEPING, listing, {"2-9-0", "kept-1-0", "kept-2-0"})


def test_the_parent_is_the_newest_snapshot_that_both_have() -> None:
    listing = Listing(newest="2-9-0", snapshots=("2-7-0", "2-9-0", "kept-1-0"))
    assert "2-7-0" == decide.parent_for(listing, {"2-7-0", "2-8-0", "kept-1-0"})
    assert decide.parent_for(listing, {"2-8-0"}) is None


def test_kept_needed_and_last_snapshots_stay() -> None:
    last = Takeover(number=1, kind=TakeoverKind.PLANNED, snapshot="2-3-0")
    have = {"2-1-0", "2-2-0", "2-3-0", "2-4-0", "kept-1-0", "kept-3-0"}
    unused = decide.superfluous(evolve(KEEPING, takeover=last), have, {"2-1-0"})
    assert ["2-2-0", "kept-3-0"] == unused


def test_the_base_of_an_epoch_goes_once_a_later_snapshot_exists() -> None:
    """It would otherwise pin the data of that day for as long as the epoch lasts."""
    assert [] == decide.superfluous(ROW, {"1-5-0", "1-6-0"}, set())
    assert ["1-5-0"] == decide.superfluous(ROW, {"1-5-0", "2-6-0"}, set())


def test_data_of_a_later_epoch_or_revision_is_ahead_of_the_row() -> None:
    assert not decide.is_ahead(ROW, 2, {"2-9-0", "kept-99-0"})
    assert decide.is_ahead(ROW, 3, ())
    assert decide.is_ahead(ROW, None, {"3-1-0"})
