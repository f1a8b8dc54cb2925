"""Pack the programs that hosts get from conda-forge: Python and restic.

`bundles.toml` pins their packages. A bundle is laid out on this machine for its folder on the host,
so the host only unpacks an archive.
"""

import asyncio
import hashlib
import io
import os
import tarfile
import tempfile
import tomllib
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from attrs import frozen
lazy import rattler
lazy from rattler import Channel
lazy from rattler.exceptions import InstallerError

from meshswarm.actions.hosts.layout import BUNDLES
from meshswarm.errors import MeshswarmError

PINS = Path(__file__).with_suffix(".toml")
CHANNEL = "conda-forge"

MIRROR_VARIABLE = "CONDA_CHANNEL_ALIAS"
"""Conda's own setting for the server that has the channel."""

SUBDIRS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
"""Conda's name for each kind of machine that can be a host."""

WITHOUT_INDEX = "without a package index, name a folder that has the files: `--wheels FOLDER`"

_UNUSED = ("conda-meta", "include", "share/man")


@frozen(kw_only=True)
class Bundle:
    """A program with its libraries, for one kind of machine."""

    program: str
    machine: str
    packages: tuple[tuple[str, str], ...]
    """The `NAME-VERSION-BUILD` and the SHA-256 of each package, beginning with the program."""

    @property
    def version(self) -> str:
        """Return the version of the program."""
        return self.packages[0][0].rsplit("-", 2)[1]

    @property
    def folder(self) -> str:
        """Return the bundle's folder on a host. Any change of a package gives another folder."""
        digest = hashlib.sha256(repr(self.packages).encode()).hexdigest()
        return f"{BUNDLES}/{self.program}-{self.version}-{digest[:10]}"

    @property
    def subdir(self) -> str:
        """Return the folder of the channel that has the bundle's packages."""
        return SUBDIRS[self.machine]


@cache
def pinned() -> Mapping[tuple[str, str], Bundle]:
    """Return all bundles, by program and machine."""
    return {
        (program, machine): Bundle(program=program, machine=machine, packages=(*packages.items(),))
        for program, machines in tomllib.loads(PINS.read_text(encoding="utf-8")).items()
        for machine, packages in machines.items()
    }


def channel_url(folder: Path | None = None) -> str:
    """Return the address of the channel, in the folder if one is named. It ends with a slash."""
    server = folder.as_uri() if folder else os.environ.get(MIRROR_VARIABLE)
    return f"{server.rstrip('/')}/{CHANNEL}/" if server else Channel(CHANNEL).base_url


def archive_of(bundle: Bundle, folder: Path | None) -> bytes:
    """Return a compressed tar archive with the bundle's files, from conda-forge or the folder.

    :raises MeshswarmError: if a package cannot be fetched, or has another hash than its pin.
    """
    content = io.BytesIO()
    with tempfile.TemporaryDirectory(prefix="meshswarm-bundle-") as scratch:
        root = Path(scratch, "root")
        asyncio.run(_lay_out(bundle, folder, root, Path(scratch, "cache")))
        with tarfile.open(fileobj=content, mode="w:gz", compresslevel=1) as archive:
            archive.add(root, ".", filter=_as_needed)
    return content.getvalue()


def _as_needed(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out unused files, and give the others a mode that ignores this user's umask."""
    if entry.name.removeprefix("./") in _UNUSED:
        return None
    return entry.replace(mode=0o755 if entry.mode & 0o100 else 0o644, deep=False)


async def _lay_out(bundle: Bundle, folder: Path | None, root: Path, cache_dir: Path) -> None:
    channel, subdir, records = channel_url(folder), bundle.subdir, []
    for package, sha256 in bundle.packages:
        name, version, build = package.rsplit("-", 2)
        record = rattler.PackageRecord(
            name, version, rattler.BuildString(build), 0, subdir, sha256=bytes.fromhex(sha256)
        )
        file = f"{package}.conda"
        records.append(rattler.RepoDataRecord(record, file, f"{channel}{subdir}/{file}", channel))
    try:
        await rattler.install(
            records,
            root,
            cache_dir,
            platform=rattler.Subdir(subdir),
            alternative_target_prefix=bundle.folder,
            execute_link_scripts=False,
            show_progress=False,
        )
    except InstallerError as error:
        raise MeshswarmError(
            f"cannot get {bundle.program} {bundle.version} for {bundle.machine} from {CHANNEL}",
            details=str(error).splitlines(),
            hint=WITHOUT_INDEX,
        ) from error
