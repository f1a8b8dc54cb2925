"""Views in slices: configs come back from their packed rows, and other bytes are refused."""

from collections.abc import Iterable
from typing import get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.formats import codec
from meshswarm.formats.codec import Undecodable
from meshswarm.ids import Version
from meshswarm.model.file import Config
from meshswarm.store.persistent_map import Map
from meshswarm.store.rows import PlainRow
from meshswarm.store.tables import PLAIN_TABLES
from meshswarm.store.view import View
from meshswarm.store.view_encoding import (
    SLICE_BYTES,
    decode_view,
    encode_view,
    framed,
    packed_config,
    view_of_slices,
    view_slices,
)

numbers = st.integers(0, 2**63)
config = st.builds(
    Config,
    name=st.text(max_size=3),
    data=st.binary(max_size=40),
    labels=st.dictionaries(st.text(max_size=3), st.text(max_size=3), max_size=3),
    version=numbers.map(Version),
    created_at_ms=numbers,
    updated_at_ms=numbers,
)
configs = st.lists(config, max_size=12, unique_by=lambda config: config.name)


def _view(rows: Iterable[Config]) -> View:
    return View(configs=Map({row.name: row for row in rows}))


@given(configs)
def test_equal_tables_encode_alike_and_come_back(rows: list[Config]) -> None:
    view = _view(rows)
    encoded = encode_view(view)
    assert view == decode_view(encoded)
    assert encoded == encode_view(_view(reversed(rows)))


def test_slices_end_with_the_row_that_passes_their_size() -> None:
    sizes = [10, SLICE_BYTES, 1, *[1_000] * 2_000]
    rows = [
        Config(
            name=f"{number:04}",
            data=bytes(size),
            version=Version(1),
            created_at_ms=2,
            updated_at_ms=3,
        )
        for number, size in enumerate(sizes)
    ]
    view = _view(rows)
    _, *slices = view_slices(view)
    assert 2 == len(codec.loads(slices[0])[1])  # type: ignore[index]
    assert max(map(len, slices[1:])) < SLICE_BYTES + 2_000
    assert view == view_of_slices(view_slices(view))


@pytest.mark.parametrize(
    "table",
    [
        [6, ["a"], [b"short"]],
        [6, ["a"], [bytes(27)]],
        [6, ["a"], [bytes(27) + b"\1"]],
        [6, ["a"], [bytes(27) + b"\1\x01"]],
        [6, ["a"], []],
        [6, [1], [bytes(28)]],
        [6, ["a"], ["text" * 10]],
        [6, ["a", "b"], [bytes(28)]],
        [5, ["a"], [bytes(28)]],
        [6, [{"name": "a", "data": b"", "version": 1, "created_at_ms": 1, "updated_at_ms": 1}]],
    ],
    ids=str,
)
def test_what_are_no_packed_rows_is_refused(table: list[object]) -> None:
    parts = (codec.dumps([0, 0, 0, 0, 1]), codec.dumps(table))
    with pytest.raises(Undecodable):
        decode_view(b"".join(map(framed, parts)))


def test_numbers_that_no_row_has_are_refused() -> None:
    wrong = Config(name="a", data=b"", version=Version(-1), created_at_ms=0, updated_at_ms=0)
    with pytest.raises(Undecodable):
        packed_config(wrong)


def test_the_plain_tables_name_the_classes_of_their_rows_in_the_order_of_snapshots():
    assert get_args(PlainRow) == tuple(table.kind for table in PLAIN_TABLES.values())
