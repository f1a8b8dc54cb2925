"""A registry from which the servers' engines pull public images, as from a provider's mirror.

Its images have the public names, but are made from this machine's programs.
"""

import gzip
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

import requests
from attrs import evolve

from meshswarm.model.entry import EntrySettings
from tools import with_engine
from tools.rig import image, postgres
from tools.rig.debian import CannotRun, call
from tools.rig.image import Image, Layer, digest
from tools.rig.servers import disks

BUSYBOX = "busybox:1"
POSTGRES = "postgres:17"
PYTHON = "python:3.13-slim"
TRAEFIK = EntrySettings().image

PIP_OFFERS = ("pg8000==1.31.8",)
"""The packages that `pip install` finds in the image of Python."""

START_S = 60.0
_TYPE = "application/vnd.docker."


def stock() -> Path:
    """Return the registry's folder, which has all images."""

    def build(folder: Path) -> None:
        makers = {BUSYBOX: _busybox, PYTHON: _python, TRAEFIK: _traefik}
        makers |= {
            f"postgres:{release}": partial(_postgres, release) for release in postgres.RELEASES
        }
        with filling(folder) as url:
            for name, make in makers.items():
                _push_image(url, name, make())

    sources = (__file__, image.__file__, postgres.__file__, postgres.ENTRYPOINT)
    texts = [Path(source).read_text() for source in sources]
    return disks.cached("mirror", (TRAEFIK, with_engine.TRAEFIK, *texts), build)


def filling(folder: Path) -> AbstractContextManager[str]:
    """Serve the folder on a free port of loopback, so that images can be pushed into it."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = free.getsockname()
    return serving(folder, *address)


@contextmanager
def serving(folder: Path, host: str, port: int) -> Iterator[str]:
    """Run a registry with the images of this folder during the block, and yield its URL."""
    settings = {
        "version": "0.1",
        "log": {"level": "error", "accesslog": {"disabled": True}},
        "storage": {"filesystem": {"rootdirectory": str(folder)}},
        "http": {"addr": f"{host}:{port}", "secret": "rig"},
    }
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump(settings, file)
        file.flush()
        command = ["setpriv", "--pdeathsig", "KILL", "docker-registry", "serve", file.name]
        with subprocess.Popen(command) as process:
            try:
                _await_listener(host, port)
                yield f"http://{host}:{port}"
            finally:
                process.kill()


def _await_listener(host: str, port: int) -> None:
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex((host, port)) == 0:
                return
        time.sleep(0.05)
    raise CannotRun(f"docker-registry does not listen on {host}:{port}")


def push_busybox(url: str, name: str, **variables: str) -> None:
    """Let the name mean a new image of busybox with these variables."""
    plain = _busybox()
    _push_image(url, name, evolve(plain, variables={**plain.variables, **variables}))


def _push_image(url: str, name: str, pushed: Image) -> None:
    # Without compression, a pull costs the least processor time.
    push(url, name, pushed.configuration(), [gzip.compress(pushed.layer, 0)])


def push(url: str, name: str, configuration: bytes, layers: Sequence[bytes]) -> None:
    """Store an image under its name on Docker Hub. The layers are tar archives in gzip's format."""
    repository, _, tag = name.partition(":")
    base = f"{url}/v2/{repository if '/' in repository else f'library/{repository}'}"

    def upload(kind: str, data: bytes) -> dict[str, object]:
        address = digest(data)
        place = session.post(f"{base}/blobs/uploads/").headers["Location"]
        session.put(place, params={"digest": address}, data=data).raise_for_status()
        return {"mediaType": _TYPE + kind, "digest": address, "size": len(data)}

    manifest_type = f"{_TYPE}distribution.manifest.v2+json"
    with requests.Session() as session:
        session.trust_env = False
        manifest = {
            "schemaVersion": 2,
            "mediaType": manifest_type,
            "config": upload("container.image.v1+json", configuration),
            "layers": [upload("image.rootfs.diff.tar.gzip", layer) for layer in layers],
        }
        headers = {"Content-Type": manifest_type}
        stored = session.put(f"{base}/manifests/{tag}", json.dumps(manifest), headers=headers)
        stored.raise_for_status()


# --- the images -----------------------------------------------------------------------------------


def _busybox() -> Image:
    layer = Layer()
    layer.copy_busybox()
    return Image(layer=layer.close(), variables={"PATH": "/bin"}, command=("sh",))


def _postgres(major: int) -> Image:
    if obstacle := postgres.install(major):
        raise CannotRun(obstacle)
    return postgres.official_image(major=major)


def _traefik() -> Image:
    with_engine.install_traefik()
    if (program := with_engine.traefik()) is None:
        raise CannotRun(f"micromamba has not installed {with_engine.TRAEFIK}")
    layer = Layer()
    layer.copy(Path(program), "/bin/traefik")
    for loader in Path("/").glob("lib*/ld-linux*"):  # conda-forge's build starts with it
        layer.copy(loader)
    return Image(layer=layer.close(), variables={"PATH": "/bin"}, entrypoint=("traefik",))


def _python() -> Image:
    """Return an image with this machine's Python, and a pip that needs no package index."""
    program = Path(shutil.which("python3", path="/usr/bin") or "python3").resolve()
    library = Path("/usr/lib", program.name)
    layer = Layer()
    layer.copy_busybox()
    layer.copy(program, "/usr/bin/python")
    layer.copy_libraries([program, *library.glob("lib-dynload/*.so")])
    for unwinder in Path("/lib").glob("*/libgcc_s.so.1"):  # glibc loads it to end a thread
        layer.copy(unwinder)
    for module in library.iterdir():
        if not module.name.startswith(("config-", "EXTERNALLY-MANAGED")):
            layer.copy(module)
    with tempfile.TemporaryDirectory() as folder:
        call(sys.executable, "-m", "pip", "download", "--dest", folder, "pip", *PIP_OFFERS)
        (pip,) = Path(folder).glob("pip-*.whl")
        layer.copy(Path(folder), "/wheels")
    layer.file("/bin/pip", f'#!/bin/sh\nexec python /wheels/{pip.name}/pip "$@"\n', mode=0o755)
    variables = {"PATH": "/usr/bin:/bin", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/wheels"}
    return Image(layer=layer.close(), variables=variables, command=("python",))
