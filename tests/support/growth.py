"""Find the containers that grow, in the state or in the objects of a running node."""

import gc
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType, ModuleType

import attrs

from meshswarm.store.persistent_map import Map

CONTAINERS = (dict, Map, set, frozenset, list, tuple, deque)


def items_in(*roots: object, without: tuple[type, ...] = ()) -> Counter[str]:
    """Return the number of items under each CLASS.ATTRIBUTE of meshswarm that the roots lead to.

    The objects of each of meshswarm's classes are counted too, under the name of the class.
    Instances of `without` are not entered.
    """
    found, seen, left = Counter[str](), {}, list(roots)
    while left:
        one = left.pop()
        if id(one) in seen or isinstance(one, (type, ModuleType, CodeType, *without)):
            continue
        seen[id(one)] = one
        if isinstance(one, FunctionType):  # its globals lead to all modules
            left += one.__closure__ or ()
            continue
        left += gc.get_referents(one)
        kind = type(one)
        if str(kind.__module__).startswith("meshswarm.") and not isinstance(one, CONTAINERS):
            found[kind.__name__] += 1
            for name, value in _attributes(one):
                found[f"{kind.__name__}.{name}"] += _size(value)
    return found


def grown(before: Counter[str], after: Counter[str], *, by: int) -> dict[str, int]:
    """Return the counts that have grown by at least this many items, with their growth."""
    return {name: more for name, more in sorted((after - before).items()) if more >= by}


def _attributes(one: object) -> Iterator[tuple[str, object]]:
    if attrs.has(type(one)):
        yield from ((x.name, getattr(one, x.name, None)) for x in attrs.fields(type(one)))
    else:
        yield from list(getattr(one, "__dict__", {}).items())


def _size(value: object) -> int:
    if not isinstance(value, CONTAINERS) or getattr(value, "maxlen", None):
        return 0
    items = list(value.values() if isinstance(value, Mapping) else value)
    return len(items) + sum(map(_size, items))
