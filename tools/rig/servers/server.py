"""One server: systemd as process 1 under systemd-nspawn, with a disk of its own.

Servers share this machine's kernel, so they run at full speed. They have its version of control
groups, and WireGuard only if it has that.
"""

import fcntl
import json
import os
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tools.rig.debian import call
from tools.rig.rig import NAMESPACES, Rig, own_groups, remove_groups
from tools.rig.servers import disks
from tools.rig.servers.disks import PACKAGES_INSIDE, Disk

LAPTOP = "laptop"
MIRROR_PORT = 5000
PATIENCE_S = 300.0
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"

WEIGHT = 12
"""The servers' claim to the processors, counted in busy programs beside them. The kernel would
else give all of them together only as much time as one such program."""

REBOOTED = 133
"""The exit code with which systemd-nspawn asks to be started again."""

EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
"""The request that stops a file system at once, and the flag that lets it write nothing more."""

POWER_ON = """
for group in $GROUPS_TO_JOIN; do echo $$ > "$group/cgroup.procs"; done
mount -o loop "$DISK" "$ROOT"
if [ ! -e "$ROOT/etc/docker/daemon.json" ]; then
    echo "$NAME" > "$ROOT/etc/hostname"
    if [ -d "$ROOT/etc/netplan" ]; then
        (umask 077; echo "$NETPLAN" > "$ROOT/etc/netplan/50-provider.yaml")
        ln -s /bin/true "$ROOT/usr/local/bin/udevadm"  # netplan calls it, but no udev runs here
        ln -sf ../run/systemd/resolve/stub-resolv.conf "$ROOT/etc/resolv.conf"
    else
        echo "nameserver $GATEWAY" > "$ROOT/etc/resolv.conf"
    fi
    mkdir -p "$ROOT/etc/docker"; echo "$DAEMON_JSON" > "$ROOT/etc/docker/daemon.json"
    sync -f "$ROOT"
fi
[ ! -d "$ROOT/etc/netplan" ] || ip -4 address flush dev eth0  # networkd sets the card up
exec "$@"
"""
"""Runs in a mount namespace of its own, so the disk is unmounted when the server ends."""

FIRST_PROCESS = """
if [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then
    mount -o remount,rw /sys/fs/cgroup
    for kind in $(cut -d: -f2 /proc/self/cgroup | grep -v =); do
        mkdir -p /sys/fs/cgroup/$kind; umount -q /sys/fs/cgroup/$kind
        mount -t cgroup -o $kind cgroup /sys/fs/cgroup/$kind
    done
fi
mount -o remount,rw /sys; mkdir /sys/fs/btrfs /sys/fs/ext4
mount -t sysfs -o ro sysfs /mnt; mount --bind /mnt/fs/btrfs /sys/fs/btrfs
mount -o remount,rw /mnt
for part in fs/ext4 devices/virtual/block; do mount --bind /mnt/$part /sys/$part; done
umount /mnt
mount -o remount,ro /sys
mknod /dev/loop-control c 10 237; mknod /dev/btrfs-control c 10 234
[ -e /dev/fuse ] || mknod /dev/fuse c 10 229
for number in $(seq 0 63); do mknod /dev/loop$number b 7 $number; done
exec /lib/systemd/systemd
"""
"""Adds what systemd-nspawn leaves out: controllers for Docker, devices for the volume pool, and the
settings of loop devices and ext4, which the mirror writes for its own devices."""


