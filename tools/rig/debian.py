"""The files of Debian, built once into the user's cache folder; by default its newest suite.

    own_mounts()                     # nothing that this process mounts outlives it
    with mounted(layer("vm", ("openssh-server",))) as root:
        inside(root, "dockerd", "--version")

A base has what the manual asks of a host. A layer adds packages to it, as an overlay. Both come
from the mirror of this machine's apt, with that apt's settings for downloads. Takes root.
"""

import fcntl
import hashlib
import io
import os
import platform
import resource
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from meshswarm.actions.hosts import bundles
from meshswarm.actions.hosts.build import PYTHON

SUITE = "sid"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "meshswarm-rig" / SUITE
PINS = Path(__file__).parents[1] / "requirements.txt"
PATH = "/usr/local/bin:/usr/sbin:/usr/bin"

ENGINE = ("docker.io", "docker-cli", "docker-buildx", "ca-certificates")
MANUAL = (
    "python3-venv",
    "nftables",
    "iproute2",
    "conntrack",
    "wireguard-tools",
    "xfsprogs",
    "e2fsprogs",
    "keepalived",
    "git",
    "openssh-client",
    "ufw",
)
BASE = (*ENGINE, *MANUAL, "btrfs-progs", "busybox-static", "procps")

APT_SETTINGS = Path("/etc/apt/apt.conf.d")
BORROWED = ("/etc/resolv.conf", "/etc/hosts")
"""With these files of the machine, apt in the tree finds the mirror."""


class CannotRun(Exception):
    """The machine lacks something, or a program failed. The text is for the user."""


class ProgramFailed(CannotRun):
    """A program ended with an exit code other than 0."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code


def require(programs: Mapping[str, str]) -> None:
    """Install the Debian package of each program that this machine lacks."""
    if os.geteuid() != 0:
        raise CannotRun("this takes root: run it with sudo")
    missing = sorted({package for name, package in programs.items() if not shutil.which(name)})
    if not missing:
        return
    if not shutil.which("apt-get"):
        raise CannotRun(f"this takes a machine with Debian, and its {', '.join(missing)}")
    with timed(f"install {' '.join(missing)} on this machine"):
        for command in _apt(missing):
            call(*command)


def own_mounts() -> None:
    """Give this process a mount namespace of its own. Call it before any thread starts."""
    unshare(os.CLONE_NEWNS)
    call("mount", "--make-rprivate", "/")


def unshare(namespaces: int) -> None:
    """Move this process into new namespaces, given as flags of unshare(2)."""
    try:
        os.unshare(namespaces)
    except OSError as error:
        raise CannotRun(f"cannot make a namespace: {error.strerror}") from error


# --- building -------------------------------------------------------------------------------------


def bootstrap(root: Path, suite: str) -> None:
    """Fill the folder with the smallest system of this suite, whose apt reaches the mirror."""
    require({"debootstrap": "debootstrap"})
    (root / "etc/dpkg/dpkg.cfg.d").mkdir(parents=True)
    (root / "etc/dpkg/dpkg.cfg.d/no-sync").write_text("force-unsafe-io\n")
    call("debootstrap", "--variant=minbase", suite, root, _mirror())
    use_mirror(root, suite)


def use_mirror(root: Path, suite: str) -> None:
    """Let the apt of this tree install from the mirror, with this machine's download settings."""
    (root / "etc/apt/sources.list").write_text(f"deb {_mirror()} {suite} main\n")
    for file in APT_SETTINGS.iterdir():
        if file.is_file() and b"Acquire" in file.read_bytes():
            shutil.copy(file, root / file.relative_to("/"))


def base() -> Path:
    """Return the folder with a whole system that has the packages of `BASE`."""

    def build(root: Path) -> None:
        bootstrap(root, SUITE)
        install(root, BASE)

    return cached("base", BASE, build)


def layer(name: str, packages: Sequence[str]) -> Path:
    """Return the folder with the files that these packages add to the base."""

    def build(folder: Path) -> None:
        with mounted(changes=folder) as root:
            install(root, packages)

    return cached(name, (stamp_of(base()), *packages), build)


def python_layer(name: str, venv: str, *requirements: str | Path) -> Path:
    """Return a layer with the Python that hosts get, and a virtual environment at the path `venv`.

    The requirements are arguments for pip.
    """
    bundle = bundles.pinned()["python", platform.machine()]

    def build(folder: Path) -> None:
        with mounted(changes=folder) as root:
            with tarfile.open(fileobj=io.BytesIO(bundles.archive_of(bundle, None))) as archive:
                archive.extractall(f"{root}{bundle.folder}")
            inside(root, f"{bundle.folder}/bin/python3", "-m", "venv", "--without-pip", venv)
            wheels = root / "wheels"
            call(sys.executable, "-m", "pip", "download", "--dest", wheels, *requirements)
            files = [f"/wheels/{wheel.name}" for wheel in wheels.iterdir()]
            pip = next(file for file in files if file.startswith("/wheels/pip-")) + "/pip"
            inside(root, f"{venv}/bin/python", pip, "install", "--no-index", "--no-deps", *files)
            shutil.rmtree(wheels)

    texts = (item.read_text() if isinstance(item, Path) else item for item in requirements)
    return cached(name, (stamp_of(base()), bundle.folder, venv, *texts), build)


