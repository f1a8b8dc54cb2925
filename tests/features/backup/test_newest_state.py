"""A restore of the cluster takes the state that was really saved last."""

import pytest

from meshswarm.features.backup.decide.snapshots import newest_state, snapshot_of

STATES = [
    snapshot_of(name, ["meshswarm", "state", f"backup={backup}"], time)
    for name, backup, time in [
        ("right", "20270101T040000Z", "2027-01-01T05:00:09.123456789+01:00"),
        ("id ahead", "20270211T040000Z", "2027-01-02T04:00:09Z"),
        ("newest", "20270104T040000Z", "2027-01-04T04:00:09.5Z"),
        ("host ahead", "20270103T040000Z", "2027-02-12T04:00:09Z"),
    ]
]


@pytest.mark.parametrize(
    ("until", "expected"),
    [
        (None, "newest"),
        ("20270103T120000Z", "host ahead"),
        ("20270102T120000Z", "id ahead"),
        ("20270101T040000Z", "right"),
        ("20270211T040000Z", "id ahead"),
        ("20261231T000000Z", None),
    ],
)
def test_a_clock_that_was_ahead_does_not_make_a_state_the_newest(until, expected):
    found = newest_state(STATES, until)
    assert expected == (found and found.id)
