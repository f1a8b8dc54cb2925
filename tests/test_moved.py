"""Programs that were written for release 0.3 or later find its modules, functions and classes."""

import ast
import importlib
import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Board
from meshswarm.moved import renamed_in, successors
from tests.agent.assignments import assignment
from tests.support.builders import service, task_spec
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
    "meshswarm.cluster.state_hash.RollingHash.note(omitted)",
    "meshswarm.cluster.state_hash.sampled_keys",
    "meshswarm.codec.make_ready",
    "meshswarm.control.ordered_set.SORTED_AT_ONCE",
    "meshswarm.control.ordered_set.in_order",
    "meshswarm.control.pacing.MAX_WEIGHED",
    "meshswarm.control.pacing.is_light(dirty)",
    "meshswarm.loop_turns.Allowance",
    "meshswarm.loop_turns.BRIEF_S",
    "meshswarm.loop_turns.TURN_S",
    "meshswarm.making.WeaklyReferable",
    "meshswarm.store.apply.Applied.omitted",
    "meshswarm.store.assignments.SORTED_AT_ONCE",
    "meshswarm.store.cluster_interface",
    "meshswarm.store.transaction.KEYS_AT_ONCE",
    "meshswarm.store.view_encoding.view_steps",
}
"""Names of release 0.3 that only shortened pauses of a node's event loop, or that nothing used."""

REPLACED_BY_FIT = {
    "meshswarm.control.restarts",
    "meshswarm.control.scheduling.holds",
    "meshswarm.control.scheduling.loads.More.only_room",
    "meshswarm.control.scheduling.loads.More.tasks",
    "meshswarm.control.scheduling.nowhere.load_but_for",
    "meshswarm.control.scheduling.nowhere.nodes_of",
    "meshswarm.control.standby.kept_room",
    "meshswarm.control.standby.room.BY_SUM",
    "meshswarm.control.standby.room.BY_TASK",
    "meshswarm.control.standby.room.Demand",
    "meshswarm.control.standby.room.demand_for_return",
    "meshswarm.control.standby.room.demand_on",
    "meshswarm.control.standby.room.demands_of_arrivals",
    "meshswarm.control.standby.room.is_stranded",
    "meshswarm.control.standby.room.least_demand_on",
    "meshswarm.control.standby.room.moving_with",
    "meshswarm.control.visits.in_turn(restarting)",
}
"""Internals of release 0.5 that counted and held the capacity of nodes."""


def lacking(statements, owner, renamed):
    """Yield the public names, members and arguments of these definitions that `owner` lacks."""
    for statement in statements:
        match statement:
            case (
                ast.FunctionDef(name=name)
                | ast.AsyncFunctionDef(name=name)
                | ast.ClassDef(name=name)
                | ast.AnnAssign(target=ast.Name(id=name))
                | ast.Assign(targets=[ast.Name(id=name)])
            ) if name == "__init__" or not (name.startswith("_") or name in ("log", "T")):
                if not hasattr(owner, name):
                    if not any(name in inspect.get_annotations(one) for one in bases_of(owner)):
                        yield name
                elif isinstance(statement, ast.ClassDef):
                    members = lacking(statement.body, getattr(owner, name), renamed)
                    yield from (f"{name}.{one}" for one in members)
                elif shows_its_arguments(statement):
                    changed = changed_arguments(statement.args, getattr(owner, name), renamed)
                    yield from (f"{name}({one})" for one in changed)


def shows_its_arguments(statement):
    """Return whether this defines a function. `list_command` makes one with other arguments."""
    return isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef) and not any(
        ast.unparse(one).startswith("list_command(") for one in statement.decorator_list
    )


def bases_of(owner):
    return owner.__mro__ if isinstance(owner, type) else ()


def changed_arguments(old, function, renamed):
    """Return the old arguments that the function lacks, and the new ones that it requires."""
    if not callable(function):  # a property
        return set()
    present = inspect.signature(function).parameters.values()
    placed = [one.arg for one in (*old.posonlyargs, *old.args)]
    required = set(placed[: len(placed) - len(old.defaults)])
    required |= {
        a.arg for a, value in zip(old.kwonlyargs, old.kw_defaults, strict=True) if not value
    }
    had = {*placed, *(one.arg for one in old.kwonlyargs)} - {"self", "cls"}
    if hasattr(function, "__wrapped__"):
        had, required = ({renamed.get(one, one) for one in names} for names in (had, required))
    named = [one for one in present if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    needs = {one.name for one in named if one.default is one.empty}
    takes_all = any(one.kind is one.VAR_KEYWORD for one in present)
    return (set() if takes_all else had - {one.name for one in named}) | (needs - required)


def has_left_the_package(module: str) -> bool:
    """The fault simulator is a tool now. The parts that forecasts use have stayed."""
    return module.startswith("meshswarm.sim.") and module not in successors()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("commit", "withdrawn"),
    [("1ccc3a87", WITHDRAWN), ("378bb76a", set()), ("78622f10", REPLACED_BY_FIT)],
    ids=["0.3", "0.4", "0.5"],
)
def test_every_name_and_argument_of_the_release_is_there(tmp_path, commit, withdrawn):
    missing = set()
    for file in sorted(released(tmp_path, commit).rglob("*.py")):
        name = ".".join(file.relative_to(tmp_path).with_suffix("").parts).removesuffix(".__init__")
        if file.stem in PROGRAMS or has_left_the_package(name):
            continue
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError:
            missing.add(name)
        else:
            old = ast.parse(file.read_text()).body
            missing |= {f"{name}.{one}" for one in lacking(old, module, renamed_in(name))}
    assert missing == withdrawn


def test_a_renamed_argument_keeps_its_old_name():
    from meshswarm.control.volume_homes import home_of

    def outcome(**named):
        """Return the object in which the function has looked for the state's fields."""
        with pytest.raises(AttributeError) as raised:
            home_of(**named, service=service("web"), slot=1, spec=task_spec())
        return raised.value.obj

    state = object()
    assert outcome(whatif=state) is outcome(state=state) is state
    with pytest.raises(TypeError, match="multiple values"):
        outcome(whatif=state, state=state)


async def test_images_are_still_pulled_for_an_assignment():
    from meshswarm.agent.runtimes.docker.pinned_images import PinnedImages

    from meshswarm.agent.runtimes.docker.images import Images

    class Engine:
        host, pulled = "", ()

        def has_image(self, name, platform):
            return name in self.pulled

        def pull(self, name, *_):
            self.pulled += (name,)
            shown.append(board.pulled("t1"))

        def image(self, name):
            return {"Id": "sha256:id"} if name in self.pulled else None

    engine, board, calls, shown = Engine(), Board(), Calls("engine", 1), []
    images, digest = Images(engine, calls.run, calls, board), "sha256:" + "a" * 64
    await images.get(assignment(runs=task_spec(image="app:1")))
    pinned = PinnedImages(engine, calls.run, images, board)
    found = await pinned.get(assignment(runs=task_spec(image="app:1", image_digest=digest)))
    assert (found, shown) == (("app:1", "sha256:id"), ["app:1", f"app@{digest}"])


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