class Server:
    """A server on a host of the rig. It ends with the thread that has powered it on."""

    def __init__(self, rig: Rig, name: str, disk: Disk, folder: Path) -> None:
        self.name, self.address = name, rig.address(name)
        self.disk = folder / f"{name}.disk"
        self.console = rig.scratch / f"{name}.console.log"
        self._rig, self._packages = rig, disk.packages
        self._nspawn: subprocess.Popen[bytes] | None = None
        disks.copy(disk.file, self.disk)

    # --- power ------------------------------------------------------------------------------------

    @property
    def is_on(self) -> bool:
        """Return whether it has power, and has not switched itself off."""
        return self._nspawn is not None and self._nspawn.poll() is None

    @property
    def wants_reboot(self) -> bool:
        """Return whether it has shut down for a reboot, and waits for `power_on`."""
        return self._nspawn is not None and self._nspawn.poll() == REBOOTED

    def power_on(self) -> None:
        """Begin to boot, unless it is on. `await_boot` waits for the end."""
        if self.is_on:
            return
        self._clear_remains()
        gateway, root = self._rig.address(LAPTOP), self.disk.with_suffix(".root")
        root.mkdir(exist_ok=True)
        self._rig.renew_network(self.name)
        self._rig.run(self.name, "ip", "route", "add", "default", "via", gateway)
        mirror = f"{gateway}:{MIRROR_PORT}"
        daemon = {"registry-mirrors": [f"http://{mirror}"], "insecure-registries": [mirror]}
        card = {
            "addresses": [f"{self.address}/24"],
            "accept-ra": False,
            "routes": [{"to": "default", "via": gateway}],
            "nameservers": {"addresses": [gateway]},
        }
        variables = {
            "PATH": PATH,
            "NAME": self.name,
            "DISK": str(self.disk),
            "ROOT": str(root),
            "GATEWAY": gateway,
            "DAEMON_JSON": json.dumps(daemon),
            "NETPLAN": json.dumps({"network": {"version": 2, "ethernets": {"eth0": card}}}),
            "GROUPS_TO_JOIN": " ".join(map(str, self._make_groups())),
            "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network",
            "SYSTEMD_SECCOMP": "0",
        }
        command = ["unshare", "--mount", "sh", "-ec", POWER_ON, "sh", *self._nspawn_line(root)]
        with self.console.open("ab") as log:
            self._nspawn = self._rig.spawn(self.name, command, log, environment=variables)

    def await_boot(self) -> None:
        """Return once systemd has started all units."""

        def has_booted() -> bool:
            if not self.is_on:
                raise RuntimeError(f"{self.name} is off:\n{self.console.read_text()[-2000:]}")
            if self._first_process() is None:
                return False
            state = self.try_("systemctl is-system-running --wait").stdout.strip()
            return state in ("running", "degraded")

        self._until(has_booted, "it has booted")

    def cut_power(self) -> None:
        """End it at once: it sends no further packet, and its disk loses all unsynced writes."""
        self._rig.unplug(self.name)
        if self._first_process():
            self._stop_disk()
        self._clear_remains()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Let none of its processes run during the block, and no packet reach or leave it."""
        groups = (top / self._rig.group / self.name for top in own_groups())
        files = [file for group in groups for file in group.glob("freezer.state")]
        words = ("FROZEN", "THAWED") if files else ("1", "0")
        file = (
            files[0] if files else own_groups()[0] / self._rig.group / self.name / "cgroup.freeze"
        )
        self._rig.unplug(self.name)
        file.write_text(words[0])
        try:
            yield
        finally:
            file.write_text(words[1])
            self._rig.plug(self.name)

    def shut_down(self) -> None:
        """Shut it down in order, and return when it is off."""
        self.run("systemd-run --quiet --no-block systemctl poweroff")
        self._until(lambda: not self.is_on, "it is off")
        self._clear_remains()

    def reboot(self) -> None:
        """Reboot it in order, and return when it has booted."""
        self.shut_down()
        self.power_on()
        self.await_boot()

    def limit_memory(self, most_bytes: int) -> None:
        """Give it this much memory and no swap, page cache included, until its power is cut."""
        v1 = {"memory.limit_in_bytes": most_bytes, "memory.memsw.limit_in_bytes": most_bytes}
        files = [
            (top / self._rig.group / self.name / name, value)
            for top in own_groups()
            for name, value in (v1 | {"memory.max": most_bytes, "memory.swap.max": 0}).items()
        ]
        if not sum(file.write_text(str(value)) for file, value in files if file.exists()):
            raise RuntimeError("this machine has no memory controller")

    def _nspawn_line(self, root: Path) -> list[str]:
        network = NAMESPACES / self._rig.namespace(self.name)
        return [
            *("systemd-nspawn", "--quiet", f"--directory={root}", f"--hostname={self.name}"),
            *(f"--machine=rig-{self._rig.name}-{self.name}", "--register=no", "--keep-unit"),
            *("--console=pipe", "--resolv-conf=off", "--link-journal=no", "--timezone=off"),
            *(f"--network-namespace-path={network}", "--capability=all"),
            "--drop-capability=CAP_SYS_TIME,CAP_SYS_MODULE,CAP_SYS_RAWIO,CAP_SYSLOG",
            f"--bind-ro={self._packages}:{PACKAGES_INSIDE}",
            *("sh", "-c", FIRST_PROCESS),
        ]

    def _make_groups(self) -> list[Path]:
        groups = [top / self._rig.group / self.name for top in own_groups()]
        for group in groups:
            group.mkdir(parents=True)
            for folder in (group.parent, group):
                _inherit_limits(folder)
            for name, usual in (("cpu.shares", 1024), ("cpu.weight", 100)):
                if (group.parent / name).exists():
                    (group.parent / name).write_text(str(usual * WEIGHT))
        return groups

    def _stop_disk(self) -> None:
        descriptor = os.open(self.path("/"), os.O_RDONLY)
        try:
            # The same request would stop any other file system, also this machine's own.
            if os.fstat(descriptor).st_dev not in (loop.stat().st_rdev for loop in self._loops()):
                raise RuntimeError(f"the root of {self.name} is not on {self.disk}")
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def _clear_remains(self) -> None:
        """End its processes, and wait until the kernel has let go of its disk."""
        self._rig.kill_all(self.name)
        self._nspawn = None
        self._until(lambda: not self._loops(), "its disk is free")
        remove_groups(f"{self._rig.group}/{self.name}")

    def _loops(self) -> list[Path]:
        devices = call("losetup", "--noheadings", "--output=NAME", "--associated", self.disk)
        return [Path(word) for word in devices.split()]

    def _until(self, holds: Callable[[], bool], goal: str) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not holds():
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.name}: waited {PATIENCE_S:.0f} s in vain until {goal}")
            time.sleep(0.1)

    # --- commands ---------------------------------------------------------------------------------

    def run(self, script: str, *arguments: str) -> str:
        """Run lines of shell as root, and return their output. They must succeed."""
        done = self.try_(script, *arguments)
        if done.returncode != 0:
            raise RuntimeError(f"{self.name}: {script}\n{done.stdout}\n{done.stderr}")
        return done.stdout.strip()

    def try_(self, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run lines of shell as root, as on the provider's console: that needs no network."""
        entering = ["nsenter", f"--target={self._first_process()}", "--all", "--root", "--wd"]
        return subprocess.run(
            [*entering, "sh", "-ec", script, "sh", *arguments],
            env={"PATH": PATH, "HOME": "/root"},
            input="",
            capture_output=True,
            text=True,
            check=False,
        )

    def path(self, inside: str) -> Path:
        """Return the path by which this machine reaches a file of the server while it is on."""
        return Path(f"/proc/{self._first_process()}/root", inside.lstrip("/"))

    def _first_process(self) -> int | None:
        """Return the id that the server's systemd has on this machine; None if it does not run."""
        for pid in sorted(self._rig.pids(self.name)):
            with suppress(FileNotFoundError, ProcessLookupError):
                lines = Path(f"/proc/{pid}/status").read_text().splitlines()
                status = dict(line.split(":", 1) for line in lines)
                if (status["Name"].strip(), status["NSpid"].split()[-1]) == ("systemd", "1"):
                    return pid
        return None


def _inherit_limits(group: Path) -> None:
    """Give a new control group what it needs before a process can join it."""
    if (offered := group.parent / "cgroup.controllers").exists():
        if wanted := " ".join(f"+{word}" for word in offered.read_text().split()):
            (group.parent / "cgroup.subtree_control").write_text(wanted)
    elif (group / "cpuset.cpus").exists():
        for name in ("cpuset.cpus", "cpuset.mems"):
            (group / name).write_text((group.parent / name).read_text())
