"""Let programs go on importing modules by the names that they had in an earlier release.

`moved.txt` has a row for each old name, with the modules that have its content today. A module
that moved as a whole is the same object under both names. Any other old name is a module that
looks up missing attributes in its successors. Importing the old name also lets the module's
functions take their renamed arguments by the old names.
"""

import sys
from collections.abc import Callable, Sequence
from functools import cache, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, FunctionType, ModuleType

_PREFIX = "meshswarm."


@cache
def _rows() -> dict[str, list[str]]:
    with open(__file__.removesuffix(".py") + ".txt", encoding="utf-8") as table:
        rows = [line.split() for line in table if not line.startswith("#")]
    return {_PREFIX + old: words for old, *words in rows}


@cache
def successors() -> dict[str, list[str]]:
    """Return the present modules for each old name, all as full names."""
    return {
        old: [one if one.startswith("tools.") else _PREFIX + one for one in words if "=" not in one]
        for old, words in _rows().items()
    }


def renamed_in(old: str) -> dict[str, str]:
    """Return the present name for each former name of an argument in a module."""
    return dict(one.split("=") for one in _rows().get(old, ()) if "=" in one)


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
            sys.modules[module.__name__] = _with_old_arguments(import_module(names[0]), module)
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
        _with_old_arguments(module, module)
        vars(module)["__getattr__"] = _look_up_for(module)


def _look_up_for(old: ModuleType) -> Callable[[str], object]:
    """Return the `__getattr__` of an old module (PEP 562)."""

    def look_up(attribute: str) -> object:
        # `from package import module` asks for an attribute first, and must load nothing else.
        folders = vars(old).get("__path__", [])
        if not attribute.startswith("__") and not PathFinder.find_spec(attribute, folders):
            for name in successors()[old.__name__]:
                if hasattr(successor := import_module(name), attribute):
                    return getattr(_with_old_arguments(successor, old), attribute)
        raise AttributeError(f"module {old.__name__!r} has no attribute {attribute!r}")

    return look_up


@cache
def _with_old_arguments(module: ModuleType, old: ModuleType) -> ModuleType:
    """Let the module's functions and methods take the arguments in the row of `old`."""
    for former, present in renamed_in(old.__name__).items():
        own = [
            one
            for one in vars(module).values()
            if isinstance(one, type) and one.__module__ == module.__name__
        ]
        for owner in (module, *own):
            for name, one in list(vars(owner).items()):
                if isinstance(one, FunctionType) and present in one.__annotations__:
                    setattr(owner, name, _also_taking(one, former, present))
    return module


def _also_taking(function: FunctionType, former: str, present: str) -> Callable[..., object]:
    @wraps(function)
    def call(*arguments: object, **named: object) -> object:
        renamed = {present: named.pop(former)} if former in named else {}
        return function(*arguments, **named, **renamed)

    return call
