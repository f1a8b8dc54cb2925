"""Find a row by the beginning of its id, and suggest names that resemble an unknown one."""

from collections.abc import Iterable
from typing import TypeVar

from meshswarm.errors import Conflict, NotFound
from meshswarm.store.persistent_map import Map

Id = TypeVar("Id", bound=str)


def meant(text: str, names: Iterable[str], listing: str) -> str:
    """Return a hint with the names that resemble the unknown one, if there are any."""
    from difflib import get_close_matches  # only for errors

    known = sorted(names)
    near = [name for name in known if name.endswith(f"_{text}")][:3]
    near = near or get_close_matches(text, known, n=3, cutoff=0.75)
    if not near:  # two swapped letters of three give a likeness of 2/3
        short = get_close_matches(text, {name.partition("_")[2] for name in known}, 1, 0.66)
        near = [name for name in known if name.partition("_")[2] in short][:3]
    return f"did you mean {' or '.join(near)}? {listing}" if near and text else listing


def no_stack(name: str, known: Iterable[str]) -> NotFound:
    """Return the error for an unknown stack."""
    return NotFound(f"there is no stack {name!r}", hint=meant(name, known, "meshswarm stack ls"))


def by_prefix(text: str, table: Map[Id, object], noun: str, hint: str) -> Id:
    """Return the only id that begins with `text`. Raises `Conflict` or `NotFound`."""
    found = sorted(key for key in table if text and key.startswith(text))
    if len(found) == 1:
        return found[0]
    if found:
        raise Conflict(
            f"{len(found)} {noun}s have ids that begin with {text!r}: {', '.join(found[:5])}",
            hint="type more of the id",
        )
    raise NotFound(f"there is no {noun} {text!r}", hint=hint)
