"""Convert other forms of Compose files to the present ones.

They are from earlier versions, or from `docker compose config --format json`.
"""

from attrs import evolve

from meshswarm.compose.diagnostics import Report
from meshswarm.compose.source import yaml_source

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
