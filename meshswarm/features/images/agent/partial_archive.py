"""Write the archive for `docker load` that leaves out the layers that the engine has.

Classic image stores read `manifest.json`; the containerd store needs `index.json` for such gaps.
"""

import json
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

from meshswarm.model.image import MANIFEST_TYPE, Manifest
from meshswarm.model.image_messages import PIECE_BYTES


def partial_archive(
    manifest: Manifest, name: str, present: int, path_of: Callable[[str], Path]
) -> Iterator[bytes]:
    """Yield the archive without the lowest `present` layers. `name` has a registry and a tag."""
    for path, text in _documents(manifest, name).items():
        yield _header(path, len(text)) + text + _padding(len(text))
    for blob in manifest.blobs(above=present):
        yield _header(_path(blob.digest), blob.size)
        with path_of(blob.digest).open("rb", buffering=0) as file:
            while piece := file.read(PIECE_BYTES):
                yield piece
        if padding := _padding(blob.size):
            yield padding
    yield bytes(2 * tarfile.BLOCKSIZE)


def _documents(manifest: Manifest, name: str) -> dict[str, bytes]:
    classic = {
        "Config": _path(manifest.config.digest),
        "RepoTags": [name],
        "Layers": [_path(layer.digest) for layer in manifest.layers],
    }
    descriptor = {
        "mediaType": MANIFEST_TYPE,
        "digest": manifest.digest,
        "size": len(manifest.text),
        "annotations": {
            "io.containerd.image.name": name,
            "org.opencontainers.image.ref.name": name.rpartition(":")[2],
        },
    }
    return {
        "manifest.json": json.dumps([classic]).encode(),
        "oci-layout": b'{"imageLayoutVersion":"1.0.0"}',
        "index.json": json.dumps({"schemaVersion": 2, "manifests": [descriptor]}).encode(),
        _path(manifest.digest): manifest.text,
    }


def _path(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


def _header(path: str, size: int) -> bytes:
    entry = tarfile.TarInfo(path)
    entry.size = size
    return entry.tobuf(tarfile.GNU_FORMAT)


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
