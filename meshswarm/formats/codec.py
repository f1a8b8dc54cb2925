"""Encode values as canonical CBOR and decode them: for the log, the disk and the mesh.

Equal values encode to equal bytes: map keys are sorted, and attributes with their default value are
left out. Decoding is bounded: at most `MAX_DEPTH` nested containers, no indefinite lengths, no
duplicate keys, and no tags, so no integers beyond 64 bits (Python refuses even to print large
ones). Callers that read from outside limit the size first. Bytes that do not fit raise
`Undecodable` and nothing else.

Unknown attributes are refused by default. The log needs that, for a node that skips what others
apply has diverged. Calls over the mesh pass `lenient=True`, so that old and new nodes can talk.

Classes and attributes are stored under their names, unless `stored_as` gives them others.
"""

import struct
from collections.abc import Callable
from functools import cache, lru_cache, partial
from operator import attrgetter
from typing import Any, get_args

import cattrs
import cbor2
from cattrs.gen import make_dict_structure_fn, make_dict_unstructure_fn, override
from cattrs.preconf.cbor2 import Cbor2Converter, make_converter

from meshswarm.errors import MeshswarmError

MAX_DEPTH = 32
"""The deepest nesting of containers that is decoded. Deeper input is refused."""

TAG = "$"
"""The map key that holds the class name of a union's member."""


class Undecodable(MeshswarmError):
    """The bytes are not a value of the expected type."""

    code = "undecodable"


_CLASS_NAMES: dict[type, str] = {}
_ATTRIBUTE_NAMES: dict[type, dict[str, str]] = {}


def stored_as[T](name: str = "", /, **attributes: str) -> Callable[[type[T]], type[T]]:
    """Return a decorator that keeps the released names of a renamed class and its attributes.

    Logs, files, messages and JSON have these names. Programs can read the attributes by them too,
    as `docs/tables.md` says. Write the decorator above `@frozen`, which makes a new class.
    """

    def decorate(cls: type[T]) -> type[T]:
        if name:
            _CLASS_NAMES[cls] = name
        if attributes:
            _ATTRIBUTE_NAMES[cls] = attributes
        for attribute, stored in attributes.items():
            setattr(cls, stored, property(attrgetter(attribute)))
        return cls

    return decorate


def stored_name(cls: type, attribute: str = "") -> str:
    """Return the name under which the class is stored, or this attribute of it."""
    if attribute:
        return _ATTRIBUTE_NAMES.get(cls, {}).get(attribute, attribute)
    return _CLASS_NAMES.get(cls, cls.__name__)


def _has_stored_names(kind: Any) -> bool:
    return isinstance(kind, type) and kind in _ATTRIBUTE_NAMES


def _renames(cls: type) -> dict[str, Any]:
    return {name: override(rename=stored) for name, stored in _ATTRIBUTE_NAMES[cls].items()}


@cache
def _converter(lenient: bool) -> Cbor2Converter:
    converter = make_converter(
        omit_if_default=True, forbid_extra_keys=not lenient, detailed_validation=False
    )
    # By default cattrs calls the class. Then "7" and 7.9 become 7, 1e30 becomes a number that no
    # other manager can read, and infinity raises an error of another kind.
    for kind in (bool, int, str, bytes):
        converter.register_structure_hook(kind, _exactly(kind))
    converter.register_structure_hook(float, _real)
    converter.register_structure_hook_factory(
        _has_stored_names, lambda cls: make_dict_structure_fn(cls, converter, **_renames(cls))
    )
    converter.register_unstructure_hook_factory(
        _has_stored_names,
        lambda cls: make_dict_unstructure_fn(
            cls, converter, _cattrs_omit_if_default=True, **_renames(cls)
        ),
    )
    return converter


@cache
def unstructurer(kind: Any) -> Callable[[Any], Any]:
    """Return a function that does what `unstructure` does, for values of this type.

    cattrs empties its own cache whenever it meets a new kind of collection, and generating the code
    for a large class again would hold the event loop.
    """
    return _converter(False).get_unstructure_hook(kind)


@cache
def _structurer(kind: Any, lenient: bool) -> Callable[[Any, Any], Any]:
    return _converter(lenient).get_structure_hook(kind)


def _forget_generated() -> None:
    """Drop the generated code, since it does not know a new hook."""
    unstructurer.cache_clear()
    _structurer.cache_clear()


