"""Encode views in slices, so that a large view can be written and read a little at a time."""

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from meshswarm.formats import codec
from meshswarm.ids import Index, Term, Version
from meshswarm.model.file import Config, KeptFile, Secret, SecretsKey
from meshswarm.model.job import Job, Run
from meshswarm.model.node import Node
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Stack
from meshswarm.model.task import Task
from meshswarm.store.outcome import ClientSession
from meshswarm.store.persistent_map import Map
from meshswarm.store.tables import PLAIN_TABLES
from meshswarm.store.view import Table, View, ViewBuilder

_KINDS: dict[Table | None, type] = {
    Table.NODES: Node,
    Table.SERVICES: Service,
    Table.REVISIONS: Revision,
    Table.STACKS: Stack,
    Table.TASKS: Task,
    None: ClientSession,
    Table.CONFIGS: Config,
    Table.ROLLOUTS: Rollout,
    Table.SECRETS: Secret,
    Table.KEPT_FILES: KeptFile,
    Table.SECRETS_KEYS: SecretsKey,
    Table.RUNS: Run,
    Table.JOBS: Job,
}

_ORDER = (*_KINDS, *PLAIN_TABLES)
"""The tables in the order of encoding; the bytes contain the position. None is the sessions'."""

_CONFIGS = _ORDER.index(Table.CONFIGS)
_BY_ROW = frozenset(range(len(_ORDER))) - {_CONFIGS}
"""The tables whose slices have a map for each row; configs are packed already."""

CONFIGS_A_SLICE = 1_024
"""A slice ends after this number of configs. Never change it: managers compare the digests of their
slices."""

_CONFIG = struct.Struct(">QQQI")
_Labels = Mapping[str, str]

SLICE_BYTES = 64 << 10
"""A slice of an encoded view ends with the row that exceeds this size."""

_LENGTH = struct.Struct(">I")
_ARRAY = struct.Struct(">BI")


def view_slices(
    view: View, tables: frozenset[Table] | None = None, shown: Callable[[Any], Any] | None = None
) -> Iterator[bytes]:
    """Yield the view in slices of canonical bytes: equal views give equal slices.

    With `tables`, the slices contain these tables alone, and no client sessions. The first slice
    has the position of the view and the number of rows. Each other slice has rows of one table,
    sorted by key. If `shown` is given, it changes each row before the row is encoded.
    """
    forgotten_at = int(view.forgotten_at) if tables is None else 0
    position = [int(view.index), int(view.term), view.clock_ms, forgotten_at]
    chosen = _ORDER if tables is None else tables
    yield codec.dumps([*position, sum(_count_rows(view, table) for table in chosen)])
    for number, table in enumerate(_ORDER):
        if table not in chosen:
            continue
        if table is Table.CONFIGS:
            yield from _config_slices(number, view.configs)
            continue
        rows: list[bytes] = []
        size = 0
        for row in _sorted_rows(view, table):
            rows.append(codec.encode(shown(row) if shown else row))
            size += len(rows[-1])
            if size >= SLICE_BYTES:
                yield _slice(number, rows)
                rows, size = [], 0
        if rows:
            yield _slice(number, rows)


def _count_rows(view: View, table: Table | None) -> int:
    rows = _map_of(view, table)
    return sum(map(len, rows.values())) if table is Table.REVISIONS else len(rows)


def _slice(table: int, rows: list[bytes]) -> bytes:
    """Return the CBOR array [table, [row, ...]] of rows that are encoded already."""
    return b"".join((b"\x82", codec.dumps(table), _ARRAY.pack(0x9A, len(rows)), *rows))


def _config_slices(table: int, configs: Map[str, Config]) -> Iterator[bytes]:
    """Yield configs as [table, [name, ...], [packed row, ...]].

    A slice ends after `SLICE_BYTES`, like the slices of other tables, or after `CONFIGS_A_SLICE`
    configs.
    """
    names: list[str] = []
    rows: list[bytes] = []
    size = 0
    for number, name in enumerate(sorted(configs), start=1):
        names.append(name)
        rows.append(packed_config(configs[name]))
        size += len(rows[-1])
        if size >= SLICE_BYTES or not number % CONFIGS_A_SLICE:
            yield codec.dumps_in_order([table, names, rows])
            names, rows, size = [], [], 0
    if names:
        yield codec.dumps_in_order([table, names, rows])


