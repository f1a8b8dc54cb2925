"""pyproject.toml names all that the package imports, in versions that work and need no compiler."""

import ast
import shutil
import subprocess
import sys
import tomllib
from importlib.metadata import distribution, packages_distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.seeds import sampled
from tools.run import PINS, ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DECLARED = [*map(Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"]["dns"])]
SOURCES = sorted((ROOT / "meshswarm").rglob("*.py"))

PYTHONS = ("3.15", "3.14", "3.13", "3.12", "3.11")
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


def lowest(requirement: Requirement) -> str:
    (version,) = (one.version for one in requirement.specifier if one.operator == ">=")
    return f"{requirement.name}=={version}"


@pytest.mark.slow
def test_the_declared_packages_are_the_imported_ones() -> None:
    names = set().union(*map(imported_by, SOURCES)) - sys.stdlib_module_names - {"meshswarm"}
    owners = packages_distributions()
    imported = {canonicalize_name(one) for name in names for one in owners.get(name, [name])}
    not_imported = {"tzdata", "pip"}  # zoneinfo loads the one, and the other runs as a program
    assert {canonicalize_name(one.name) for one in DECLARED} == imported | not_imported


def test_the_pins_are_within_the_bounds() -> None:
    pins = dict(line.split("==") for line in PINS.read_text().splitlines() if line[0] != "#")
    versions = {canonicalize_name(name): version for name, version in pins.items()}
    outside = [
        one for one in DECLARED if versions[canonicalize_name(one.name)] not in one.specifier
    ]
    assert [] == outside


@pytest.mark.slow
def test_the_lowest_versions_load_every_module_and_run_a_cluster(tmp_path: Path) -> None:
    """On the oldest Python, since old versions have no wheels for the newest."""
    if (oldest := shutil.which(f"python{PYTHONS[-1]}")) is None:
        pytest.skip(f"python{PYTHONS[-1]} is not installed")
    output_of(oldest, "-m", "venv", "--without-pip", tmp_path / "venv")
    python = tmp_path / "venv" / "bin" / "python"
    install = ("--python", python, "install", "--no-compile", "--only-binary", ":all:")
    output_of(sys.executable, "-m", "pip", *install, *map(lowest, DECLARED))

    files = (path.relative_to(ROOT).with_suffix("") for path in SOURCES)
    modules = [".".join(file.parts) for file in files if not file.name.startswith("__")]
    output_of(python, "-c", "import sys; [*map(__import__, sys.argv[1:])]", *modules)

    def meshswarm(*arguments: str | Path) -> str:
        folders = (f"XDG_STATE_HOME={tmp_path}", f"XDG_CONFIG_HOME={tmp_path}")
        no_engine = f"DOCKER_HOST=unix://{tmp_path}/none"
        return output_of("env", *folders, no_engine, python, "-m", "meshswarm", *arguments)

    assert "deploy" in meshswarm("--help")
    compose, cluster = tmp_path / "compose.yml", tmp_path / "dev"
    compose.write_text("services: {web: {command: sleep 1000, x-meshswarm: {runtime: process}}}")
    meshswarm("dev", "--detach", "--nodes", "1", "--data-dir", cluster)
    try:
        meshswarm("--context", cluster / "client.toml", "deploy", compose, "--name", "shop")
        assert "shop_web" in meshswarm("--context", cluster / "client.toml", "ps")
    finally:
        meshswarm("dev", "stop", "--data-dir", cluster)


@pytest.mark.slow
@pytest.mark.parametrize("python", sampled(PYTHONS))
@pytest.mark.parametrize("system", sampled(list(SYSTEMS)))
def test_compiled_packages_have_wheels(system: str, python: str, tmp_path: Path) -> None:
    pins = [line for line in PINS.read_text().splitlines() if not line.startswith("#")]
    compiled = [
        pin
        for pin in pins
        if "-none-any" not in distribution(Requirement(pin).name).read_text("WHEEL")
    ]
    target = [f"--python-version={python}", *(f"--platform={tag}" for tag in SYSTEMS[system])]
    download = ("download", "--no-deps", "--only-binary", ":all:", "--dest", tmp_path)
    output_of(sys.executable, "-m", "pip", *download, *target, *compiled)
    assert 0 < len(compiled) == len(list(tmp_path.glob("*.whl")))
