"""Read the files of nodes that run, and that rename or delete some of them meanwhile."""

import os
from contextlib import suppress
from pathlib import Path


def contents_of(*folders: Path) -> dict[Path, bytes]:
    """Return the content of each file below these folders, except for those that vanish."""
    return dict(_read(folders))


def files_with(text: bytes, *folders: Path) -> list[Path]:
    return [path for path, content in _read(folders) if text in content]


def _read(folders):
    for folder in folders:
        for parent, _, names in os.walk(folder):
            for path in filter(Path.is_file, (Path(parent, name) for name in names)):
                with suppress(FileNotFoundError):
                    yield path, path.read_bytes()
