"""Let programs go on importing modules by the names that they had in an earlier release.

`moved.txt` has a row for each old name, with the modules that have its content today. A module
that moved as a whole is the same object under both names. Any other old name is a module that
looks up missing attributes in its successors.
"""

import sys
from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

_PREFIX = "meshswarm."


@cache
def successors() -> dict[str, list[str]]:
    """Return the present modules for each old name, all as full names."""
    with open(__file__.removesuffix(".py") + ".txt", encoding="utf-8") as table:
        rows = [line.split() for line in table if not line.startswith("#")]
    return {
        _PREFIX + old: [name if name.startswith("tools.") else _PREFIX + name for name in new]
        for old, *new in rows
    }


@cache
def _old_packages() -> frozenset[str]:
    return frozenset(name.rpartition(".")[0] for name in successors())


def install() -> None:
    """Make Python's import system ask for old names here, before it looks for files."""
    sys.meta_path.insert(0, _Finder())


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return how to load an old name; None leaves all other names to Python."""
        if not name.startswith(_PREFIX):
            return None
        is_package = name in _old_packages()
        if name not in successors() and not is_package:
            return None
        present = PathFinder.find_spec(name, path)
        if present is None or present.origin is None:
            return ModuleSpec(name, _FormerModule(), is_package=is_package)  # type: ignore[arg-type]
        if name in successors():
            present.loader = _ReusedName(name, present.origin)
        return present


class _FormerModule:
    """Loads a module or package that has no file any more.

    It does not inherit from `importlib.abc.Loader`, whose import would slow down every command.
    """

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        names = successors().get(module.__name__, [])
        if len(names) == 1:
            sys.modules[module.__name__] = import_module(names[0])
        elif names:
            vars(module)["__getattr__"] = _look_up_for(module)

    def get_code(self, name: str) -> CodeType:
        """Return a program that runs the successor, for `python -m OLD_NAME`."""
        run = f"runpy.run_module({successors()[name][0]!r}, run_name='__main__', alter_sys=True)"
        return compile(f"import runpy; {run}", name, "exec")


class _ReusedName(SourceFileLoader):
    """Loads a module of which a part has moved, or a package with a former module's name."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = _look_up_for(module)


def _look_up_for(old: ModuleType) -> Callable[[str], object]:
    """Return the `__getattr__` of an old module (PEP 562)."""

    def look_up(attribute: str) -> object:
        # `from package import module` asks for an attribute first, and must load nothing else.
        folders = vars(old).get("__path__", [])
        if not attribute.startswith("__") and not PathFinder.find_spec(attribute, folders):
            for name in successors()[old.__name__]:
                if hasattr(successor := import_module(name), attribute):
                    return getattr(successor, attribute)
        raise AttributeError(f"module {old.__name__!r} has no attribute {attribute!r}")

    return look_up
