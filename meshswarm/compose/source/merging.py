"""Merge the values of two files at the same place, by the rules of Compose.

Mappings merge key by key, lists are joined without what is there already, and single values are
replaced. `RULES` has the exceptions. In lists whose items have a name (a port, a target), an item
replaces the one with the same name. Lists of `KEY=VALUE` merge with mappings. Every value keeps the
line and file that it comes from.
"""

import posixpath
from collections.abc import Callable, Iterator, Sequence

from attrs import evolve

from meshswarm.compose.convert import ports
from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.source.node_forms import (
    hosts_of,
    is_null,
    items_of,
    mapping_of,
    names_of,
    pairs_of,
    scalar_like,
    text_of,
)
from meshswarm.compose.source.yaml_source import (
    Change,
    Entry,
    Mapping,
    Node,
    Scalar,
    is_same,
    with_value,
)
from meshswarm.compose.source.yaml_source import Sequence as List

Rule = Callable[[Node, Node, str], Node]
"""Merges the earlier value with the later one. The pattern is their path in the attribute table."""

_NAMED = frozenset(
    {
        *("services", "networks", "volumes", "configs", "secrets", "jobs"),
        *("services.*.networks", "services.*.ulimits", "services.*.build.ulimits"),
        *("jobs.*.networks", "jobs.*.ulimits", "jobs.*.build.ulimits"),
    }
)
"""The mappings whose keys are names that the author chose."""


class Unmergeable(Exception):
    """The later value is of another kind than the earlier one."""

    def __init__(self, pattern: str, base: Node, over: Node) -> None:
        super().__init__(pattern)
        self.base = base
        self.over = over


def merged(base: Node, over: Node, pattern: str = "") -> Node:
    """Return both values merged. `over` is from the later file, or from the service that extends.

    :raises Unmergeable: if a list meets a mapping and Compose has no rule for that.
    """
    if over.change is not Change.MERGE:
        return over
    over = _without_reset_items(over)
    rule = RULES.get(pattern)
    return _plainly(base, over, pattern) if rule is None else rule(base, over, pattern)


def _plainly(base: Node, over: Node, pattern: str) -> Node:
    """Return both values merged in the way of their kind."""
    if is_null(over):
        return base
    if is_null(base):
        return over
    if isinstance(base, Mapping) and isinstance(over, Mapping):
        return _mappings(base, over, pattern)
    if isinstance(base, List) and isinstance(over, List):
        return _joined(base, (*base.items, *_new_items(base, over)), over)
    if isinstance(base, Scalar) and (isinstance(over, Scalar) or _has_any_kind(pattern)):
        return over
    raise Unmergeable(pattern, base, over)


def once(node: Node, pattern: str) -> Node:
    """Return a list without the items that a later one of the same list replaces."""
    if not isinstance(node, List) or pattern not in _WITHOUT_REPETITION:
        return node
    return RULES[pattern](node, node, pattern)


def _without_reset_items(node: Node) -> Node:
    """Return a list without its `!reset` items. As in Compose, they leave an earlier file alone."""
    if not isinstance(node, List):
        return node
    return evolve(node, items=tuple(item for item in node.items if item.change is not Change.RESET))


def _mappings(base: Mapping, over: Mapping, pattern: str) -> Mapping:
    found = {entry.key: entry for entry in base.entries}
    for entry in over.entries:
        earlier = found.get(entry.key)
        if earlier is None or entry.value.change is not Change.MERGE:
            found[entry.key] = entry
            continue
        key = "*" if pattern in _NAMED else entry.key
        value = merged(earlier.value, entry.value, f"{pattern}.{key}".removeprefix("."))
        line = earlier.line if value.line == earlier.value.line else entry.line
        found[entry.key] = Entry(line=line, key=entry.key, value=value)
    return evolve(
        base,
        entries=tuple(found.values()),
        change=over.change,
        size=base.size + over.size,
        depth=max(base.depth, over.depth),
    )


def without_marks(node: Node) -> Node:
    """Return the tree without the values that `!reset` removes, and without `!override` marks."""
    if node.change is not Change.MERGE:
        node = evolve(node, change=Change.MERGE)
    match node:
        case List(items=items):
            kept = tuple(without_marks(item) for item in items if item.change is not Change.RESET)
            return node if is_same(kept, items) else evolve(node, items=kept)
        case Mapping(entries=entries):
            left = (entry for entry in entries if entry.value.change is not Change.RESET)
            named = tuple(with_value(entry, without_marks(entry.value)) for entry in left)
            return node if is_same(named, entries) else evolve(node, entries=named)
        case _:
            return node


# --- lists --------------------------------------------------------------------------------------


def _joined(base: Node, items: Sequence[Node], over: Node) -> List:
    size, depth = base.size + over.size, max(base.depth, over.depth)
    return List(
        line=base.line,
        origin=base.origin,
        change=over.change,
        items=tuple(items),
        size=size,
        depth=depth,
    )


def _new_items(base: List, over: List) -> Iterator[Node]:
    """Yield the items of `over`, each once, that are not in `base`."""
    known = {_content(item) for item in base.items}
    for item in over.items:
        content = _content(item)
        if content not in known:
            known.add(content)
            yield item