def site_packages(venv: str) -> str:
    """Return the folder with the packages of a virtual environment of `python_layer`."""
    return f"{venv}/lib/python{PYTHON}/site-packages"


def cached(
    name: str, inputs: Sequence[str], build: Callable[[Path], None], cache: Path = CACHE
) -> Path:
    """Return the cache's folder for these inputs. `build` fills it the first time.

    Other inputs get another folder, because a run of another source tree may be using this one.
    """
    digest = hashlib.sha256("\n".join(inputs).encode()).hexdigest()
    folder = cache / f"{name}-{digest[:12]}"
    stamp = folder.with_suffix(".stamp")
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder.exists() and stamp.exists()):
            stamp.unlink(missing_ok=True)
            call("rm", "-rf", "--one-file-system", folder)
            folder.mkdir()
            with timed(f"build {folder}"):
                build(folder)
            stamp.write_text(f"{digest} {time.time_ns()}")
    return folder


def stamp_of(folder: Path) -> str:
    """Return a text that changes whenever this folder of the cache is built."""
    return folder.with_suffix(".stamp").read_text()


def _mirror() -> str:
    asking = ("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian")
    if not call(*asking):
        call("apt-get", "update")
    if not (mirrors := call(*asking).split()):
        raise CannotRun("this machine's apt names no mirror of Debian")
    return mirrors[0]


def install(root: Path, packages: Sequence[str], *options: str) -> None:
    """Install packages in a tree, with further options for apt, and start none of their daemons."""
    no_daemons = root / "usr/sbin/policy-rc.d"
    no_daemons.write_text("#!/bin/sh\nexit 101\n")
    no_daemons.chmod(0o755)
    for file in BORROWED:
        (root / file.lstrip("/")).unlink(missing_ok=True)
        shutil.copy(file, root / file.lstrip("/"))
    mounting = 'mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"; exec "$@"'
    for command in (*_apt([*options, *packages]), ("apt-get", "clean")):
        call("unshare", "--mount", "sh", "-ec", mounting, root, *_entering(root), *command)
    no_daemons.unlink()


def _apt(packages: Sequence[str]) -> list[tuple[str, ...]]:
    waiting = "--option=DPkg::Lock::Timeout=600"
    quiet = ("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", waiting)
    return [(*quiet, "update"), (*quiet, "install", "--yes", "--no-install-recommends", *packages)]


# --- using ----------------------------------------------------------------------------------------


@contextmanager
def mounted(*layers: Path, changes: Path | None = None) -> Iterator[Path]:
    """Mount the base with these layers on it, the last on top, and yield the root.

    Changes go into the folder `changes`. Without one, they are dropped at the end.
    """
    lower = ":".join(str(folder) for folder in (*reversed(layers), base()))
    with tempfile.TemporaryDirectory(dir=CACHE, prefix="mounted-") as name:
        root, work, dropped = (Path(name, part) for part in ("root", "work", "changes"))
        for folder in (root, work, dropped):
            folder.mkdir()
        options = f"lowerdir={lower},upperdir={changes or dropped},workdir={work}"
        call("mount", "-t", "overlay", "-o", options, "overlay", root)
        try:
            yield root
        finally:
            call("umount", "--lazy", root)


def inside(root: Path, *command: str | Path) -> str:
    """Run a program of the tree, without this machine's variables, and return its output."""
    return call(*_entering(root), *command)


def _entering(root: Path) -> tuple[str | Path, ...]:
    return ("chroot", root, "env", "-i", f"PATH={PATH}", "HOME=/root")


def call(*command: str | Path) -> str:
    """Run a program and return its output. Raises `CannotRun` with its last lines if it fails."""
    done = subprocess.run(
        command, check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    if done.returncode != 0:
        last = "\n".join([*done.stdout.splitlines()[-10:], *done.stderr.splitlines()[-10:]])
        raise ProgramFailed(f"`{' '.join(map(str, command))}` failed:\n{last}", done.returncode)
    return done.stdout


@contextmanager
def timed(step: str) -> Iterator[None]:
    """Print the step, and afterwards its time and the processor time of its programs."""
    print(f"rig: {step} ...", file=sys.stderr, flush=True)
    began, used = time.perf_counter(), _processor_s()
    yield
    took = f"{time.perf_counter() - began:.0f} s, {_processor_s() - used:.0f} s of processor time"
    print(f"rig: {step}: {took}", file=sys.stderr, flush=True)


def _processor_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
