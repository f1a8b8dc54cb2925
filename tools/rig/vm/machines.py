"""Virtual machines under QEMU's emulation, on a bridge in a network namespace without a way out.

    connect(image)               # this process is on the bridge now, as the user's laptop
    A.new_disk(image / DISK); A.power_on(); A.await_boot()
    A.run("systemctl is-system-running")

The machines outlive this process until `remove` is called, and the next `connect` finds them.
Only they, this process and the laptop's manager hold the namespace, so it ends with them.
"""

import base64
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from attrs import frozen

from tools.rig import debian
from tools.rig.debian import CannotRun, call
from tools.rig.vm import slow_time
from tools.rig.vm.image import DISK, INITRD, KERNEL, KEY

FOLDER = debian.CACHE / "vm-run"
SSH_CONFIG = FOLDER / "ssh_config"
SUBNET = "10.77.0"
LAPTOP = f"{SUBNET}.1"
MEMORY_MB = 2048
PATIENCE_S = 1_800.0

BOOT_OPTIONS = (
    "fstab=no console=ttyS0 quiet net.ifnames=0",
    # The rest saves time under emulation.
    "mitigations=off cryptomgr.notests nowatchdog no_timer_check tsc=reliable init_on_alloc=0",
    "systemd.ssh_auto=no systemd.getty_auto=no",
    f"systemd.default_timeout_start_sec={PATIENCE_S:.0f}",
)
WITHOUT_APPARMOR = "audit=0 lsm=capability"
WITH_APPARMOR = "lsm=capability,apparmor sysctl.kernel.printk_ratelimit=0"
"""Without the limit, each denial reaches the kernel's log."""

SSH_OPTIONS = """
Host *
    IdentityFile {key}
    IdentitiesOnly yes
    UserKnownHostsFile {folder}/known_hosts
    StrictHostKeyChecking accept-new
    LogLevel error
    ConnectTimeout 300
    ServerAliveInterval 10
    ServerAliveCountMax 30
"""


@frozen
class Process:
    """A process that outlives this one. Its files in `FOLDER` begin with its name."""

    name: str

    def file(self, suffix: str) -> Path:
        """Return the path of one of its files, such as `pid`."""
        return FOLDER / f"{self.name}.{suffix}"

    def pid(self) -> int | None:
        """Return its process id, or None if it has ended."""
        try:
            pid = int(self.file("pid").read_text())
            command = Path(f"/proc/{pid}/cmdline").read_text()
        except FileNotFoundError, ProcessLookupError:
            return None
        return pid if str(self.file("")) in command else None

    def kill(self) -> None:
        """Kill it without waiting. For a machine this is a power cut: its page cache is lost."""
        if pid := self.pid():
            os.kill(pid, signal.SIGKILL)

    def power_off(self) -> None:
        """Kill it, and wait until it has ended."""
        self.kill()
        wait_until(lambda: not self.pid(), f"{self.name} is off")


@frozen
class Machine(Process):
    """One machine. `ssh -F SSH_CONFIG root@NAME` reaches it."""

    number: int

    @property
    def address(self) -> str:
        """Return its IPv4 address."""
        return f"{SUBNET}.{self.number}"

    def new_disk(self, original: Path) -> None:
        """Switch it off, and give it a disk that begins as a copy of this file."""
        self.power_off()
        call("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", original, self.file("disk"))

    def power_on(self, security: str = WITHOUT_APPARMOR) -> None:
        """Start it with these boot options for security modules, unless it runs."""
        if self.pid():
            return
        tap = f"tap{self.number}"
        # Without write-back, qcow2 keeps no table in QEMU's memory, where a kill would lose it.
        drive = f"file={self.file('disk')},if=none,id=disk,cache=unsafe,cache.writeback=off"
        options = " ".join((*BOOT_OPTIONS, security, *slow_time.boot_options(), self._identity()))
        call(
            *("qemu-system-x86_64", "-accel", "tcg", "-cpu", "qemu64,-svm", "-m", str(MEMORY_MB)),
            *("-nodefaults", "-display", "none", "-daemonize", "-pidfile", self.file("pid")),
            "-no-reboot",  # QEMU's calendar clock is not slow, so each boot needs a new process
            *("-kernel", FOLDER / KERNEL, "-append", options, "-rtc", f"base={slow_time.date()}"),
            *("-initrd", FOLDER / INITRD, "-device", "virtio-rng-pci"),
            *("-drive", drive, "-device", "virtio-blk-pci,drive=disk"),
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

    def await_boot(self) -> None:
        """Wait until its sshd answers."""
        wait_until(self.boot_id, f"{self.name} answers; see {self.file('console')}")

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

MANAGER = Process("laptop")
"""A manager that runs on this machine itself, at the address `LAPTOP`."""


def connect(image: Path) -> None:
    """Move this process into the network of the machines that run, or into a new one."""
    if pid := A.pid() or B.pid() or MANAGER.pid():
        with Path(f"/proc/{pid}/ns/net").open("rb") as network:
            os.setns(network, os.CLONE_NEWNET)
        return
    remove()
    FOLDER.mkdir(mode=0o700)
    names = "".join(
        f"Host {machine.name}\n    HostName {machine.address}\n" for machine in MACHINES
    )
    SSH_CONFIG.write_text(names + SSH_OPTIONS.format(key=image / KEY, folder=FOLDER))
    for name in (KERNEL, INITRD):
        shutil.copy(image / name, FOLDER)
    for machine in MACHINES:
        machine.new_disk(image / DISK)
    debian.unshare(os.CLONE_NEWNET)
    call("ip", "link", "set", "lo", "up")
    call("ip", "link", "add", "bridge", "up", "address", "52:54:00:77:00:01", "type", "bridge")
    call("ip", "address", "add", f"{LAPTOP}/24", "dev", "bridge")


def remove() -> None:
    """End the machines, and delete their disks."""
    for process in (*MACHINES, MANAGER):
        process.power_off()
    if FOLDER.exists():
        shutil.rmtree(FOLDER)


def wait_until[T](look: Callable[[], T | None], goal: str, pause_s: float = 3) -> T:
    """Poll until the result is true, and return it. Raises `CannotRun` after `PATIENCE_S`."""
    deadline = time.perf_counter() + PATIENCE_S  # this clock is never slowed down
    while not (found := look()):
        if time.perf_counter() > deadline:
            raise CannotRun(f"waited {PATIENCE_S:.0f} s in vain until {goal}")
        time.sleep(pause_s)
    return found


def expect(found: object, wanted: object) -> None:
    """Raise `CannotRun` with both values if they differ."""
    if found != wanted:
        raise CannotRun(f"expected {wanted!r}, but found {found!r}")


def report(text: str) -> None:
    """Print figures of the current step."""
    print(f"rig:   {'; '.join(text.splitlines())}", file=sys.stderr, flush=True)