def _exactly(kind: type) -> Callable[[Any, Any], Any]:
    """Return the hook for a plain type, and for enumerations whose members have that type."""

    def exactly(plain: Any, wanted: Any) -> Any:
        if type(plain) is not kind:
            raise TypeError(f"{plain!r:.100} is no {kind.__name__}")
        return plain if wanted is kind else wanted(plain)

    return exactly


def _real(plain: Any, _: Any) -> float:
    if type(plain) is not float and type(plain) is not int:
        raise TypeError(f"{plain!r:.100} is no number")
    return float(plain)


def register_union(union: Any) -> None:
    """Encode and decode members of `union` (`A | B | ...` of attrs classes) with their names."""
    members = {stored_name(member): member for member in get_args(union)}
    for lenient in (False, True):
        _register(union, members, _converter(lenient))
    _forget_generated()


def _register(union: Any, members: dict[str, type], converter: Cbor2Converter) -> None:
    """Register the hooks in one converter.

    The strategy of cattrs for unions takes twice as long.
    """

    @cache
    def structuring(name: str) -> Callable[[Any, Any], Any]:
        return converter.get_structure_hook(members[name])

    @cache
    def unstructuring(name: str) -> Callable[[Any], Any]:
        return converter.get_unstructure_hook(members[name])

    def structure_member(plain: Any, _: Any) -> Any:
        name = plain.pop(TAG)
        try:
            return structuring(name)(plain, members[name])
        finally:
            plain[TAG] = name  # leave the caller's map unchanged

    def unstructure_member(value: Any) -> Any:
        name = stored_name(type(value))
        plain = unstructuring(name)(value)
        plain[TAG] = name
        return plain

    converter.register_structure_hook(union, structure_member)
    converter.register_unstructure_hook(union, unstructure_member)


def hook_for(
    wanted: Any, *, structure: Callable[[Any], Any], unstructure: Callable[[Any], Any]
) -> None:
    """Encode and decode values of exactly this type, which need not be a class.

    `structure` refuses what does not fit with `KeyError`, `TypeError` or `ValueError`.
    """
    for lenient in (False, True):
        converter = _converter(lenient)
        converter.register_structure_hook_func(
            lambda found: found == wanted, lambda plain, _: structure(plain)
        )
        converter.register_unstructure_hook_func(lambda found: found == wanted, unstructure)
    _forget_generated()


def dumps(plain: object) -> bytes:
    """Return plain values (numbers, strings, bytes, lists, maps) as canonical CBOR."""
    return cbor2.dumps(plain, canonical=True)


dumps_in_order: Callable[[object], bytes] = cbor2.dumps
"""Encode plain values as CBOR, with the keys of maps in their present order.

This takes a third of the time of sorting them. Equal values may have different bytes, so use it
only for data that is sent or logged and then read.
"""


class Encoded(bytes):
    """The encoding of a value, in place of the value. It is sent without encoding it again."""

    __slots__ = ()


# These parts make the encodings that each single command needs. They take a quarter of the
# library's time with cold caches (RFC 8949 section 3).

WIDE = 0x1B
"""The first byte of a whole number of 8 bytes, which `struct` packs."""

NONE, NO_ITEMS = b"\xf6", b"\x80"
"""The encodings of None and of an empty array."""

TEXT = 0x60
"""The first byte of a string of fewer than `SHORT` bytes is this plus its length."""

SHORT = 24
"""From this length on, strings, arrays and maps store their length in separate bytes."""


def number(value: int) -> bytes:
    """Encode a whole number from 0 in 8 bytes."""
    return _NUMBER.pack(WIDE, value)


_NUMBER = struct.Struct(">BQ")


def text(value: str) -> bytes:
    """Encode a string."""
    encoded = value.encode()
    return _head(TEXT, len(encoded)) + encoded


name = lru_cache(maxsize=1_000)(text)
"""Encode a string that is used again and again."""


def array_head(length: int) -> bytes:
    """Return the bytes before the items of an array in canonical CBOR (RFC 8949 section 3)."""
    return _head(0x80, length)


def map_head(length: int) -> bytes:
    """Return the bytes before the keys and values of a map."""
    return _head(0xA0, length)


def bytes_head(length: int) -> bytes:
    """Return the bytes before the content of a byte string."""
    return _head(0x40, length)


def _head(major: int, length: int) -> bytes:
    if length < SHORT:
        return bytes((major | length,))
    for width, mark in ((1, 0x18), (2, 0x19), (4, 0x1A)):
        if length < 1 << 8 * width:
            return bytes((major | mark,)) + length.to_bytes(width, "big")
    raise ValueError(f"{length} items or bytes are too many")


