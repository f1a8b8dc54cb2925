"""Container images of one layer, made from this machine's programs, since none can be pulled."""

import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from attrs import field, frozen


@frozen(kw_only=True)
class Image:
    """An image. Its settings have the meaning that they have in a Dockerfile."""

    layer: bytes = field(repr=False)
    variables: Mapping[str, str]
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    stop_signal: str = ""
    working_dir: str = ""

    def configuration(self, layers: Sequence[str] = ()) -> bytes:
        """Return the document that the OCI image specification calls the configuration.

        `layers` are the digests of the layers that the image has in place of its own.
        """
        every = {
            "Env": [f"{name}={value}" for name, value in self.variables.items()],
            "Entrypoint": self.entrypoint,
            "Cmd": self.command,
            "Volumes": {path: {} for path in self.volumes},
            "ExposedPorts": {f"{port}/tcp": {} for port in self.ports},
            "StopSignal": self.stop_signal,
            "WorkingDir": self.working_dir,
        }
        document = {
            "os": "linux",
            "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
            "config": {name: value for name, value in every.items() if value},
            "rootfs": {"type": "layers", "diff_ids": layers or [digest(self.layer)]},
        }
        return json.dumps(document).encode()

    def saved(self, name: str) -> bytes:
        """Return an archive for `docker load`. Docker 20.10 imports no image with a stop signal."""
        manifest = [{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": [name]}]
        files = {"config.json": self.configuration(), "layer.tar": self.layer}
        files["manifest.json"] = json.dumps(manifest).encode()
        content = io.BytesIO()
        with tarfile.open(fileobj=content, mode="w") as archive:
            for file, data in files.items():
                member = tarfile.TarInfo(file)
                member.size = len(data)
                archive.addfile(member, io.BytesIO(data))
        return content.getvalue()


def digest(data: bytes) -> str:
    """Return the name that engines and registries give to this content."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Layer:
    """The files of an image. It begins with `/tmp`, and `close` returns it as a tar archive."""

    def __init__(self) -> None:
        self._content = io.BytesIO()
        self._tar = tarfile.open(fileobj=self._content, mode="w", dereference=True)  # noqa: SIM115
        self.folder("/tmp", mode=0o1777)

    def folder(self, name: str, *, mode: int = 0o755, owner: int = 0) -> None:
        """Add an empty folder."""
        member = tarfile.TarInfo(name.lstrip("/"))
        member.type, member.mode, member.uid, member.gid = tarfile.DIRTYPE, mode, owner, owner
        self._tar.addfile(member)

    def file(self, name: str, text: str, *, mode: int = 0o644) -> None:
        """Add a file with this text."""
        member = tarfile.TarInfo(name.lstrip("/"))
        member.size, member.mode = len(text.encode()), mode
        self._tar.addfile(member, io.BytesIO(text.encode()))

    def copy(self, path: Path, name: str = "") -> None:
        """Add a file or folder of this machine, by default under the path that it has here."""
        self._tar.add(path, name or str(path))

    def copy_libraries(self, programs: Iterable[Path], search_path: str = "") -> None:
        """Add the shared libraries that these programs load, with this `LD_LIBRARY_PATH`."""
        environment = {**os.environ, "LD_LIBRARY_PATH": search_path} if search_path else None
        linked = subprocess.check_output(["ldd", *programs], text=True, env=environment)
        for path in sorted(
            {os.path.normpath(library) for library in re.findall(r"(/\S+) \(0x", linked)}
        ):
            self.copy(Path(path))

    def copy_busybox(self) -> None:
        """Add a shell and the usual commands to `/bin`."""
        busybox = Path(shutil.which("busybox") or "busybox")
        self.copy(busybox, "/bin/busybox")
        for applet in subprocess.check_output([busybox, "--list"], text=True).split():
            if applet != "busybox":
                member = tarfile.TarInfo(f"bin/{applet}")
                member.type, member.linkname = tarfile.SYMTYPE, "busybox"
                self._tar.addfile(member)

    def close(self) -> bytes:
        """Return the archive."""
        self._tar.close()
        return self._content.getvalue()
