"""Only `fit` decides whether tasks fit on a node. Other modules may choose the filters for it."""

import ast
from pathlib import Path

import pytest

from meshswarm.control.scheduling import filters

PACKAGE = Path(__file__).parents[1] / "meshswarm"

JUDGES = {
    f"control/scheduling/{name}.py"
    for name in ("fit", "claims", "occupancy", "filters", "loads", "port_clashes")
}

READERS_OF_SIZES = {
    "reports/explain/replicas.py": "words the refusal of a task larger than any node",
    "api/docker/system.py": "shows them",
    "api/metrics/table.py": "shows them",
    "control/scheduling/rebalance.py": "ranks nodes",
    "control/scheduling/score.py": "ranks nodes",
    "features/pools/decide/steps.py": "shows them",
    "store/guards/previews.py": "derives the memory limit of a preview from them",
}
"""The other modules that read the resources of a node, and why."""

SHORTCUT = ("control/scheduling/schedule.py", "is_let_in")
"""The scheduler names this filter to see that a task asks for no capacity at all."""

READ_A_LOAD = {
    *(check.__name__ for check, _ in filters.BY_LOAD if check is not filters.gets_image),
    *("keeps_apart", "devices_for", "taken_port", "refusal", "refusals", "BY_LOAD", "FILTERS"),
}

CHOICES = ("filters_by_load(", "filters_by_more(", "CAPACITY", "BEYOND_CAPACITY", "WITHOUT_COMPANY")
"""How an expression begins that gives filters to pass on to `fit`."""


def bypasses(source, *, may_read_sizes=False):
    """Yield the pieces of a module that judge a node's capacity without `fit`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.ImportFrom(module=str(module)) if "control.scheduling" in module:
                yield from (name.name for name in node.names if name.name in READ_A_LOAD)
            case ast.Attribute(value=ast.Name("filters" | "port_clashes")):
                yield from {node.attr} & READ_A_LOAD
            case ast.Attribute(value=ast.Attribute(attr="description") | ast.Name("description")):
                if node.attr == "resources" and not may_read_sizes:
                    yield ast.unparse(node)
            case ast.Call(func=ast.Name("first_refusal") | ast.Attribute(attr="first_refusal")):
                if {"BY_RUNTIME", "Load()"}.isdisjoint(map(ast.unparse, node.args)):
                    yield ast.unparse(node)
            case ast.For() | ast.comprehension() if ast.unparse(node.iter).startswith(CHOICES):
                yield ast.unparse(node.iter)


def test_no_module_judges_capacity_without_fit():
    found = []
    for path in PACKAGE.rglob("*.py"):
        name, source = str(path.relative_to(PACKAGE)), path.read_text()
        if name not in JUDGES and ("scheduling" in source or ".resources" in source):
            found += [(name, x) for x in bypasses(source, may_read_sizes=name in READERS_OF_SIZES)]
    assert [] == [path for path in found if path != SHORTCUT]


@pytest.mark.parametrize("name", READERS_OF_SIZES)
def test_each_exception_is_needed(name):
    assert [] != list(bypasses((PACKAGE / name).read_text()))


@pytest.mark.parametrize(
    "source",
    [
        "from meshswarm.control.scheduling.filters import has_memory as is_large",
        "from meshswarm.control.scheduling.filters import refusal",
        "from meshswarm.control.scheduling.port_clashes import taken_port",
        "filters.is_let_in(node, spec, load, name)",
        "first_refusal(checks, node, spec, load, name)",
        "any(check(node, spec, load, name) for check in filters_by_load(spec))",
        "load.memory_bytes + wanted <= node.description.resources.memory_bytes",
    ],
)
def test_a_bypass_is_found(source):
    assert 1 == len(list(bypasses(source)))
