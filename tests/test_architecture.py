"""The package has the shape that ARCHITECTURE.md shows, and the pages name files that exist."""

import re
import tomllib
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1] / "meshswarm"
MAP = PACKAGE / "ARCHITECTURE.md"
PAGES = [MAP, *sorted((PACKAGE / "docs" / "internals").glob("*.md"))]


def test_the_map_is_short() -> None:
    assert len(MAP.read_text().splitlines()) <= 150


def test_the_map_has_every_package() -> None:
    packages = {path.parent.name for path in PACKAGE.glob("*/__init__.py")}
    assert set() == {name for name in packages if f"**{name}**" not in MAP.read_text()}


def test_the_map_has_every_feature_and_no_other() -> None:
    drawn = re.findall(r"^features (.*?)\n\n", MAP.read_text(), re.M | re.S)[0].split()
    assert drawn == sorted(path.parent.name for path in PACKAGE.glob("features/*/__init__.py"))


def test_the_reading_path_fits_a_weekend() -> None:
    section = MAP.read_text().partition("## A reading path")[2].partition("\n## ")[0]
    files = re.findall(r"`([\w/]+\.py)`", section)
    assert 10_000 < sum(len((PACKAGE / file).read_text().splitlines()) for file in files) < 14_000


def test_twelve_layers_keep_the_core_below_the_features() -> None:
    settings = tomllib.loads((PACKAGE.parent / "pyproject.toml").read_text())
    (contract,) = [c for c in settings["tool"]["importlinter"]["contracts"] if "layers" in c]
    depth = {name: row for row, names in enumerate(contract["layers"]) for name in names.split()}
    core = re.findall(r"\*\*(\w+)\*\*", MAP.read_text().split("### The ")[1])
    assert len(contract["layers"]) <= 12
    assert "ignore_imports" not in contract
    assert min(depth[name] for name in core) > depth["features"] > depth["node"]


def test_few_modules_lie_at_the_top() -> None:
    assert len(list(PACKAGE.glob("*.py"))) <= 8


def test_no_folder_has_more_than_30_modules() -> None:
    folders = {path.parent for path in PACKAGE.rglob("*.py")} - {PACKAGE / "model"}
    assert [] == [folder for folder in folders if len(list(folder.glob("*.py"))) > 30]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_named_modules_exist(page: Path) -> None:
    packages = "|".join(path.parent.name for path in PACKAGE.glob("*/__init__.py"))
    named = re.findall(rf"`((?:{packages})[./][\w./]+)`", page.read_text())
    assert [] == [name for name in named if not exists(name.removesuffix(".py"))]


def exists(name: str) -> bool:
    """Return whether this package, module or name inside a module exists."""
    parts = re.split(r"[./]", name)
    path = PACKAGE.joinpath(*parts)
    if path.is_dir() or path.with_suffix(".py").exists():
        return True
    module = PACKAGE.joinpath(*parts[:-1]).with_suffix(".py")
    return module.exists() and re.search(rf"\b{parts[-1]}\b", module.read_text()) is not None


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_links_lead_somewhere(page: Path) -> None:
    links = re.findall(r"\]\(([^)#:]+)\)", page.read_text())
    assert [] == [link for link in links if not (page.parent / link).exists()]
