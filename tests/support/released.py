"""The source of earlier releases, from the history of this repository."""

import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def released(directory: Path, commit: str) -> Path:
    """The source of the release, unpacked into this directory. It can install itself on hosts."""
    parts = ("meshswarm", "config", "pyproject.toml")
    archive = subprocess.run(
        ["git", "-C", str(ROOT), "archive", commit, *parts], capture_output=True, check=False
    )
    if archive.returncode:
        give_up = pytest.fail if os.environ.get("CI") else pytest.skip
        give_up("the history of this repository is not here: git fetch --unshallow")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as source:
        source.extractall(directory)
    return directory
