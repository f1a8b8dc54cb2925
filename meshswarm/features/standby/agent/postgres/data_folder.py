"""Read and change the files of a database from its host. All calls block, and raise `OSError`.

*Invariant:* no call follows a link, since a container could aim one at the files of the host.
"""

import hashlib
import os
import re
import shutil
import stat
import struct
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from attrs import frozen

from meshswarm.formats import codec

MAX_BYTES = 512 << 10
"""The size limit for one file that `read` returns, and for all configuration files together."""

AUTO_FILE = "postgresql.auto.conf"

_CONFIGURATION = re.compile(r"(\w[\w.-]*/)?[\w.-]+\.(conf|crt|key|pem|crl)")
_OF_SERVER = re.compile(r"base|global|log|pg_.*")
_CONTROL = struct.Struct("=Q8xi12xQ8xI")
"""The beginning of `ControlFileData` in PostgreSQL's `src/include/catalog/pg_control.h`."""

SHUT_DOWN, IN_PRODUCTION = 1, 6

HISTORY = re.compile(r"[0-9A-F]{8}\.history")
"""The file that each takeover or restore adds to `pg_wal`. It lists all earlier timelines."""

MAX_FORKS = 100
"""How many timelines a copy may lag behind its primary, and still follow it."""


@frozen
class Control:
    """The values in the file `pg_control`."""

    system: int
    state: int
    checkpoint: int
    timeline: int


@frozen
class Listener:
    """Where a server takes connections."""

    port: int
    socket_folder: str


