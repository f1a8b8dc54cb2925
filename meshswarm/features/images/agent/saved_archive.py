"""Read the output of `docker save` into blobs. Everything here blocks.

Engines differ in where they put layers, and in whether they compress them. So each file is unpacked
and hashed, and layers are then found by the digests in the image's configuration.
"""

import gzip
import hashlib
import io
import json
import os
import tarfile
import tempfile
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any, cast

from meshswarm.agent.disk_space import SCRATCH_HINT, scratch_folder
from meshswarm.errors import Conflict, Corrupt
from meshswarm.model.image import PIECE_BYTES, Blob, Manifest

MAX_JSON_BYTES = 16 << 20

_GZIP, _ZSTD = b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd"


class SavedImage:
    """The blobs of an archive, in a file without a name: a killed process leaves nothing behind."""

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder or scratch_folder()
        self._hint = "free disk space there" if folder else SCRATCH_HINT
        self._file = tempfile.TemporaryFile(dir=self._folder, buffering=0)  # noqa: SIM115 -- see `close`
        self._offsets: dict[str, int] = {}
        self._paths: dict[str, Blob] = {}
        self._has_zstd = False

    def close(self) -> None:
        """Free the disk space."""
        self._file.close()

    @property
    def blobs(self) -> dict[str, Blob]:
        """Return the unpacked files of the archive, by digest."""
        return {blob.digest: blob for blob in self._paths.values()}

    def take(self, stream: IO[bytes]) -> None:
        """Read an archive to its end. Raises `Corrupt`, or `Conflict` if the disk is full."""
        try:
            with tarfile.open(fileobj=stream, mode="r|", bufsize=PIECE_BYTES) as archive:
                for member in archive:
                    if member.isfile():
                        content = cast("io.BufferedReader", archive.extractfile(member))
                        self._paths[member.name] = self._add(content)
        except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise Corrupt(f"the engine sent a damaged archive of the image: {error}") from error

    def _add(self, content: io.BufferedReader) -> Blob:
        magic, start, digest = content.peek(4), self._file.tell(), hashlib.sha256()
        self._has_zstd |= magic.startswith(_ZSTD)
        plain = gzip.GzipFile(fileobj=content) if magic.startswith(_GZIP) else content
        while piece := plain.read(PIECE_BYTES):
            digest.update(piece)
            try:
                while piece:
                    piece = piece[self._file.write(piece) :]
            except OSError as error:
                message = f"cannot unpack the image in {self._folder}: {error.strerror}"
                raise Conflict(message, hint=self._hint) from error
        blob = Blob(f"sha256:{digest.hexdigest()}", self._file.tell() - start)
        self._offsets[blob.digest] = start
        return blob

    def read(self, blob: Blob, offset: int, most: int = PIECE_BYTES) -> bytes:
        """Return up to `most` bytes of a blob."""
        start = self._offsets[blob.digest] + offset
        return os.pread(self._file.fileno(), min(most, blob.size - offset), start)

    def manifest(self, name: str, layers: Sequence[str]) -> Manifest:
        """Return the manifest of the image with these layers. Raises `Conflict` if some lack."""
        config, platform = self._config(name, layers)
        blobs = self.blobs
        missing = sum(layer not in blobs for layer in layers)
        if missing and self._has_zstd:
            message = f"{name} has layers that are compressed with zstd, which cannot be read"
            raise Conflict(message, hint="build it with gzip layers, or use a registry")
        if missing:
            raise Conflict(
                f"the engine does not hold all of {name}: its containerd store dropped "
                f"{missing} of {len(layers)} layers",
                hint="docker pull its base image, then build it again",
            )
        found = tuple(blobs[layer] for layer in layers)
        return Manifest(config=config, layers=found, platform=platform)

    def _config(self, name: str, layers: Sequence[str]) -> tuple[Blob, str]:
        message = f"the engine's archive of {name} lacks the image's configuration"
        try:
            for entry in self._json("manifest.json"):
                config = self._json(entry["Config"])
                if list(layers) == (config["rootfs"].get("diff_ids") or []):
                    return self._paths[entry["Config"]], f"{config['os']}/{config['architecture']}"
        except (KeyError, TypeError, ValueError) as error:
            raise Conflict(message, hint="pull or build it again") from error
        raise Conflict(message, hint="pull or build it again")

    def _json(self, path: str) -> Any:
        return json.loads(self.read(self._paths[path], 0, MAX_JSON_BYTES))