def _content(node: Node) -> object:
    """Return a hashable value that is equal for nodes with the same content."""
    match node:
        case Scalar(value=value):
            return type(value), value
        case List(items=items):
            return tuple(_content(item) for item in items)
        case Mapping(entries=entries):
            return frozenset((entry.key, _content(entry.value)) for entry in entries)


def _has_any_kind(pattern: str) -> bool:
    """Return whether a list or mapping may replace a single value, as in extensions."""
    return any(part.startswith("x-") for part in pattern.split("."))


# --- rules --------------------------------------------------------------------------------------


def _replaced(_base: Node, over: Node, _pattern: str) -> Node:
    return over


def _mapping_or_replaced(base: Node, over: Node, pattern: str) -> Node:
    """Merge two mappings. In any other case the later value replaces the earlier one."""
    if isinstance(base, Mapping) and isinstance(over, Mapping):
        return _mappings(base, over, pattern)
    return over


def _as_mappings(convert: Callable[[Node], Node]) -> Rule:
    """Return a rule that merges both values as mappings, in whichever form they are written."""

    def rule(base: Node, over: Node, pattern: str) -> Node:
        if is_null(over):
            return base
        if is_null(base):
            return over
        base, over = convert(base), convert(over)
        if isinstance(base, Mapping) and isinstance(over, Mapping):
            return _mappings(base, over, pattern)
        raise Unmergeable(pattern, base, over)

    return rule


def _unique(name_of: Callable[[Node], str]) -> Rule:
    """Return a rule that replaces items with the same name in place, and appends the others."""

    def rule(base: Node, over: Node, _pattern: str) -> Node:
        found = {name_of(item): item for item in (*items_of(base), *items_of(over))}
        return _joined(base, tuple(found.values()), over)

    return rule


def _published(base: Node, over: Node, _pattern: str) -> Node:
    """Merge ports. A later port replaces the one with the same address, number and protocol."""
    found: dict[object, Node] = {}
    for item in (*items_of(base), *items_of(over)):
        found |= _ports_of(item)
    return _joined(base, tuple(found.values()), over)


def _ports_of(item: Node) -> dict[object, Node]:
    """Return the ports of an item by their identity.

    A port that cannot be read is its own identity.
    """
    if isinstance(item, Mapping):
        values = {entry.key: text_of(entry.value) for entry in item.entries}
        host = values.get("host_ip") or "0.0.0.0"
        target, protocol = values.get("target", ""), values.get("protocol") or "tcp"
        return {(host, values.get("published") or "", target, protocol): item}
    try:
        several = ports.short(text_of(item))
    except Unfit:
        return {text_of(item): item}
    found: dict[object, Node] = {}
    for port in several:
        outside, protocol = str(port.published or ""), port.protocol.value
        name = (port.host_ip or "0.0.0.0", outside, str(port.target), protocol)
        host = f"[{port.host_ip}]" if ":" in port.host_ip else port.host_ip
        text = f"{host}:{outside}:{port.target}" if host or outside else str(port.target)
        found[name] = scalar_like(item, f"{text.removeprefix(':')}/{protocol}")
    return {next(iter(found)): item} if len(found) == 1 else found


def _attribute(item: Mapping, key: str) -> str:
    return next((text_of(entry.value) for entry in item.entries if entry.key == key), "")


def _key(item: Node) -> str:
    """Return the name in an item such as `KEY=VALUE`, or the whole item if it is just a name."""
    return text_of(item).partition("=")[0]


def _path(item: Node) -> str:
    return _attribute(item, "path") if isinstance(item, Mapping) else text_of(item)


def _target(item: Node) -> str:
    """Return the path of a volume or device in the container."""
    if isinstance(item, Mapping):
        return posixpath.normpath(_attribute(item, "target"))
    source, _, rest = text_of(item).partition(":")
    return posixpath.normpath(rest.partition(":")[0] or source)


def _file_target(default: str) -> Callable[[Node], str]:
    """Return a function for the path of a config or secret in the container."""

    def name_of(item: Node) -> str:
        if isinstance(item, Mapping):
            source = _attribute(item, "source")
            return _attribute(item, "target") or f"{default}/{source}"
        return f"{default}/{text_of(item)}"

    return name_of


def _host(item: Node) -> str:
    return text_of(item)


def _extra_hosts(base: Node, over: Node, pattern: str) -> Node:
    base, over = _after_resets(base, over)
    return _unique(_host)(hosts_of(base), hosts_of(over), pattern)


def _logging(base: Node, over: Node, pattern: str) -> Node:
    """Merge the options only if both have the same driver."""
    if not isinstance(base, Mapping) or not isinstance(over, Mapping):
        return over
    before, after = _attribute(base, "driver"), _attribute(over, "driver")
    return _mappings(base, over, pattern) if before == after or not (before and after) else over


def _build(node: Node) -> Node:
    """Return `build` as a mapping. A plain path becomes its `context`."""
    if isinstance(node, Scalar):
        return mapping_of(node, [Entry(line=node.line, key="context", value=node)])
    return node


