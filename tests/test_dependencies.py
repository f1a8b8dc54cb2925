"""pyproject.toml names all that the package imports, in versions that work and need no compiler."""

import ast
import subprocess
import sys
import tomllib
from importlib.metadata import distribution, packages_distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from meshswarm.actions.hosts.build import PYTHON
from tests.support.seeds import sampled
from tools.run import PINS, ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DECLARED = [*map(Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"]["dns"])]
SOURCES = sorted((ROOT / "meshswarm").rglob("*.py"))

GLIBC = ("2014", *(f"_2_{minor}" for minor in range(17, 29)))
"""The tags of wheels that work with glibc 2.28, as in RHEL 8."""
SYSTEMS = {
    "linux-x86-64": [f"manylinux{tag}_x86_64" for tag in GLIBC],
    "linux-aarch64": [f"manylinux{tag}_aarch64" for tag in GLIBC],
    "macos-arm64": ["macosx_15_0_arm64"],
}
"""Macs with Intel processors are missing: cbor2 has no wheels for them."""


def output_of(*command: str | Path) -> str:
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert 0 == done.returncode, done.stdout + done.stderr
    return done.stdout


def imported_by(source: Path) -> set[str]:
    """Return the top-level names of all imports, also of those inside functions."""
    names = []
    for node in ast.walk(ast.parse(source.read_text())):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names.append(node.module)
    return {name.partition(".")[0] for name in names}


@pytest.mark.slow
def test_the_declared_packages_are_the_imported_ones() -> None:
    names = set().union(*map(imported_by, SOURCES)) - sys.stdlib_module_names - {"meshswarm"}
    owners = packages_distributions()
    imported = {canonicalize_name(owner) for name in names for owner in owners.get(name, [name])}
    not_imported = {"tzdata", "pip"}  # zoneinfo loads the one, and the other runs as a program
    assert {
        canonicalize_name(requirement.name) for requirement in DECLARED
    } == imported | not_imported


def test_the_lowest_versions_are_the_tested_ones() -> None:
    pins = dict(line.split("==") for line in PINS.read_text().splitlines() if line[0] != "#")
    versions = {canonicalize_name(name): version for name, version in pins.items()}
    for requirement in DECLARED:
        pinned = versions[canonicalize_name(requirement.name)]
        assert f">={pinned}" in map(str, requirement.specifier), requirement
        assert pinned in requirement.specifier


@pytest.mark.slow
@pytest.mark.parametrize("system", sampled(list(SYSTEMS)))
def test_compiled_packages_have_wheels(system: str, tmp_path: Path) -> None:
    pins = [line for line in PINS.read_text().splitlines() if not line.startswith("#")]
    compiled = [
        pin
        for pin in pins
        if "-none-any" not in distribution(Requirement(pin).name).read_text("WHEEL")
    ]
    target = [f"--python-version={PYTHON}", *(f"--platform={tag}" for tag in SYSTEMS[system])]
    download = ("download", "--no-deps", "--only-binary", ":all:", "--dest", tmp_path)
    output_of(sys.executable, "-m", "pip", *download, *target, *compiled)
    assert 0 < len(compiled) == len(list(tmp_path.glob("*.whl")))
