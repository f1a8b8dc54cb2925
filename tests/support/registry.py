"""A real registry with a password, on the loopback of hosts of the rig.

Engines speak plain HTTP only to loopback. So each host has a process, and all share one folder.
"""

import gzip
import hashlib
import io
import json
import platform
import shutil
import subprocess
import tarfile
from typing import Any

import requests

from tests.support.dev import eventually
from tools.rig.rig import Rig

HOST, USER = "127.0.0.1:5000", "ada"
BCRYPT = {
    "first-9f3Kq": "$2b$04$gggMCGbKxb2LSOpRPliWo.4FKNdBNpJhhxwZoPErsGTDMpI2C/eCu",
    "second-7hW2x": "$2b$04$z57jVZNb/SvloAEjaYoC7.DVW2B8poCevKf7Z.GjecTNHsFJRfGnC",
}
PASSWORDS = tuple(BCRYPT)

_TYPE = "application/vnd.docker."


class Registry:
    def __init__(self, rig: Rig, *, is_public: bool = False) -> None:
        self._rig = rig
        self._folder = rig.scratch / ("public-registry" if is_public else "registry")
        self._folder.mkdir()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.set_password(PASSWORDS[0])
        settings = {
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": str(self._folder / "data")}},
            "http": {"addr": HOST},
            "auth": {"htpasswd": {"realm": "tests", "path": str(self._folder / "users")}},
        }
        if is_public:
            del settings["auth"]
        (self._folder / "config.yml").write_text(json.dumps(settings))

    def set_password(self, password: str) -> None:
        self._password = password
        (self._folder / "users").write_text(f"{USER}:{BCRYPT[password]}\n")

    def start(self, host: str) -> None:
        command = ["docker-registry", "serve", str(self._folder / "config.yml")]
        with (self._folder / "log").open("ab") as log:
            self.processes[host] = self._rig.spawn(host, command, log)
        eventually(lambda: HOST in self._rig.run(host, "ss", "-ltn"))

    def stop(self) -> None:
        while self.processes:
            _, process = self.processes.popitem()
            process.kill()
            process.wait()

    def publish(self, text: str, other: str = "s390x") -> str:
        """Let `app:1` be an index whose image has this text in /version; return its digest.

        The index also lists the architecture `other`.
        """
        packed, member = io.BytesIO(), tarfile.TarInfo("version")
        member.size = len(text)
        with tarfile.open(fileobj=packed, mode="w", dereference=True) as archive:
            archive.add(str(shutil.which("busybox")), "busybox")
            archive.addfile(member, io.BytesIO(text.encode()))
        layer = packed.getvalue()
        arch = "arm64" if platform.machine() == "aarch64" else "amd64"
        ours = {"os": "linux", "architecture": arch}
        config = {**ours, "config": {}, "rootfs": {"type": "layers", "diff_ids": [_digest(layer)]}}
        image = self._manifest(
            "manifest",
            "single",
            config=self._blob("container.image.v1+json", json.dumps(config).encode()),
            layers=[self._blob("image.rootfs.diff.tar.gzip", gzip.compress(layer, 1))],
        )
        both = [
            {**image, "platform": platform} for platform in (ours, {**ours, "architecture": other})
        ]
        return str(self._manifest("manifest.list", "1", manifests=both)["digest"])

    def _blob(self, kind: str, data: bytes) -> dict[str, object]:
        place = self._send("POST", f"http://{HOST}/v2/app/blobs/uploads/").headers["Location"]
        self._send("PUT", place, params={"digest": _digest(data)}, data=data)
        return {"mediaType": _TYPE + kind, "digest": _digest(data), "size": len(data)}

    def _manifest(self, kind: str, tag: str, **fields: object) -> dict[str, object]:
        kind = f"{_TYPE}distribution.{kind}.v2+json"
        data = json.dumps({"schemaVersion": 2, "mediaType": kind, **fields}).encode()
        url = f"http://{HOST}/v2/app/manifests/{tag}"
        self._send("PUT", url, data=data, headers={"Content-Type": kind})
        return {"mediaType": kind, "digest": _digest(data), "size": len(data)}

    def _send(self, method: str, url: str, **more: Any) -> requests.Response:
        with self._rig.entered(next(iter(self.processes))), requests.Session() as session:
            session.trust_env = False
            response = session.request(method, url, auth=(USER, self._password), **more)
        response.raise_for_status()
        return response


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
