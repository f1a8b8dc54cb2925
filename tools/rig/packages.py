"""Install programs for tests into `.venv`, so that this machine gets no service and no user."""

import tempfile
from collections.abc import Sequence
from pathlib import Path

from tools.rig.debian import ProgramFailed, cached, call

CACHE = Path(__file__).resolve().parents[2] / ".venv" / "packages"

VERSIONS = {"jq": "1.8.2", "rclone": "1.73.3", "redis-server": "8.8.0", "sqlite": "3.53.4"}
"""The packages of conda-forge that tests use."""


BIND = (
    *("bind9", "bind9-libs", "libfstrm0", "libicu72", "libjemalloc2", "libjson-c5", "liblmdb0"),
    *("libmaxminddb0", "libnghttp2-14", "libprotobuf-c1", "libuv1", "libxml2"),
)
"""The name server and its libraries, by their names in Debian 12."""


def from_conda(name: str) -> Path:
    """Return the folder with this package of conda-forge, and install it the first time."""

    def build(folder: Path) -> None:
        folder.rmdir()  # micromamba creates the folder itself
        create = ("micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge")
        call(*create, "--prefix", folder, f"{name}=={VERSIONS[name]}")

    return cached(name, (VERSIONS[name],), build, CACHE)


def from_debian(name: str, packages: Sequence[str]) -> Path:
    """Return the folder with the files of these packages, without their dependencies.

    The versions cannot be pinned, because Debian's mirrors drop a package when it is updated.
    """

    def build(folder: Path) -> None:
        with tempfile.TemporaryDirectory() as downloads:
            download = ("env", "--chdir", downloads, "apt-get", "-qq", "download", *packages)
            try:
                call(*download)
            except ProgramFailed:  # apt's lists may be missing or outdated
                call("apt-get", "-qq", "update")
                call(*download)
            for package in Path(downloads).glob("*.deb"):
                call("dpkg", "--extract", package, folder)

    return cached(name, packages, build, CACHE)
