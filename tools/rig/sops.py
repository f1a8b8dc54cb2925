"""The real program `sops` for tests. It is conda-forge's, since Debian 12 has no package."""

import fcntl
import shutil
import subprocess
from pathlib import Path

PACKAGE = "go-sops=3.13.1"
HOME = Path(__file__).resolve().parents[2] / ".venv" / "sops"
PROGRAM = HOME / "bin/sops"


def install() -> str | None:
    """Install sops unless it is there. Return what prevents that, or None."""
    with Path(__file__).open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run in several processes
        if not PROGRAM.exists() and shutil.which("micromamba"):
            create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge"]
            subprocess.run([*create, "--prefix", HOME, PACKAGE], check=False)
    return None if PROGRAM.exists() else f"micromamba has not installed {PACKAGE}"
