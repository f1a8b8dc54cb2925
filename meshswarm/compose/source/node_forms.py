"""Convert other forms of YAML values and of Compose files to the one that is merged and read."""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.compose.diagnostics import Report
from meshswarm.compose.source import scalars, yaml_source
from meshswarm.compose.source.yaml_source import Entry, Mapping, Node, Scalar
from meshswarm.compose.source.yaml_source import Sequence as List

# --- a list as a mapping, or the other way --------------------------------------------------------
# The new value has the line and file of the old one.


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


# --- files of earlier versions, and of `docker compose config --format json` ----------------------

_KEPT = ("volumes", "networks", "configs", "secrets")


def renewed(root: yaml_source.Mapping, report: Report) -> yaml_source.Mapping:
    """Return the tree with `external: {name: N}` as `external: true` and `name: N`.

    In `blkio_config`, `Path`, `Rate` and `Weight` become `path`, `rate` and `weight`.
    """
    entries = []
    for section in root.entries:
        value = section.value
        if section.key in _KEPT and isinstance(value, yaml_source.Mapping):
            items = tuple(
                _external(item, f"{section.key}.{item.key}", report) for item in value.entries
            )
            section = evolve(section, value=evolve(value, entries=items))
        if section.key == "services":
            value = _in_small_letters(value, "*", "blkio_config")
            value = _in_small_letters(value, "*", "pre_start", "blkio_config")
            section = yaml_source.with_value(section, value)
        entries.append(section)
    return evolve(root, entries=tuple(entries))


def _in_small_letters(node: yaml_source.Node, *way: str) -> yaml_source.Node:
    """Return the value with small letters in all keys below this way."""
    match node:
        case yaml_source.Sequence(items=items):
            return evolve(node, items=tuple(_in_small_letters(item, *way) for item in items))
        case yaml_source.Mapping(entries=entries):
            below = way[1:]
            changed = (
                yaml_source.with_value(entry, _in_small_letters(entry.value, *below))
                if not way or way[0] in ("*", entry.key)
                else entry
                for entry in entries
            )
            kept = changed if way else (evolve(entry, key=entry.key.lower()) for entry in changed)
            return evolve(node, entries=tuple(kept))
        case _:
            return node


def _external(item: yaml_source.Entry, path: str, report: Report) -> yaml_source.Entry:
    body = item.value
    if not isinstance(body, yaml_source.Mapping):
        return item
    keys = {entry.key: entry for entry in body.entries}
    written = keys.get("external")
    if written is None or not isinstance(written.value, yaml_source.Mapping):
        return item
    place = written.value
    names = {entry.key: entry for entry in place.entries}
    if names.keys() - {"name"}:
        return item
    report.warn(
        place.line,
        f"{path}.external",
        "write `external: true`, and the name beside it",
        file=place.origin.file,
    )
    true = yaml_source.Scalar(line=place.line, origin=place.origin, value=True, written="true")
    keys["external"] = evolve(written, value=true)
    return evolve(item, value=evolve(body, entries=tuple({**names, **keys}.values())))
