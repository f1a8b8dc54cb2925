"""Programs that were written for release 0.3 find its modules, functions and classes."""

import ast
import importlib
import re
import subprocess
import sys
from pathlib import Path

import pytest

from meshswarm.moved import successors
from tests.support.released import released

PROGRAMS = {"__main__", "exec_helper", "fork_server"}
"""Modules that are started as programs, and change the process that imports them."""

WITHDRAWN = {
    "meshswarm.api.connections.load_streaming",
    "meshswarm.api.dashboard.rendering.compile_templates",
    "meshswarm.cluster.apply_thread.LIGHT_BYTES",
    "meshswarm.cluster.apply_thread.is_heavy",
    "meshswarm.cluster.collector_freeze",
    "meshswarm.cluster.collector_pace",
    "meshswarm.cluster.old_views",
    "meshswarm.cluster.state_hash.sampled_keys",
    "meshswarm.codec.make_ready",
    "meshswarm.control.ordered_set.SORTED_AT_ONCE",
    "meshswarm.control.ordered_set.in_order",
    "meshswarm.control.pacing.MAX_WEIGHED",
    "meshswarm.loop_turns.Allowance",
    "meshswarm.loop_turns.BRIEF_S",
    "meshswarm.loop_turns.TURN_S",
    "meshswarm.making.WeaklyReferable",
    "meshswarm.store.assignments.SORTED_AT_ONCE",
    "meshswarm.store.cluster_interface",
    "meshswarm.store.transaction.KEYS_AT_ONCE",
    "meshswarm.store.view_encoding.view_steps",
}
"""Modules and names that only shortened pauses of a node's event loop, or that nothing used."""


def defined_in(file: Path) -> list[str]:
    """The public functions, classes and constants of a module."""
    names = []
    for statement in ast.parse(file.read_text()).body:
        match statement:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                names.append(name)
            case ast.ClassDef(name=name) | ast.AnnAssign(target=ast.Name(id=name)):
                names.append(name)
            case ast.Assign(targets=[ast.Name(id=name)]):
                names.append(name)
    return [name for name in names if not name.startswith("_") and name not in ("log", "T")]


def has_left_the_package(module: str) -> bool:
    """The fault simulator is a tool now. The parts that forecasts use have stayed."""
    return module.startswith("meshswarm.sim.") and module not in successors()


@pytest.mark.slow
def test_every_name_of_the_release_can_be_imported(tmp_path):
    missing = set()
    for file in sorted(released(tmp_path, "1ccc3a87").rglob("*.py")):
        name = ".".join(file.relative_to(tmp_path).with_suffix("").parts).removesuffix(".__init__")
        if file.stem in PROGRAMS or has_left_the_package(name):
            continue
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError:
            missing.add(name)
        else:
            missing |= {f"{name}.{one}" for one in defined_in(file) if not hasattr(module, one)}
    assert missing == WITHDRAWN


def test_a_moved_module_is_the_same_under_both_names():
    from meshswarm.control.alerts.firing import __name__ as firing

    from meshswarm.cluster import driver

    assert driver is sys.modules["meshswarm.cluster.consensus.driver"]
    assert firing == "meshswarm.features.alerts.decide.firing"


def test_a_package_offers_what_the_module_of_its_name_had():
    from meshswarm.node import lifecycle, run

    assert run is lifecycle.run


@pytest.mark.parametrize("statement", ["import meshswarm.sim.x", "from meshswarm.node import x"])
def test_an_unknown_name_stays_unknown(statement):
    with pytest.raises(ImportError, match="x'"):
        exec(statement)


@pytest.mark.slow
def test_a_moved_program_starts_by_its_old_name():
    command = [sys.executable, "-m", "meshswarm.sim", "--help"]
    done = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, check=True)
    assert b"--seeds" in done.stdout


def test_the_tree_uses_no_old_name():
    root = Path(__file__).parents[1]

    def is_gone(name):
        path = root.joinpath(*name.split("."))
        return name in successors() and not path.is_dir() and not path.with_suffix(".py").exists()

    files = [file for top in ("meshswarm", "tools", "tests") for file in (root / top).rglob("*.py")]
    old = [
        f"{file.relative_to(root)}: {name}"
        for file in files
        if file != Path(__file__)
        for module in re.findall(r"^ *from (meshswarm[\w.]*) import (\w*)", file.read_text(), re.M)
        for name in (module[0], ".".join(module))
        if is_gone(name)
    ]
    assert old == []
