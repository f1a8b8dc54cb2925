"""An image with the system's Python and pip, in place of `python:slim`, which cannot be pulled."""

import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

from tools.rig.engine import Engine

IMAGE = "meshswarm-test/python:1"
PROGRAM = Path("/usr/bin/python3").resolve()
LIBRARY = Path("/usr/lib", PROGRAM.name)


def pack(folder: Path, *packages: str) -> Path:
    """Return an archive of the image's files. Its pip installs these packages without an index."""
    download = [sys.executable, "-m", "pip", "download", "--quiet", f"--dest={folder}/wheels"]
    subprocess.run([*download, "pip", *packages], check=True)
    (wheel,) = folder.glob("wheels/pip-*.whl")
    (folder / "pip").write_text(f'#!/bin/sh\nexec python /wheels/{wheel.name}/pip "$@"\n')
    (folder / "pip").chmod(0o755)
    linked = subprocess.check_output(["ldd", PROGRAM, *LIBRARY.glob("lib-dynload/*.so")], text=True)
    modules = [one for one in LIBRARY.iterdir() if not one.name.startswith(("config-", "EXTERNAL"))]
    archive = folder / "python.tar"
    with tarfile.open(archive, "w", dereference=True) as packed:
        for path in (*modules, *set(re.findall(r"(/\S+) \(0x", linked))):
            packed.add(path)
        packed.add(PROGRAM, "usr/bin/python")
        packed.add(str(shutil.which("busybox")), "bin/sh")
        packed.add(folder / "pip", "bin/pip")
        packed.add(folder / "wheels", "wheels")
        packed.add("/tmp", recursive=False)
    return archive


def put_image(engine: Engine, archive: Path) -> None:
    """Create `IMAGE` in the engine, from an archive that `pack` has returned."""
    variables = "--change=ENV PATH=/usr/bin:/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels"
    engine.docker("import", variables, str(archive), IMAGE)