def _depends_on(node: Node) -> Node:
    return names_of(node, ("condition", "service_started"), ("required", True))


def _subnet(item: Node) -> str:
    return _attribute(item, "subnet") if isinstance(item, Mapping) else ""


def _subnets(base: Node, over: Node, pattern: str) -> Node:
    """Merge the address ranges of a network by their subnets."""
    found = {_subnet(item): item for item in items_of(base)}
    for item in items_of(over):
        earlier = found.get(_subnet(item))
        found[_subnet(item)] = item if earlier is None else merged(earlier, item, f"{pattern}.*")
    return _joined(base, tuple(found.values()), over)


def _texts_by_key(base: Node, over: Node, pattern: str) -> Node:
    """Merge lists of `KEY=VALUE` and mappings.

    A later key without a value removes the earlier value.
    """
    if is_null(over):
        return base
    base, over = _after_resets(base, over)
    earlier, later = pairs_of(base), pairs_of(over)
    if not isinstance(earlier, Mapping) or not isinstance(later, Mapping):
        if is_null(base):
            return over
        raise Unmergeable(pattern, base, over)
    entries = {entry.key: entry for entry in (*earlier.entries, *later.entries)}
    return evolve(
        earlier,
        entries=tuple(entries.values()),
        change=over.change,
        size=earlier.size + later.size,
        depth=max(earlier.depth, later.depth),
        was_list=True,  # Compose joins both as lists
    )


def _after_resets(base: Node, over: Node) -> tuple[Node, Node]:
    """Return both values without the keys that `over` resets.

    As in Compose, these keys stay in an earlier value that is a list.
    """
    if not isinstance(over, Mapping):
        return base, over
    gone = {entry.key for entry in over.entries if entry.value.change is Change.RESET}
    if isinstance(base, Mapping) and not base.was_list:
        base = evolve(base, entries=tuple(entry for entry in base.entries if entry.key not in gone))
    return base, evolve(
        over, entries=tuple(entry for entry in over.entries if entry.key not in gone)
    )


def _gpus(base: Node, over: Node, pattern: str) -> Node:
    """Add a list of devices to `all`, or to an earlier list."""
    if isinstance(base, Scalar) and not is_null(base) and isinstance(over, List):
        every = Entry(line=base.line, key="count", value=base)
        return _joined(base, (mapping_of(base, [every]), *over.items), over)
    return _plainly(base, over, pattern)


def _external(base: Node, over: Node, pattern: str) -> Node:
    """Merge `external: true` with the older form `external: {name: NAME}`, which keeps the name."""
    if isinstance(base, Mapping) and isinstance(over, Scalar) and over.value is True:
        return base
    return _mapping_or_replaced(base, over, pattern)


_TEXTS = _unique(_key)

_SERVICE: dict[str, Rule] = {
    **dict.fromkeys(("command", "entrypoint", "healthcheck.test"), _replaced),
    **dict.fromkeys(("ulimits.*", "build.ulimits.*"), _mapping_or_replaced),
    **dict.fromkeys(
        (
            "annotations",
            "build.additional_contexts",
            "build.args",
            "build.labels",
            "deploy.labels",
            "environment",
            "labels",
            "sysctls",
            "storage_opt",
        ),
        _texts_by_key,
    ),
    **dict.fromkeys(
        (
            "build.tags",
            "cap_add",
            "cap_drop",
            "dns",
            "dns_opt",
            "dns_search",
            "expose",
            "links",
            "networks.*.aliases",
            "networks.*.link_local_ips",
            "profiles",
            "tmpfs",
        ),
        _TEXTS,
    ),
    "build": _as_mappings(_build),
    "build.extra_hosts": _extra_hosts,
    "configs": _unique(_file_target("")),
    "depends_on": _as_mappings(_depends_on),
    "devices": _unique(_target),
    "env_file": _unique(_path),
    "extra_hosts": _extra_hosts,
    "gpus": _gpus,
    "label_file": _unique(_path),
    "logging": _logging,
    "models": _as_mappings(names_of),
    "networks": _as_mappings(names_of),
    "ports": _published,
    "secrets": _unique(_file_target("/run/secrets")),
    "volumes": _unique(_target),
}

RULES: dict[str, Rule] = {
    **{f"services.*.{path}": rule for path, rule in _SERVICE.items()},
    **{f"jobs.*.{path}": rule for path, rule in _SERVICE.items()},
    **{f"{kind}.*.external": _external for kind in ("networks", "volumes", "configs", "secrets")},
    "networks.*.ipam.config": _subnets,
    "networks.*.labels": _texts_by_key,
    "volumes.*.labels": _texts_by_key,
}
"""The merge rules of attributes that do not merge like other values of their kind."""

_WITHOUT_REPETITION = frozenset(
    f"services.*.{key}"
    for key in (
        "cap_add", "cap_drop", "configs", "devices", "dns", "dns_opt", "dns_search", "env_file",
        "expose", "links", "ports", "profiles", "secrets", "tmpfs", "volumes",
    )
)  # fmt: skip
"""The lists in which an item replaces an earlier one of the same name, also within one file."""
