"""The disks of servers, built once into the user's cache folder.

A fresh disk has Debian with systemd, sshd and sudo, and no Python. Its
apt installs from a folder of downloaded packages, so the server needs no way out.
"""

import os
import platform
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from attrs import frozen

from meshswarm.actions.hosts.bundles import pinned
from meshswarm.actions.hosts.facts import OF_CONVERSION, PROGRAMS
from tools import bundles
from tools.rig import debian
from tools.rig.debian import PINS, call

CACHE = debian.CACHE.with_name("servers")
SUITES = {12: "bookworm", 13: "trixie"}
PYTHONS = ("3.11", "3.13")
"""The versions of Python in these suites, on which release 0.6 runs."""

EARLIER = ("ruamel.yaml==0.19.1",)
"""The libraries that release 0.6 needs, and this tree does not."""

TOOLS = {
    "debootstrap": "debootstrap",
    "nft": "nftables",
    "iptables": "iptables",
    "systemd-nspawn": "systemd-container",
    "apt-ftparchive": "apt-utils",
    "mkfs.ext4": "e2fsprogs",
    "ssh": "openssh-client",
    "curl": "curl",
    "docker-registry": "docker-registry",
    "busybox": "busybox-static",
}
"""The programs that this machine needs for servers, each with its Debian package."""

DELIVERED = (
    *("systemd", "systemd-sysv", "dbus", "openssh-server", "sudo", "iproute2"),
    *("ca-certificates", "procps", "curl", "kmod"),
)
NEEDED = (*(x.apt for x in PROGRAMS if x.name not in OF_CONVERSION), "btrfs-progs", "python3")
"""The packages that meshswarm, its last release and the tests' own scripts need."""
OFFERED = ("docker.io", "wireguard-go", "ufw", *OF_CONVERSION)
"""Packages that apt offers with their recommendations, in addition to `NEEDED`."""

AS_ON_UBUNTU = ("netplan.io", "udev", "systemd-resolved", "ufw", "needrestart")
"""The packages of Debian that make a server behave like Ubuntu's. netplan drives networkd."""

UBUNTU_FILES = {"etc/needrestart/conf.d/automatic.conf": "$nrconf{restart} = 'a';\n"}
"""Since 24.04, Ubuntu restarts the services that use a replaced library, and does not ask."""

UPDATED = ("libc6", "libstdc++6", "libnftables1", "systemd")
UPDATES_INSIDE = "/srv/updates"
"""Has the packages of `UPDATED`. Installing them again replaces their files, as an update does."""

PACKAGES_INSIDE = "/srv/packages"
DISK_SIZE = "40G"
"""Only the used blocks take space on this machine."""

USER, PASSWORD = "anna", "it's $a secret"
"""A user who logs in with root's key, and whose sudo asks for this password."""

FILES = {
    "etc/apt/sources.list": f"deb [trusted=yes] file:{PACKAGES_INSIDE} ./\n",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/machine-id": "",
    "etc/sudoers.d/user": f"Defaults !fqdn\n{USER} ALL=(ALL) ALL\n",
}

MASKED = ("apt-daily.timer", "apt-daily-upgrade.timer", "fstrim.timer", "console-getty.service")
"""These would work at a time of their own, or wait for a terminal."""


@frozen(kw_only=True)
class Disk:
    """The file with a server's root file system, and the folder from which its apt installs."""

    file: Path
    packages: Path
    fits_in_memory: bool = True
    """Whether the server will write little enough for its disk to be kept in memory."""


def cached(name: str, inputs: Sequence[str], build: Callable[[Path], None]) -> Path:
    """Return the folder for these inputs in the servers' cache. `build` fills it the first time."""
    return debian.cached(name, inputs, build, CACHE)


def key() -> Path:
    """Return the private key with which root and `USER` log in to all servers."""

    def build(folder: Path) -> None:
        call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "rig", "-f", folder / "key")

    return cached("key", (), build) / "key"


def wheels() -> Path:
    """Return a folder with the wheels and bundles that this release and the last one need."""

    def build(folder: Path) -> None:
        bundles.download(folder, [platform.machine()])
        for version in PYTHONS:
            fitting = ("--python-version", version, "--only-binary", ":all:", "--dest", folder)
            call(sys.executable, "-m", "pip", "download", *fitting, "--requirement", PINS, *EARLIER)

    return cached("wheels", (*PYTHONS, *EARLIER, PINS.read_text(), repr(pinned())), build)


def fresh(release: int) -> Disk:
    """Return the disk of a new server with Debian 12 or 13."""
    system = _system(release)
    return Disk(file=system / "fresh.disk", packages=system / "packages")


def with_docker(release: int) -> Disk:
    """Return that disk with Docker and the packages that meshswarm needs, which saves a minute."""
    plain = fresh(release)

    def build(folder: Path) -> None:
        root = folder / "root"
        _unpack(plain.file, root)
        call("cp", "--archive", "--link", plain.packages, root / PACKAGES_INSIDE.lstrip("/"))
        debian.install(root, NEEDED)
        debian.install(root, ["docker.io"], "--install-recommends")
        shutil.rmtree(root / PACKAGES_INSIDE.lstrip("/"))
        _pack(root, folder / "docker.disk")
        call("rm", "-rf", "--one-file-system", root)

    folder = cached(f"docker{release}", [debian.stamp_of(plain.file.parent)], build)
    return Disk(file=folder / "docker.disk", packages=plain.packages)


