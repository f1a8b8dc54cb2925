"""One fuzz target for a while: `python -m tools.fuzz TARGET [--seconds N] [ARGUMENT ...]`.

Coverage guides what is tried next. What was found interesting stays in `build/fuzz/TARGET`, so the
next run goes on from there; a finding is written beside it as `build/fuzz/TARGET-crash-...`, and
`python3 tools/run.py fuzz TARGET FILE` repeats it. Further arguments go to libFuzzer.

atheris has no build for Python 3.15, so this runs on 3.14, and imitates `lazy import` and
`frozendict` there. The modules that a target loads can use nothing else that is new in 3.15.
"""

import argparse
import ast
import builtins
import re
import sys
from collections.abc import Callable, Mapping
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import patch

import atheris

INSTRUMENTED = ("meshswarm", "cbor2", "cattrs", "dns", "yaml")
ROOT = Path(__file__).parents[1] / "build" / "fuzz"

LAZY_IMPORT = re.compile(rb"^lazy ((?:from \S+ )?import (?:\([^)]*\)|.*))", re.MULTILINE)

MEMORY_MB = 1_024
"""No input of a few kilobytes may bring the process there ..."""

ALLOCATION_MB = 64
"""... nor ask for so much at once ..."""

INPUT_S = 20
"""... nor take so long."""


class FrozenDict(dict[Any, Any]):
    """Stands in for `frozendict`."""

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))


class LazyNames(dict[str, Any]):
    """The builtins of a module, which import its lazy names when they are first used."""

    def __init__(self, module: ModuleType, statements: list[bytes]) -> None:
        super().__init__(vars(builtins))
        self._globals = vars(module)
        self._statements: dict[str, list[bytes]] = {}
        for statement in statements:
            for alias in ast.walk(ast.parse(statement)):
                if isinstance(alias, ast.alias):
                    name = alias.asname or alias.name.partition(".")[0]
                    self._statements.setdefault(name, []).append(statement)

    def __missing__(self, name: str) -> Any:
        exec(b"\n".join(self._statements[name]), self._globals)
        return self._globals[name]

    def attribute(self, name: str) -> Any:
        """Return a lazy name to another module."""
        if name not in self._statements:
            raise AttributeError(name)
        return self[name]


def imitate_new_python() -> None:
    """Let all later imports use `lazy import` and `frozendict`."""
    to_code, execute = SourceFileLoader.source_to_code, SourceFileLoader.exec_module

    def source_to_code(loader: SourceFileLoader, source: bytes, path: str) -> Any:
        blanked = LAZY_IMPORT.sub(lambda found: b"\n" * found[0].count(b"\n"), source)
        return to_code(loader, blanked, path)

    def exec_module(loader: SourceFileLoader, module: ModuleType) -> None:
        if statements := LAZY_IMPORT.findall(loader.get_data(loader.path)):
            names = LazyNames(module, statements)
            vars(module).update(__builtins__=names, __getattr__=names.attribute)
        execute(loader, module)

    patch.multiple(SourceFileLoader, source_to_code=source_to_code, exec_module=exec_module).start()
    vars(builtins)["frozendict"] = FrozenDict


def main(arguments: list[str]) -> None:
    """Fuzz the target that the arguments name; ends the process."""
    from tests.fuzz.seeds import seeds
    from tests.fuzz.targets import TARGETS

    listing = reported(TARGETS)
    parser = argparse.ArgumentParser(prog="python3 tools/run.py fuzz", description=listing)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("target", choices=TARGETS)
    parser.add_argument("--seconds", type=int, default=60, help="how long (default: 60)")
    given, others = parser.parse_known_args(arguments)
    corpus = ROOT / given.target
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(seeds(given.target)):
        (corpus / f"seed-{number}").write_bytes(seed)
    files = [other for other in others if not other.startswith("-")]
    options = [
        f"-max_total_time={given.seconds}",
        f"-rss_limit_mb={MEMORY_MB}",
        f"-malloc_limit_mb={ALLOCATION_MB}",
        f"-timeout={INPUT_S}",
        f"-artifact_prefix={corpus}-",
        "-len_control=0",  # long inputs from the start: most readers want a good deal
        "-print_final_stats=1",
        *(other for other in others if other.startswith("-")),
    ]
    atheris.Setup([sys.argv[0], *options, *(files or [str(corpus)])], TARGETS[given.target])
    atheris.Fuzz()


def reported(targets: Mapping[str, Callable[[bytes], object]]) -> str:
    """The targets, a line each."""
    first = {name: (target.__doc__ or "").splitlines()[0] for name, target in targets.items()}
    return "\n".join(["targets:", *(f"  {name:<17}{line}" for name, line in first.items())])


if __name__ == "__main__":
    imitate_new_python()
    with atheris.instrument_imports(include=INSTRUMENTED):  # also those that come lazily
        main(sys.argv[1:])