LARGE_BYTES = 100_000
"""The library reads this much in about 5 ms."""


def _let_others_run(plain: object, _: bool) -> object:
    """Return the map unchanged.

    Python switches threads only while Python code runs. The library calls this function for each
    map, so the event loop need not wait until all data is decoded.
    """
    return plain


def loads(data: bytes) -> object:
    """Return the plain value that these bytes encode; raises `Undecodable`."""
    try:
        return read(data) if len(data) < LARGE_BYTES else read(data, object_hook=_let_others_run)
    except UNREADABLE as error:
        raise Undecodable(f"not valid CBOR: {error}") from error


def _refuse_tag(*_: object) -> object:
    raise ValueError("tags are not plain values")


# By default the library decodes tags to dates, patterns, addresses, numbers of any size, and lists
# that contain themselves.
_REFUSED_TAGS = dict.fromkeys(
    (0, 1, 2, 3, 4, 5, 25, 28, 29, 30, 35, 36, 37, 100, 256, 258, 260, 261, 1004, 43000),
    _refuse_tag,
)

UNREADABLE = (cbor2.CBORDecodeError, ValueError, OverflowError, MemoryError, RecursionError)
"""The errors that `read` raises."""

read = partial(
    cbor2.loads,
    tag_hook=_refuse_tag,
    semantic_decoders=_REFUSED_TAGS,
    max_depth=MAX_DEPTH,
    allow_indefinite=False,
    allow_duplicate_keys=False,
)
"""Decode like `loads`, with the library's own errors. The mesh reads every message with it."""


def encode(value: object, as_type: Any = None) -> bytes:
    """Return `value` as canonical CBOR; `as_type` is the union that it belongs to, if any."""
    plain = unstructure(value, as_type)
    try:
        return cbor2.dumps(_in_order(plain))
    except _NotSortable:
        return dumps(plain)


class _NotSortable(Exception):
    """Raised for a value whose canonical encoding is left to the library."""


_ATOMS = frozenset((str, bytes, int, bool, type(None)))
"""The types with only one encoding, canonical or not."""


def _in_order(plain: Any) -> Any:
    """Return the value with every map in canonical order.

    The library sorts the keys of each map again, which takes longer than all the rest.
    """
    kind = type(plain)
    if kind in _ATOMS:
        return plain
    if kind is dict:
        return {name: _in_order(plain[name]) for name in _canonical_order(tuple(plain))}
    if kind is list or kind is tuple:
        return [_in_order(item) for item in plain]
    raise _NotSortable


@lru_cache(maxsize=1_000)
def _canonical_order(names: tuple[Any, ...]) -> tuple[str, ...]:
    """Return strings in the order of their encodings, shorter ones first (RFC 7049 section 3.9)."""
    if not all(type(name) is str for name in names):
        raise _NotSortable  # errors are not cached: 1 and True are equal keys, but not strings
    return tuple(sorted(names, key=_encoded_text))


def _encoded_text(text: str) -> tuple[int, bytes]:
    encoded = text.encode()
    return len(encoded), encoded


def decode[T](data: bytes, as_type: type[T], *, lenient: bool = False) -> T:
    """Return the `as_type` that `data` encodes; raises `Undecodable` for anything else."""
    value: T = structure(loads(data), as_type, lenient=lenient)
    return value


def unstructure(value: object, as_type: Any = None) -> Any:
    """Return `value` as plain values that CBOR can encode."""
    kind: Any = type(value) if as_type is None else as_type
    return unstructurer(kind)(value)


def structure(plain: object, as_type: Any, *, lenient: bool = False) -> Any:
    """Return the `as_type` that these plain values describe; raises `Undecodable`."""
    try:
        return _structurer(as_type, lenient)(plain, as_type)
    except (
        cattrs.BaseValidationError,
        cattrs.errors.StructureHandlerNotFoundError,
        cattrs.errors.ForbiddenExtraKeysError,
        ArithmeticError,
        ValueError,
        TypeError,
        KeyError,
        AttributeError,
    ) as error:
        raise Undecodable(f"not a {_described(plain, as_type)}: {error!r:.300}") from error


def _described(plain: object, as_type: Any) -> str:
    """Return the name of the expected type, for an error message.

    For a union, that is the member that `plain` names.
    """
    if get_args(as_type) and isinstance(plain, dict):
        return f"{plain.get(TAG, 'member of a union')!s:.60}"
    if isinstance(as_type, type):
        return stored_name(as_type)
    return f"{getattr(as_type, '__name__', as_type)!s:.60}"
