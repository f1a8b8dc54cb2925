"""The real program `sops`, and files that it has encrypted."""

import os
import subprocess

import pytest

from tools.rig.sops import PROGRAM, install


@pytest.fixture
def sops_on_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put `sops` on the PATH of this process and its children."""
    _require()
    monkeypatch.setenv("PATH", str(PROGRAM.parent), prepend=os.pathsep)


def encrypted(data: bytes, recipient: str, format: str = "binary", *options: str) -> bytes:
    """Return the SOPS file with this data. Formats are binary, yaml, json, dotenv and ini."""
    _require()
    types = [f"--input-type={format}", f"--output-type={format}"]
    command = [PROGRAM, "--encrypt", f"--age={recipient}", *types, *options, "/dev/stdin"]
    return subprocess.check_output(command, input=data, env={}, cwd="/")


def _require() -> None:
    if obstacle := install():
        pytest.skip(obstacle)
