"""The state of a cluster stops growing. `docs/internals/growth.md` has each bound."""

import re
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.model.backup import Keep
from meshswarm.store import apply
from meshswarm.store.handlers import alerts, backups, images, members, placements, volume_transfers
from meshswarm.store.handlers.standby import takeovers
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import Table
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.growth import grown, items_in
from tests.support.years import DAY_MS, Life

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "meshswarm" / "docs" / "internals" / "growth.md").read_text()

LOW_LIMITS = (
    (alerts, "MAX_CHANGES"),
    (backups, "KEPT_RESTORES"),
    (backups, "MAX_BACKUPS"),
    (images, "KEPT_OF_REMOVED"),
    (images, "KEPT_UNUSED"),
    (members, "KEPT_POOL_KEYS"),
    (placements, "MAX_DOWNS"),
    (takeovers, "MAX_HISTORY"),
    (volume_transfers, "MAX_TRANSFERS"),
)
"""The limits that a year of few rounds would not reach."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rounds", "keep"),
    [
        (16, Keep()),
        pytest.param(16, None, marks=pytest.mark.long),
        pytest.param(365, Keep(), marks=pytest.mark.long),
    ],
)
def test_the_state_is_no_larger_after_three_years_than_after_one(rounds, keep, monkeypatch):
    if rounds < 365:
        monkeypatch.setattr(apply, "MAX_CLIENTS", 100)
        for module, name in LOW_LIMITS:
            monkeypatch.setattr(module, name, 6)
    life = Life(365 * DAY_MS // rounds, keep=keep)
    young, old = life.live(rounds).view, life.live(2 * rounds).view
    assert 2 * rounds == len(old.owners) - len(young.owners)  # each preview's name for its volume
    young, old = evolve(young, owners=Map()), evolve(old, owners=Map())
    assert {} == grown(items_in(young), items_in(old), by=rounds // 2)
    assert len(encode_view(old)) < 1.1 * len(encode_view(young))


def test_the_page_has_a_bound_for_each_table():
    rows = (line.split("|")[2] for line in PAGE.splitlines() if line.startswith("| "))
    assert set() == {table.value for table in Table} - set(re.findall(r"`(\w+)`", " ".join(rows)))


def test_each_test_that_the_page_names_exists():
    named = re.findall(r"`(tests/\S+\.py)::(\w+)`", PAGE)
    assert len(named) == PAGE.count("::") > 0
    assert [] == [name for file, name in named if f"def {name}(" not in (ROOT / file).read_text()]


def test_indexes_and_times_beyond_32_bits_are_kept():
    life = Life(start_ms=1_000 << 32)  # in 2106
    life.view = evolve(life.view, index=1 << 40, term=1 << 33)
    view = life.live(2).view
    assert view == decode_view(encode_view(view))
