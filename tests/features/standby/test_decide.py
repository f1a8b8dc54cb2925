"""Which snapshots of an old pool a node keeps, and which one it offers."""

import pytest
from attrs import evolve

from meshswarm.features.standby import decide
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import (
    KeptSnapshot,
    Takeover,
    TakeoverKind,
    VolumeGroup,
)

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


def test_kept_and_last_snapshots_stay() -> None:
    last = Takeover(number=1, kind=TakeoverKind.PLANNED, snapshot="2-3-0")
    have = {"2-1-0", "2-2-0", "2-3-0", "2-4-0", "kept-1-0", "kept-3-0"}
    unused = decide.superfluous(evolve(KEEPING, takeover=last), have)
    assert ["2-1-0", "2-2-0", "kept-3-0"] == unused


def test_the_base_of_an_epoch_goes_once_a_later_snapshot_exists() -> None:
    """It would otherwise pin the data of that day for as long as the epoch lasts."""
    assert [] == decide.superfluous(ROW, {"1-5-0", "1-6-0"})
    assert ["1-5-0"] == decide.superfluous(ROW, {"1-5-0", "2-6-0"})


def test_data_of_a_later_epoch_or_revision_is_ahead_of_the_row() -> None:
    assert not decide.is_ahead(ROW, 2, {"2-9-0", "kept-99-0"})
    assert decide.is_ahead(ROW, 3, ())
    assert decide.is_ahead(ROW, None, {"3-1-0"})
