"""The disk of a virtual machine: the rig's files of Debian, with a kernel, systemd and sshd."""

import lzma
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path

import meshswarm
from tools.rig import debian
from tools.rig.debian import PINS, call

SYSTEM = ("systemd-sysv", "systemd-resolved", "udev", "dbus", "libpam-systemd", "kmod")
PACKAGES = ("linux-image-cloud-amd64", *SYSTEM, "apparmor", "openssh-server", "restic")
PROGRAMS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "mkfs.ext4": "e2fsprogs",
    "ssh": "openssh-client",
    "ip": "iproute2",
}

DISK, KERNEL, INITRD, KEY = "disk.raw", "vmlinuz", "initrd", "key"
DISK_SIZE = "12G"
VENV = "/opt/meshswarm"

ENABLED = ("systemd-networkd", "systemd-resolved", "ssh", "network-card")
MASKED = (
    *("systemd-udev-trigger", "ldconfig", "systemd-hwdb-update", "systemd-journal-catalog-update"),
    *("user@0", "getty@tty1", "getty-static", "e2scrub_reap", "apt-daily.timer"),
    "apt-daily-upgrade.timer",
)
"""These units cost minutes under emulation, above all udev's search for devices."""

FILES = {
    "etc/machine-id": "",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/systemd/system/network-card.service": (
        "[Unit]\nDefaultDependencies=no\nAfter=systemd-udevd.service\n"
        "[Service]\nType=oneshot\nExecStart=modprobe virtio_net\n"
        "[Install]\nWantedBy=sysinit.target\n"
    ),
}

INIT = """#!/busybox sh
/busybox mount -t devtmpfs devices /dev && /busybox insmod /virtio_blk.ko
/busybox mount -t ext4 /dev/vda /root && exec /busybox switch_root /root /sbin/init
"""
"""The initrd's script. An NVMe disk would need no initrd, but can stall under QEMU 7.2."""


def built() -> Path:
    """Return the folder with `DISK`, `KERNEL`, `INITRD`, and the `KEY` with which root logs in."""
    debian.require(PROGRAMS)
    debian.own_mounts()
    system = _system()

    def build(folder: Path) -> None:
        call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "rig", "-f", folder / KEY)
        with debian.mounted(system) as root:
            _configure(root, (folder / f"{KEY}.pub").read_text())
            shutil.copy(next(root.glob("boot/vmlinuz-*")), folder / KERNEL)
            _write_initrd(root, folder / INITRD)
            call("mkfs.ext4", "-q", "-d", root, folder / DISK, DISK_SIZE)

    inputs = (debian.stamp_of(system), *ENABLED, *MASKED, *FILES.values(), INIT)
    return debian.cached("vm-image", inputs, build)


def with_meshswarm(disk: Path, files: Mapping[str, bytes]) -> None:
    """Write a disk like that of `built`, with these files and with this source tree in `VENV`.

    The unit `meshswarm` must be among the files. It starts at each boot. An installation in the
    machine would take minutes under emulation.
    """
    public_key = (built() / f"{KEY}.pub").read_text()
    with debian.mounted(_system(), python_layer()) as root:
        _configure(root, public_key)
        package = f"{debian.site_packages(VENV)}/meshswarm"
        source, compiled = Path(meshswarm.__file__).parent, shutil.ignore_patterns("__pycache__")
        shutil.copytree(source, f"{root}{package}", ignore=compiled)
        debian.inside(root, f"{VENV}/bin/python", "-m", "compileall", "-q", package)
        for name, content in files.items():
            path = root / name.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(mode=0o600)
            path.write_bytes(content)
        debian.inside(root, "systemctl", "enable", "meshswarm")
        call("mkfs.ext4", "-qF", "-d", root, disk, DISK_SIZE)


def python_layer() -> Path:
    """Return a layer with `VENV`, which has the pinned packages. The first call downloads them."""
    return debian.python_layer("vm-python", VENV, "-r", PINS)


def _write_initrd(root: Path, file: Path) -> None:
    driver = next(root.glob("usr/lib/modules/*/kernel/drivers/block/virtio_blk.ko.xz"))
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(root / "usr/bin/busybox", folder)
        Path(folder, "virtio_blk.ko").write_bytes(lzma.decompress(driver.read_bytes()))
        Path(folder, "init").write_text(INIT)
        Path(folder, "init").chmod(0o755)
        call("sh", "-ec", 'cd "$0"; ls | ./busybox cpio -o -H newc > "$1"', folder, file)


def _system() -> Path:
    return debian.layer("vm-system", PACKAGES)


def _configure(root: Path, public_key: str) -> None:
    """Remove what belongs to one machine: each gets its name and address when it boots."""
    for name in ("etc/hostname", "etc/resolv.conf", "var/lib/dbus/machine-id"):
        (root / name).unlink(missing_ok=True)
    (root / "etc/resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")
    for name, text in FILES.items():
        (root / name).write_text(text)
    (root / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
    (root / "root/.ssh/authorized_keys").write_text(public_key)
    debian.inside(root, "systemctl", "enable", *ENABLED)
    debian.inside(root, "systemctl", "mask", *MASKED)
