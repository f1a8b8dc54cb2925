"""Servers and a laptop on one network, which has no way out.

    with raised(a=disks.fresh(12), b=disks.fresh(13)) as site:   # this thread is on the laptop now
        site.meshswarm("cluster", "create", "root@a", "root@b", "--docker", "--yes")
        site["b"].cut_power()
        site.boot("b")

On the laptop, `ssh` knows the servers by name, and a folder has the packages that they need. The
laptop is their default route, but forwards nothing. It runs the mirror from which they pull images.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.forked import run_forked, start_server
from tools.rig import rig as rigs
from tools.rig.rig import Rig
from tools.rig.servers import disks, mirror
from tools.rig.servers.disks import Disk
from tools.rig.servers.server import LAPTOP, MIRROR_PORT, PATH, Server

DISK_IN_MEMORY_BYTES = 4 << 30
"""A server with the tutorial's app uses about half of it."""

SSH_OPTIONS = """Host *
    IdentityFile {key}
    IdentitiesOnly yes
    IdentityAgent none
    BatchMode yes
    StrictHostKeyChecking no
    UserKnownHostsFile /dev/null
    LogLevel error
    ConnectTimeout 10
"""


class Site:
    """The servers by name, and the laptop from which a user drives them; made by `raised`."""

    def __init__(self, rig: Rig, chosen: Mapping[str, Disk]) -> None:
        self.rig = rig
        self._disks = _folder_for_disks(rig, chosen.values())
        self.servers = {name: Server(rig, name, disk, self._disks) for name, disk in chosen.items()}
        self.home = rig.scratch / LAPTOP
        """The home folder of the laptop's user."""
        self.ssh_config = self.home / "ssh_config"
        self.programs = rig.scratch / "bin"
        """The first folder of the laptop's `PATH`."""
        self.home.mkdir()
        self.programs.mkdir()
        names = (
            f"Host {server.name}\n    HostName {server.address}\n"
            for server in self.servers.values()
        )
        self.ssh_config.write_text("".join(names) + SSH_OPTIONS.format(key=disks.key()))
        self.add_program("ssh", str(shutil.which("ssh")), "-F", str(self.ssh_config))
        self.add_program("meshswarm", sys.executable, "-P", "-m", "meshswarm")
        self.variables = {
            "PATH": f"{self.programs}:{PATH}",
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "DOCKER_HOST": f"unix://{self.home}/no-engine",
            "PIP_CONFIG_FILE": "/dev/null",
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(disks.wheels()),
            "CONDA_CHANNEL_ALIAS": disks.wheels().as_uri(),
        }
        """The environment of the laptop's commands."""

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    def add_program(self, name: str, *command: str) -> None:
        """Give the laptop a program that runs this command, with its own arguments appended."""
        (self.programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (self.programs / name).chmod(0o755)

    def boot(self, *names: str) -> None:
        """Power these servers on side by side, and wait until they have booted."""
        for name in names:
            self[name].power_on()
        for name in names:
            self[name].await_boot()

    def replace(self, **chosen: Disk) -> None:
        """Boot new servers in place of those with these names, at the same addresses."""
        for name, disk in chosen.items():
            self[name].cut_power()
            self.servers[name] = Server(self.rig, name, disk, self._disks)
        self.boot(*chosen)

    def try_(
        self, *arguments: str, tree: Path | None = None, typed: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run `meshswarm` on the laptop, from another source tree if one is named."""
        # A fork saves a second of imports. Installs and upgrades run as they do for users.
        if not (tree or typed or "cluster" in arguments):
            return run_forked(arguments, self.variables, None, self.home)
        return subprocess.run(
            [sys.executable, "-P", "-m", "meshswarm", *arguments],
            cwd=self.home,
            env=self.variables | ({"PYTHONPATH": str(tree)} if tree else {}),
            input=typed,
            capture_output=True,
            text=True,
            check=False,
        )

    def meshswarm(self, *arguments: str, tree: Path | None = None, typed: str = "") -> str:
        """Return the output of such a command, which must succeed."""
        done = self.try_(*arguments, tree=tree, typed=typed)
        if done.returncode != 0:
            line = shlex.join(arguments)
            raise RuntimeError(f"{line}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout

    def rows(self, *arguments: str) -> Any:
        """Return what such a command prints with `-o json`."""
        return json.loads(self.meshswarm(*arguments, "-o", "json"))

    def journals(self, lines: int = 60) -> str:
        """Return the last lines that the nodes have logged, for the report of a failure."""
        reading = f"journalctl --unit meshswarm --lines {lines} --output cat --no-pager"
        running = (server for server in self.servers.values() if server.is_on)
        return "\n".join(f"--- {server.name}\n{server.try_(reading).stdout}" for server in running)


def _folder_for_disks(rig: Rig, chosen: Collection[Disk]) -> Path:
    """Return a folder in memory if this machine has plenty, since servers sync very often."""
    free = re.findall(r"^MemAvailable: +(\d+) kB", Path("/proc/meminfo").read_text(), re.MULTILINE)
    wanted = len(chosen) * DISK_IN_MEMORY_BYTES
    fits = all(disk.fits_in_memory for disk in chosen) and int(free[0]) * 1024 > wanted
    return rig.disk("servers", wanted) if fits else rig.scratch


@contextmanager
def raised(stock: Path | None = None, /, **chosen: Disk) -> Iterator[Site]:
    """Yield booted servers with copies of these disks. This thread is on the laptop meanwhile.

    The mirror serves the images in the folder `stock`, or else its usual ones.
    """
    images, _ = stock or mirror.stock(), disks.wheels()  # they are built while there is a way out
    start_server()
    with (
        rigs.raised(LAPTOP, *chosen) as rig,
        rig.entered(LAPTOP),
        mirror.serving(images, rig.address(LAPTOP), MIRROR_PORT),
    ):
        # A new namespace inherits this setting from the machine.
        rig.run(LAPTOP, "sh", "-c", "echo 0 > /proc/sys/net/ipv4/ip_forward")
        # The laptop refuses the servers' DNS questions, and engines ask for Docker Hub even with a
        # mirror. Linux limits such refusals to one a second; each one left out costs 5 s.
        rig.run(LAPTOP, "sh", "-c", "echo 0 > /proc/sys/net/ipv4/icmp_ratelimit")
        site = Site(rig, chosen)
        try:
            site.boot(*chosen)
            yield site
        finally:
            # Mount namespaces that others have made meanwhile would keep the memory in use.
            for server in site.servers.values():
                server.disk.unlink()
