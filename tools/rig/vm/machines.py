"""Virtual machines under QEMU's emulation, on a bridge in a network namespace without a way out.

    connect()                    # this process is on the bridge now, as the user's laptop
    A.power_on(image); A.await_ssh()
    A.run("systemctl is-system-running")

The machines outlive this process until `remove` is called, and the next `connect` finds them.
Only they and this process hold the namespace, so it ends with them.
"""

import base64
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from attrs import frozen

from tools.rig import debian
from tools.rig.debian import CannotRun, call
from tools.rig.rig import CLONE_NEWNET, set_namespace
from tools.rig.vm.image import DISK, KERNEL, KEY

FOLDER = debian.CACHE / "vm-run"
SSH_CONFIG = FOLDER / "ssh_config"
SUBNET = "10.77.0"
LAPTOP = f"{SUBNET}.1"
MEMORY_MB = 2048
PATIENCE_S = 900.0

BOOT_OPTIONS = (
    # The cloud kernel has NVMe and ext4 built in, so it needs no initrd.
    "root=/dev/nvme0n1 rootwait rw fstab=no console=ttyS0 quiet net.ifnames=0",
    # The rest saves time under emulation.
    "mitigations=off cryptomgr.notests nowatchdog no_timer_check tsc=reliable init_on_alloc=0",
    "audit=0 lsm=capability systemd.ssh_auto=no systemd.getty_auto=no",
    f"systemd.default_timeout_start_sec={PATIENCE_S:.0f}",
)

SSH_OPTIONS = """
Host *
    IdentityFile {key}
    IdentitiesOnly yes
    UserKnownHostsFile {folder}/known_hosts
    StrictHostKeyChecking accept-new
    LogLevel error
    ConnectTimeout 60
    ServerAliveInterval 10
    ServerAliveCountMax 6
"""


@frozen
class Machine:
    """One machine. `ssh -F SSH_CONFIG root@NAME` reaches it."""

    name: str
    number: int

    @property
    def address(self) -> str:
        """Return its IPv4 address."""
        return f"{SUBNET}.{self.number}"

    def file(self, suffix: str) -> Path:
        """Return the path of its `disk`, `console` or `pid`."""
        return FOLDER / f"{self.name}.{suffix}"

    def pid(self) -> int | None:
        """Return the process id of its QEMU, or None if it is off."""
        try:
            pid = int(self.file("pid").read_text())
            command = Path(f"/proc/{pid}/cmdline").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return None
        return pid if str(self.file("disk")) in command else None

    def power_on(self, image: Path) -> None:
        """Start it, unless it runs. Its disk begins as a copy of the image."""
        if self.pid():
            return
        disk, tap = self.file("disk"), f"tap{self.number}"
        if not disk.exists():
            call("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", image / DISK, disk)
        call(
            *("qemu-system-x86_64", "-accel", "tcg", "-cpu", "qemu64,-svm", "-m", str(MEMORY_MB)),
            *("-nodefaults", "-display", "none", "-daemonize", "-pidfile", self.file("pid")),
            *("-kernel", image / KERNEL, "-append", " ".join((*BOOT_OPTIONS, self._identity()))),
            *("-drive", f"file={disk},if=none,id=disk,cache=unsafe"),
            *("-device", "nvme,drive=disk,serial=disk", "-device", "virtio-rng-pci"),
            *("-netdev", f"tap,id=lan,ifname={tap},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=lan,mac=52:54:00:77:00:{self.number}"),
            *("-serial", f"file:{self.file('console')}"),
        )
        call("ip", "link", "set", tap, "master", "bridge", "up")

    def _identity(self) -> str:
        """Return the boot options of which systemd makes the host's name and a `.network` file."""
        network = f"[Match]\nName=eth0\n[Network]\nAddress={self.address}/24\nGateway={LAPTOP}\n"
        credential = f"network.network.10-lan:{base64.b64encode(network.encode()).decode()}"
        return f"systemd.hostname={self.name} systemd.set_credential_binary={credential}"

    def power_off(self) -> None:
        """Cut its power, and wait until QEMU has ended."""
        if pid := self.pid():
            os.kill(pid, signal.SIGKILL)
            wait_until(lambda: not self.pid(), f"{self.name} is off")

    def run(self, script: str) -> str:
        """Run lines of shell as root, and return their output. Raises `CannotRun` if one fails."""
        return call(*self._ssh(), f"set -e; {script}").strip()

    def boot_id(self) -> str | None:
        """Return a text that changes with each boot, or None while sshd does not answer."""
        asking = (*self._ssh(), "cat /proc/sys/kernel/random/boot_id")
        done = subprocess.run(asking, check=False, stdin=subprocess.DEVNULL, capture_output=True)
        return done.stdout.decode() if done.returncode == 0 else None

    def _ssh(self) -> tuple[str, ...]:
        return ("ssh", "-F", str(SSH_CONFIG), "-o", "BatchMode=yes", f"root@{self.name}")


A, B = MACHINES = (Machine("a", 11), Machine("b", 12))


def connect(image: Path) -> None:
    """Move this process into the network of the machines that run, or into a new one."""
    if pid := A.pid() or B.pid():
        with Path(f"/proc/{pid}/ns/net").open("rb") as network:
            set_namespace(network.fileno())
        return
    remove()
    FOLDER.mkdir(mode=0o700)
    names = "".join(f"Host {one.name}\n    HostName {one.address}\n" for one in MACHINES)
    SSH_CONFIG.write_text(names + SSH_OPTIONS.format(key=image / KEY, folder=FOLDER))
    debian.unshare(CLONE_NEWNET)
    call("ip", "link", "set", "lo", "up")
    call("ip", "link", "add", "bridge", "up", "address", "52:54:00:77:00:01", "type", "bridge")
    call("ip", "address", "add", f"{LAPTOP}/24", "dev", "bridge")


def remove() -> None:
    """End the machines, and delete their disks."""
    for machine in MACHINES:
        machine.power_off()
    if FOLDER.exists():
        shutil.rmtree(FOLDER)


def wait_until(holds: Callable[[], object], goal: str) -> None:
    """Poll until the condition holds. Raises `CannotRun` with the goal after `PATIENCE_S`."""
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline:
            raise CannotRun(f"waited {PATIENCE_S:.0f} s in vain until {goal}")
        time.sleep(3)
