"""The disk of a virtual machine: the rig's files of Debian, with a kernel, systemd and sshd."""

import shutil
from pathlib import Path

from tools.rig import debian
from tools.rig.debian import call

SYSTEM = ("systemd-sysv", "systemd-resolved", "udev", "dbus", "libpam-systemd", "kmod")
PACKAGES = ("linux-image-cloud-amd64", *SYSTEM, "openssh-server", "btrfs-progs")
PROGRAMS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "mkfs.ext4": "e2fsprogs",
    "ssh": "openssh-client",
    "ip": "iproute2",
}

DISK, KERNEL, KEY = "disk.raw", "vmlinuz", "key"
DISK_SIZE = "12G"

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


def built() -> Path:
    """Return the folder with `DISK`, `KERNEL`, and the `KEY` with which root logs in."""
    debian.require(PROGRAMS)
    debian.own_mounts()
    system = debian.layer("vm-system", PACKAGES)

    def build(folder: Path) -> None:
        call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "rig", "-f", folder / KEY)
        with debian.mounted(system) as root:
            _configure(root, (folder / f"{KEY}.pub").read_text())
            shutil.copy(next(root.glob("boot/vmlinuz-*")), folder / KERNEL)
            call("mkfs.ext4", "-q", "-d", root, folder / DISK, DISK_SIZE)

    inputs = (debian.stamp_of(system), *ENABLED, *MASKED, *FILES.values())
    return debian.cached("vm-image", inputs, build)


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