def packed_config(config: Config) -> bytes:
    """Return the config without its name, as snapshots hold it.

    The bytes are created_at_ms, version and updated_at_ms (8 bytes each), the length of the labels
    (4 bytes), the labels as canonical CBOR if there are any, and the content.

    :raises Undecodable: if a number does not fit.
    """
    labels = codec.encode(config.labels, _Labels) if config.labels else b""
    times = config.created_at_ms, config.version, config.updated_at_ms
    try:
        return b"".join((_CONFIG.pack(*times, len(labels)), labels, config.data))
    except struct.error as error:
        raise codec.Undecodable(f"numbers that do not fit into a config: {times!r:.100}") from error


def _unpacked_config(name: object, row: object) -> Config:
    """Return the config that `packed_config` packed. Raises `Undecodable`."""
    if type(name) is not str or type(row) is not bytes or len(row) < _CONFIG.size:
        raise codec.Undecodable(f"not a config: {name!r:.100} {row!r:.100}")
    created_at_ms, version, updated_at_ms, length = _CONFIG.unpack_from(row)
    end = _CONFIG.size + length
    return Config(
        name=name,
        data=row[end:],
        labels=codec.structure(codec.loads(row[_CONFIG.size : end]), _Labels) if length else {},
        version=Version(version),
        created_at_ms=created_at_ms,
        updated_at_ms=updated_at_ms,
    )


def _sorted_rows(view: View, table: Table | None) -> Iterator[Any]:
    """Return the rows of a table in the order of their keys."""
    if table is Table.REVISIONS:
        owners = map(view.revisions.__getitem__, sorted(view.revisions))
        return (numbered[number] for numbered in owners for number in sorted(numbered))
    rows = _map_of(view, table)
    return map(rows.__getitem__, sorted(rows))


def _map_of(view: View, table: Table | None) -> Mapping[Any, Any]:
    return view.clients if table is None else getattr(view, table.value)


def _kind_of(table: Table | None) -> Any:
    return _KINDS[table] if table is None or table in _KINDS else PLAIN_TABLES[table].kind


def encode_view(view: View) -> bytes:
    """Return the view as canonical bytes: equal views give equal bytes."""
    return b"".join(map(framed, view_slices(view)))


def framed(part: bytes) -> bytes:
    """Return a slice with its length in front, as `decode_view` reads it."""
    return _LENGTH.pack(len(part)) + part


def decode_view(data: bytes) -> View:
    """Return the view in these bytes, with its indexes. Raises `Undecodable`."""
    return view_of_slices(_cut(data))


def _cut(data: bytes) -> Iterator[bytes]:
    at, end = 0, len(data)
    while at < end:
        if at + _LENGTH.size > end:
            raise codec.Undecodable(f"the view ends within a length, at byte {at}")
        (length,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size + length
        if at > end:
            raise codec.Undecodable(f"a slice of {length} bytes reaches beyond the view's end")
        yield data[at - length : at]


def view_of_slices(slices: Iterable[bytes]) -> View:
    """Return the view in these slices. Raises `Undecodable`."""
    parts = iter(slices)
    match codec.loads(next(parts, b"")):
        case [
            int() as index,
            int() as term,
            int() as clock_ms,
            int() as forgotten_at,
            int() as left,
        ] if min(index, term, forgotten_at) >= 0:
            base = View(
                index=Index(index),
                term=Term(term),
                clock_ms=clock_ms,
                forgotten_at=Index(forgotten_at),
            )
            builder = ViewBuilder(base)
        case other:
            raise codec.Undecodable(f"not the position of a view: {other!r:.100}")
    for part in parts:
        match codec.loads(part):
            case [int() as table, list() as rows] if table in _BY_ROW:
                kind, left = _kind_of(_ORDER[table]), left - len(rows)
                for row in rows:
                    builder.put(codec.structure(row, kind))
            case [int() as table, list() as names, list() as rows] if table == _CONFIGS:
                if len(names) != len(rows):
                    raise codec.Undecodable(f"{len(names)} names of {len(rows)} configs")
                left -= len(rows)
                for name, row in zip(names, rows, strict=True):
                    builder.put(_unpacked_config(name, row))
            case other:
                raise codec.Undecodable(f"not rows of a table: {other!r:.100}")
    if left:
        raise codec.Undecodable(f"the view should have {left} more rows")
    return builder.view()
