"""Write a YAML value in another form before it is merged: a list as a mapping, or the other way.

The new value has the line and file of the old one.
"""

from collections.abc import Iterable

from meshswarm.compose.source import scalars
from meshswarm.compose.source.yaml_source import Entry, Mapping, Node, Scalar
from meshswarm.compose.source.yaml_source import Sequence as List


def is_null(node: Node) -> bool:
    """Return whether a key or item has no value."""
    return isinstance(node, Scalar) and node.value is None


def text_of(node: Node) -> str:
    """Return a single value as a string, or "" for anything else."""
    return scalars.stringified(node.value) if isinstance(node, Scalar) else ""


def mapping_of(node: Node, entries: Iterable[Entry]) -> Mapping:
    """Return a mapping in place of the list that the author wrote."""
    return Mapping(
        line=node.line,
        origin=node.origin,
        change=node.change,
        entries=tuple({entry.key: entry for entry in entries}.values()),
        size=node.size,
        depth=node.depth + 1,
    )


def items_of(node: Node) -> tuple[Node, ...]:
    """Return the items of a list. A single value is a list of one item, and "" an empty list."""
    if isinstance(node, List):
        return node.items
    return () if isinstance(node, Scalar) and node.value in (None, "") else (node,)


def pairs_of(node: Node) -> Node:
    """Return a list of `KEY=VALUE` as a mapping. Other values stay as they are."""
    if not isinstance(node, List) or not all(isinstance(item, Scalar) for item in node.items):
        return node
    entries = []
    for item in node.items:
        key, sign, value = text_of(item).partition("=")
        entries.append(
            Entry(line=item.line, key=key, value=scalar_like(item, value if sign else None))
        )
    return mapping_of(node, entries)


def scalar_like(like: Node, value: scalars.Value) -> Scalar:
    """Return a single value with the place of `like`."""
    error, unset = (like.error, like.unset) if isinstance(like, Scalar) else ("", ())
    return Scalar(
        line=like.line,
        origin=like.origin,
        value=value,
        written=scalars.stringified(value),
        error=error,
        unset=unset,
    )


def names_of(node: Node, *attributes: tuple[str, scalars.Value]) -> Node:
    """Return a list of names as a mapping, in which each name has these attributes or nothing."""
    if not isinstance(node, List):
        return node
    entries = []
    for item in node.items:
        inner = (
            Entry(line=item.line, key=key, value=scalar_like(item, v)) for key, v in attributes
        )
        value = mapping_of(item, inner) if attributes else scalar_like(item, None)
        entries.append(Entry(line=item.line, key=text_of(item), value=value))
    return mapping_of(node, entries)


def hosts_of(node: Node) -> Node:
    """Return hosts with their addresses as a list of `HOST=ADDRESS`."""
    if not isinstance(node, Mapping):
        return node
    items = [
        scalar_like(address, f"{entry.key}={text_of(address)}")
        for entry in node.entries
        for address in items_of(entry.value)
    ]
    return List(
        line=node.line,
        origin=node.origin,
        change=node.change,
        items=tuple(items),
        size=node.size,
        depth=node.depth,
    )
