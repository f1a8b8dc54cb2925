"""Images made of given layers, as the archives that different engines save."""

import gzip
import hashlib
import io
import json
import platform
import subprocess
import tarfile
from collections.abc import Mapping, Sequence

from meshswarm.model.image import Blob, Manifest, platform_of

PLATFORM = platform_of(f"linux/{platform.machine()}")


def blob_of(data: bytes) -> Blob:
    return Blob(f"sha256:{hashlib.sha256(data).hexdigest()}", len(data))


def tar_of(files: Mapping[str, bytes | str]) -> bytes:
    """Return an archive of executable files. A text is the target of a symbolic link."""
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w") as archive:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.mode = 0o755
            if isinstance(content, str):
                entry.type, entry.linkname = tarfile.SYMTYPE, content
                archive.addfile(entry)
            else:
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
    return written.getvalue()


def config_of(layers: Sequence[bytes], built_for: str = PLATFORM, author: str = "") -> bytes:
    system, architecture = built_for.split("/")
    rootfs = {"type": "layers", "diff_ids": [blob_of(layer).digest for layer in layers]}
    config = {"os": system, "architecture": architecture, "rootfs": rootfs, "config": {}}
    config |= {"author": author} if author else {}
    return json.dumps(config | {"created": "2026-01-01T00:00:00Z"}).encode()


def manifest_of(*layers: bytes, built_for: str = PLATFORM) -> Manifest:
    config = blob_of(config_of(layers, built_for))
    return Manifest(config=config, layers=tuple(map(blob_of, layers)), platform=built_for)


def saved(
    name: str, layers: Sequence[bytes], style: str = "oci", *, dropped: int = 0, author: str = ""
) -> bytes:
    """Return what `docker save` writes: `legacy` before engine 25, `oci`, or `gzip` layers."""
    files: dict[str, bytes | str] = {"config.json": config_of(layers, author=author)}
    paths = []
    for at, layer in enumerate(layers):
        data = gzip.compress(layer) if style == "gzip" else layer
        is_legacy, first = style == "legacy", layers.index(layer)
        paths.append(f"{at}/layer.tar" if is_legacy else f"blobs/sha256/{blob_of(data).digest[7:]}")
        if at >= dropped:
            files[paths[-1]] = f"../{paths[first]}" if is_legacy and first < at else data
    entry = {"Config": "config.json", "RepoTags": [name], "Layers": paths}
    return tar_of(files | {"manifest.json": json.dumps([entry]).encode()})


def put(engine_url: str, name: str, layers: Sequence[bytes], author: str = "") -> None:
    """Give an engine an image of these layers."""
    command = ["docker", "-H", engine_url, "load"]
    subprocess.run(
        command, input=saved(name, layers, author=author), check=True, stdout=subprocess.DEVNULL
    )
