"""Fetch the pinned front-end packages with npm, and unpack the files that the dashboard needs.

The build of the wheel runs this file, so it imports only the standard library. After an install
without npm, run it by hand: `python -m meshswarm.api.dashboard.packages`.
"""

import base64
import hashlib
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path, PurePosixPath
from typing import NamedTuple

FOLDER = Path(__file__).parent / "static" / "packages"

FETCH_S = 60
"""How long npm may take for one package."""


class Package(NamedTuple):
    """A package of npm, with the hash of its archive and the files to take from it."""

    name: str
    version: str
    sha512: str
    files: tuple[str, ...]

    @property
    def folder(self) -> str:
        """The name of its folder below `FOLDER`."""
        return f"{PurePosixPath(self.name).name}-{self.version}"


XTERM = Package(
    "@xterm/xterm",
    "6.0.0",
    "TQwDdQGtwwDt+2cgKDLn0IRaSxYu1tSUjgKarSDkUM0ZNiSRXFpjxEsvc/Zgc5kq5omJ+V0a8/kIM2WD3sMOYg==",
    ("LICENSE", "lib/xterm.mjs", "css/xterm.css"),
)
FIT = Package(
    "@xterm/addon-fit",
    "0.11.0",
    "jYcgT6xtVYhnhgxh3QgYDnnNMYTcf8ElbxxFzX0IZo+vabQqSPAjC3c1wJrKB5E19VwQei89QCiZZP86DCPF7g==",
    ("LICENSE", "lib/addon-fit.mjs"),
)
PACKAGES = (XTERM, FIT)


class NotFetched(Exception):
    """npm is missing, or could not get a package."""


class WrongHash(Exception):
    """An archive is not the one that was pinned."""


def missing(folder: Path = FOLDER) -> list[Package]:
    """Return the packages that are not unpacked."""
    return [package for package in PACKAGES if not (folder / package.folder).is_dir()]


def fetch_missing(folder: Path = FOLDER) -> None:
    """Fetch and unpack the missing packages. Raises `NotFetched` or `WrongHash`."""
    for package in missing(folder):
        with tempfile.TemporaryDirectory() as scratch:
            unpack(package, _fetched(package, Path(scratch)), folder)


def unpack(package: Package, archive: Path, folder: Path) -> None:
    """Check the archive's hash, and put its files in place, all or none."""
    found = base64.b64encode(hashlib.sha512(archive.read_bytes()).digest()).decode()
    if found != package.sha512:
        raise WrongHash(f"{package.name} {package.version} has the hash {found}, not the pinned")
    folder.mkdir(parents=True, exist_ok=True)
    with tarfile.open(archive) as members, tempfile.TemporaryDirectory(dir=folder) as scratch:
        whole = Path(scratch, package.folder)
        whole.mkdir()
        for name in package.files:
            member = members.extractfile(f"package/{name}")
            assert member is not None, f"{name} is a file of the pinned archive"
            # Not every host knows the media type of `.mjs`.
            (whole / PurePosixPath(name).name.replace(".mjs", ".js")).write_bytes(member.read())
        whole.rename(folder / package.folder)


def _fetched(package: Package, scratch: Path) -> Path:
    if (npm := shutil.which("npm")) is None:
        raise NotFetched("npm is not installed")
    wanted = f"{package.name}@{package.version}"
    command = [npm, "pack", "--ignore-scripts", "--prefer-offline", "--fetch-retries=0", wanted]
    try:
        subprocess.run(command, cwd=scratch, capture_output=True, timeout=FETCH_S, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        raise NotFetched(f"`npm pack {wanted}` failed; run it to see why") from error
    return next(scratch.glob("*.tgz"))


if __name__ == "__main__":
    try:
        fetch_missing()
    except (NotFetched, WrongHash, OSError) as failure:
        sys.exit(f"error: {failure}")