def position_of(text: str) -> int:
    """Return the number for an LSN such as `16/B374D848`."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def lsn_of(position: int) -> str:
    """Return a position in the WAL as PostgreSQL writes it."""
    return "{:X}/{:X}".format(*divmod(position, 1 << 32))


def start_of(segment: str, segment_bytes: int) -> int:
    """Return the position at which the file of the WAL with this name begins."""
    return (int(segment[8:16], 16) << 32) + int(segment[16:], 16) * segment_bytes


def digest_of(files: Mapping[str, bytes]) -> str:
    """Return the digest of configuration files."""
    return hashlib.sha256(codec.encode(dict(files), dict[str, bytes])).hexdigest()[:20]


@frozen
class DataFolder:
    """`PGDATA`, which is `folder` within the folder of a `volume`."""

    volume: Path
    folder: str

    @contextmanager
    def opened(self, inner: str | Path = "") -> Iterator[int]:
        """Yield a descriptor of `PGDATA`, or of a folder in it."""
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
        descriptor = os.open(self.volume, flags)
        try:
            for name in Path(self.folder, inner).parts:
                if name in ("/", ".."):
                    raise PermissionError(f"{self.folder} leads out of its volume")
                outer, descriptor = descriptor, os.open(name, flags, dir_fd=descriptor)
                os.close(outer)
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def reading(self, path: str) -> Iterator[BinaryIO]:
        """Yield a regular file."""
        with self.opened(Path(path).parent) as folder:
            handle = os.open(Path(path).name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
        try:
            if not stat.S_ISREG(os.fstat(handle).st_mode):
                raise FileNotFoundError(f"{path} is not a regular file")
            with open(f"/proc/self/fd/{handle}", "rb") as file:
                yield file
        finally:
            os.close(handle)

    def read(self, path: str) -> bytes | None:
        """Return the beginning of a file; None if there is no such file."""
        with suppress(FileNotFoundError), self.reading(path) as file:
            return file.read(MAX_BYTES + 1)
        return None

    def names(self, inner: str = "") -> list[str]:
        """Return the sorted names in a folder; none if there is no such folder."""
        with suppress(FileNotFoundError, NotADirectoryError), self.opened(inner) as folder:
            return sorted(os.listdir(folder))
        return []

    def owner(self) -> tuple[int, int]:
        """Return the user and the group of the database."""
        with self.reading("PG_VERSION") as file:
            found = os.fstat(file.fileno())
        return found.st_uid, found.st_gid

    def write(self, path: str, data: bytes) -> None:
        """Replace a file durably, unless it has this content."""
        if self.read(path) == data:
            return
        name, flags = Path(path).name, os.O_WRONLY | os.O_CREAT | os.O_EXCL
        self.remove(f"{path}.new")
        with self.opened(Path(path).parent) as folder:
            with open(os.open(f"{name}.new", flags, 0o600, dir_fd=folder), "wb") as file:
                os.fchown(file.fileno(), *self.owner())
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            os.rename(f"{name}.new", name, src_dir_fd=folder, dst_dir_fd=folder)
            os.fsync(folder)

    def remove(self, path: str) -> None:
        """Delete a file or folder, if it exists."""
        with suppress(FileNotFoundError), self.opened(Path(path).parent) as folder:
            try:
                os.unlink(Path(path).name, dir_fd=folder)
            except IsADirectoryError:
                shutil.rmtree(Path(path).name, dir_fd=folder)

    def control(self) -> Control:
        """Return the state of the database."""
        data = self.read("global/pg_control") or b""
        if len(data) < _CONTROL.size:
            raise FileNotFoundError("the database has no file pg_control")
        return Control(*_CONTROL.unpack_from(data))

    def listener(self) -> Listener | None:
        """Return where the server listens; None while it starts, stops or initialises."""
        lines = (self.read("postmaster.pid") or b"").decode(errors="replace").splitlines()
        if len(lines) < 8 or lines[7].strip() != "ready" or not (lines[5] and lines[3].isdecimal()):
            return None
        return Listener(int(lines[3]), lines[4])

    def started_without(self, *words: str) -> bool:
        """Return whether the command of the last server is known, and had none of these words."""
        command = (self.read("postmaster.opts") or b"").decode(errors="replace")
        return command.endswith("\n") and not any(word in command for word in words)

    def forks(self) -> tuple[tuple[int, int], ...]:
        """Return each earlier timeline with the position at which it ended."""
        history = self.read(f"pg_wal/{self.control().timeline:08X}.history") or b""
        found = re.findall(rb"^(\d{1,9})\t([0-9A-F]{1,8}/[0-9A-F]{1,8})", history, re.MULTILINE)
        recent = found[-MAX_FORKS:]
        return tuple((int(timeline), position_of(at.decode())) for timeline, at in recent)

    def trim_history(self) -> None:
        """Delete the history files of timelines that are too old for a standby to follow."""
        files = [name for name in self.names("pg_wal") if HISTORY.fullmatch(name)]
        for name in files[: -MAX_FORKS - 1]:
            self.remove(f"pg_wal/{name}")

    def segment_bytes(self) -> int:
        """Return the size of a file of the WAL, which `initdb` has chosen."""
        newest = max((name for name in self.names("pg_wal") if len(name) == 24), default="missing")
        with self.reading(f"pg_wal/{newest}") as file:
            return min(max(os.fstat(file.fileno()).st_size, 1 << 20), 1 << 30)

    def wal_budget(self) -> int:
        """Return the current size of the WAL plus the free space of its disk, in bytes."""
        used = 0
        with self.opened("pg_wal") as folder, os.scandir(folder) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # the server has recycled it
                    used += entry.stat(follow_symlinks=False).st_size
        return used + shutil.disk_usage(self.volume).free

    def _configuration_names(self) -> list[str]:
        own = (name for name in self.names() if not _OF_SERVER.fullmatch(name))
        names = (*self.names(), *(f"{top}/{name}" for top in own for name in self.names(top)))
        return list(filter(_CONFIGURATION.fullmatch, names))

    def configuration(self) -> dict[str, bytes]:
        """Return the settings, rules and certificates, which the WAL does not carry."""
        found, total = {}, 0
        for name in self._configuration_names():
            if (data := self.read(name)) is not None:
                found[name], total = data, total + len(name) + len(data)
            if total > MAX_BYTES:
                raise OSError(f"its configuration files have more than {MAX_BYTES >> 10} KiB")
        return found

    def configure(self, files: Mapping[str, bytes]) -> None:
        """Make `configuration` return these files."""
        for name in self.configuration().keys() - files.keys():
            self.remove(name)
        for name in filter(_CONFIGURATION.fullmatch, files):
            if (top := name.rpartition("/")[0]) and top not in self.names():
                with self.opened() as folder:
                    os.mkdir(top, 0o700, dir_fd=folder)
                    os.chown(top, *self.owner(), dir_fd=folder, follow_symlinks=False)
            self.write(name, files[name])

    def prepare_recovery(self, signal_file: str) -> None:
        """Let the next server replay WAL, without the user's settings and replication slots."""
        self.write(signal_file, b"")
        self.write(AUTO_FILE, b"")
        for name in ("postmaster.pid", *(f"pg_replslot/{x}" for x in self.names("pg_replslot"))):
            self.remove(name)

    def stranger(self) -> str:
        """Return a file of the volume that lies outside `PGDATA` and is not hidden; else ""."""
        own = Path(self.folder)
        for top, folders, files in os.walk(self.volume) if own.parts else ():
            inner = Path(top).relative_to(self.volume)
            folders[:] = (
                folder for folder in folders if folder[0] != "." and inner / folder != own
            )
            for name in files:
                if name[0] != "." and not Path(top, name).is_symlink():
                    return str(inner / name)
        return ""
