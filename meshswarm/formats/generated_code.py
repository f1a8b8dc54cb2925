"""Keep the bytecode of the methods that attrs generates, as Python does for modules.

The library writes source code for each class and compiles it in every process, which makes each
command a third slower. That is the reason for reaching into its private module. The cache lies
beside the package's own bytecode, so the same users can write it. Entries are found by the hash of
their source, so they cannot be out of date.
"""

import marshal
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from importlib.util import cache_from_source, source_hash
from pathlib import Path
from typing import Any

import attrs

MAX_ENTRIES = 2_000
"""A larger cache keeps only the entries of the last command. `plan` needs about 600."""

_HASH_BYTES = 8

_SALT = re.compile(r"hash\(\(\n +-?\d+,")
"""attrs begins each `__hash__` with a number that differs in each process. Any number will do."""


class CodeCache:
    """Compiled code in a file. A file that is missing, damaged or read-only costs only time."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._used: dict[bytes, bytes] = {}

    @cached_property
    def _saved(self) -> dict[bytes, bytes]:
        try:
            content = self._file.read_bytes()
        except OSError:
            return {}
        digest, entries = content[:_HASH_BYTES], content[_HASH_BYTES:]
        # The hash also differs between versions of Python's bytecode.
        return marshal.loads(entries) if digest == source_hash(entries) else {}

    def compile(self, source: str, *arguments: Any, **options: Any) -> Any:
        """Return the code that the built-in `compile` returns for a source text."""
        key = source_hash(f"{arguments}{options}{_SALT.sub('', source)}".encode())
        code = self._saved.get(key) or marshal.dumps(compile(source, *arguments, **options))
        self._used[key] = code
        return marshal.loads(code)

    def save(self) -> None:
        """Write the file, if something new was compiled and Python may write bytecode."""
        if sys.dont_write_bytecode or all(key in self._saved for key in self._used):
            return
        both = self._saved | self._used
        entries = marshal.dumps(both if len(both) <= MAX_ENTRIES else self._used)
        temporary = self._file.with_suffix(f".{os.getpid()}")
        try:
            temporary.touch(0o644, exist_ok=False)
            temporary.write_bytes(source_hash(entries) + entries)
            temporary.replace(self._file)
        except OSError:
            with suppress(OSError):
                temporary.unlink()


@contextmanager
def cached_methods() -> Iterator[None]:
    """Let attrs compile through the cache within the block.

    attrs has no hook for that, so a global of its module hides the built-in function. A release of
    attrs that compiles elsewhere works as without the cache.
    """
    cache = CodeCache(Path(cache_from_source(__file__)).with_suffix(".methods"))
    names = vars(sys.modules[attrs.Attribute.__module__])
    names["compile"] = cache.compile
    try:
        yield
    finally:
        names.pop("compile", None)
        cache.save()