def like_ubuntu(release: int) -> Disk:
    """Return the disk with Docker, made to imitate Ubuntu. Its ufw is not enabled, as there."""
    below = with_docker(release)

    def build(folder: Path) -> None:
        root = folder / "root"
        _unpack(below.file, root)
        debian.use_mirror(root, SUITES[release])
        debian.install(root, UPDATED)
        (root / UPDATES_INSIDE.lstrip("/")).mkdir()
        debian.inside(root, "env", "--chdir", UPDATES_INSIDE, "apt-get", "download", *UPDATED)
        debian.install(root, AS_ON_UBUNTU)  # last, since resolved takes the tree's DNS away
        debian.inside(root, "systemctl", "enable", "systemd-networkd", "systemd-resolved")
        for name, text in UBUNTU_FILES.items():
            (root / name).write_text(text)
        _forget_mirror(root)
        _pack(root, folder / "ubuntu.disk")
        call("rm", "-rf", "--one-file-system", root)

    inputs = (debian.stamp_of(below.file.parent), *AS_ON_UBUNTU, *UPDATED, *UBUNTU_FILES.values())
    folder = cached(f"ubuntu{release}", inputs, build)
    return Disk(file=folder / "ubuntu.disk", packages=below.packages)


def copy(source: Path, target: Path) -> None:
    """Copy a disk without its unused blocks."""
    call("cp", "--sparse=always", source, target)


def _system(release: int) -> Path:
    debian.require(TOOLS)
    public_key = key().with_suffix(".pub").read_text()

    def build(folder: Path) -> None:
        root, packages = folder / "root", folder / "packages"
        debian.bootstrap(root, SUITES[release])
        debian.install(root, DELIVERED)
        _download(root, packages)
        _configure(root, public_key)
        _pack(root, folder / "fresh.disk")
        call("rm", "-rf", "--one-file-system", root)

    inputs = (*DELIVERED, *NEEDED, *OFFERED, *FILES.values(), *MASKED, DISK_SIZE, public_key)
    return cached(f"debian{release}", inputs, build)


def _download(root: Path, packages: Path) -> None:
    """Fill the folder with a repository of all packages that a server may want."""
    packages.mkdir()
    archives = root / "tmp/archives"
    (archives / "partial").mkdir(parents=True)
    apt = ("apt-get", "install", "-qq", "--download-only", "-oDir::Cache::archives=/tmp/archives")
    debian.inside(root, *apt, "--no-install-recommends", *NEEDED)
    debian.inside(root, *apt, *OFFERED)
    for file in archives.glob("*.deb"):
        file.rename(packages / file.name)
    shutil.rmtree(archives)
    listing = call("env", "--chdir", packages, "apt-ftparchive", "packages", ".")
    (packages / "Packages").write_text(listing)


def _configure(root: Path, public_key: str) -> None:
    debian.inside(root, "useradd", "--create-home", "--shell", "/bin/bash", USER)
    debian.inside(root, "sh", "-c", 'echo "$0" | chpasswd', f"{USER}:{PASSWORD}")
    for home in (root / "root", root / "home" / USER):
        (home / ".ssh").mkdir(exist_ok=True)
        (home / ".ssh/authorized_keys").write_text(public_key)
    debian.inside(root, "systemctl", "mask", *MASKED)
    _forget_mirror(root)


def _forget_mirror(root: Path) -> None:
    """Remove the settings of apt that lead to this machine's mirror."""
    for name in os.listdir(debian.APT_SETTINGS):
        borrowed = root / debian.APT_SETTINGS.relative_to("/") / name
        if borrowed.is_file() and b"Acquire" in borrowed.read_bytes():
            borrowed.unlink()


def _unpack(disk: Path, root: Path) -> None:
    """Make a tree of the disk's files, and leave the disk as it is."""
    with tempfile.TemporaryDirectory() as place:
        copying = 'mount -o loop,ro,noload "$0" "$1"; cp --archive "$1" "$2"'
        call("unshare", "--mount", "sh", "-ec", copying, disk, place, root)
    (root / "lost+found").rmdir()


def _pack(root: Path, disk: Path) -> None:
    """Make a disk of the tree. As on a provider's image, apt has no lists yet."""
    for name, text in FILES.items():
        (root / name).write_text(text)
    (root / "var/lib/dbus/machine-id").unlink(missing_ok=True)
    shutil.rmtree(root / "var/lib/apt/lists")
    (root / "var/lib/apt/lists").mkdir()
    # The file begins as zeros, so the journal and the inodes need not be written.
    options = "assume_storage_prezeroed=1,nodiscard"
    call("mkfs.ext4", "-q", "-m", "0", "-E", options, "-J", "size=64", "-d", root, disk, DISK_SIZE)
