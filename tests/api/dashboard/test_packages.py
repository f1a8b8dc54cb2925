"""Front-end packages: only the pinned archives are unpacked, and a build needs no npm."""

import base64
import hashlib
import io
import shutil
import tarfile
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from meshswarm.api.dashboard import packages

ROOT = Path(__file__).parents[3]


def archive_of(file: Path, package: packages.Package) -> packages.Package:
    """Write an archive with the package's files and one more. Return the package with its hash."""
    with tarfile.open(file, "w:gz") as archive:
        for name in (*package.files, "../other"):
            member = tarfile.TarInfo(f"package/{name}")
            member.size = 1
            archive.addfile(member, io.BytesIO(b"x"))
    digest = hashlib.sha512(file.read_bytes()).digest()
    return package._replace(sha512=base64.b64encode(digest).decode())


def test_an_archive_with_another_hash_is_not_unpacked(tmp_path):
    archive_of(tmp_path / "a.tgz", packages.FIT)
    with pytest.raises(packages.WrongHash, match="addon-fit"):
        packages.unpack(packages.FIT, tmp_path / "a.tgz", tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_a_wheel_is_built_without_npm_and_has_the_packages_that_are_there(tmp_path, monkeypatch):
    static = "meshswarm/api/dashboard/static/packages"
    own = ("meshswarm/__init__.py", "meshswarm/api/dashboard/packages.py", "tools/build_hook.py")
    for name in ("pyproject.toml", "README.md", "LICENSE", ".gitignore", *own):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    shutil.copytree(ROOT / "config", tmp_path / "config")
    fit = archive_of(tmp_path / "a.tgz", packages.FIT)
    packages.unpack(fit, tmp_path / "a.tgz", tmp_path / static)
    monkeypatch.setenv("PATH", str(tmp_path))
    (wheel,) = WheelBuilder(str(tmp_path)).build(directory=str(tmp_path), versions=["standard"])
    with zipfile.ZipFile(wheel) as built:
        found = {name.removeprefix(static) for name in built.namelist() if static in name}
    assert {f"/{fit.folder}/LICENSE", f"/{fit.folder}/addon-fit.js"} == found
