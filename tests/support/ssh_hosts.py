"""Empty servers on the rig: each has sshd, sudo, an engine, and system folders of its own.

Whatever is installed on them goes into overlays in the rig's folder, never onto this machine.
"""

import io
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.actions.hosts import facts
from meshswarm.actions.hosts.build import Wheels, this_build
from tests.support.dev import eventually
from tests.support.docker_engine import put_image
from tools.rig.engine import Engine
from tools.rig.rig import Rig, raised

LAPTOP = "laptop"
PASSWORD = "it's $a secret"

PACKAGES = {"sshd": ("openssh-server", "libwrap0"), "sudo": ("sudo",)}
UNPACKED = Path(sys.prefix, "ssh-server")
"""Installing these packages would add a service and a user to this machine."""

SET_UP = r"""set -eu
own=$1 unpacked=$2 keys=$3
for folder in usr etc var; do
    mkdir -p "$own/$folder" "$own/work/$folder" "$unpacked/$folder"
    layers="lowerdir=$unpacked/$folder:/$folder,upperdir=$own/$folder,workdir=$own/work/$folder"
    mount -t overlay -o "$layers" overlay /$folder
done
mkdir -p "$own/opt" "$own/local/bin" "$own/local/sbin" /run/sshd /run/systemd/system
mkdir -p /etc/systemd/system /etc/keys
install -m 755 "$4" "$own/local/sbin/systemctl"
printf '#!/bin/sh\ntail -n 8 /run/systemd/log\n' > "$own/local/sbin/journalctl"
chmod +x "$own/local/sbin/journalctl"
mount --bind "$own/opt" /opt; mount --bind "$own/local" /usr/local
ln -s "$5" /run/docker.sock
id sshd || useradd --system sshd
id anna || useradd --home-dir / --shell /bin/sh anna
echo "anna:$6" | chpasswd
usermod --password '*' --shell /bin/sh root
printf 'Defaults !fqdn\nanna ALL=(ALL) ALL\n' > /etc/sudoers
install -m 644 "$keys/user.pub" /etc/keys/all
/usr/sbin/sshd -f /dev/null -h "$keys/host" -o AuthorizedKeysFile=/etc/keys/all -o StrictModes=no \
    -E "$own/sshd.log"
if [ -e /etc/systemd/system/multi-user.target.wants/meshswarm.service ]; then
    systemctl daemon-reload; systemctl start meshswarm
fi
"""


def unpack_packages() -> None:
    """Fetch the Debian packages of those programs that this machine lacks, once."""
    names = [one for name, each in PACKAGES.items() if not shutil.which(name) for one in each]
    if UNPACKED.exists() or not names:
        return
    with tempfile.TemporaryDirectory(dir=UNPACKED.parent) as folder:
        download = ["apt-get", "-qq", "download", *names]
        if subprocess.run(download, cwd=folder, check=False).returncode != 0:
            subprocess.run(["apt-get", "-qq", "update"], check=True)
            subprocess.run(download, cwd=folder, check=True)
        for package in Path(folder).glob("*.deb"):
            subprocess.run(["dpkg", "--extract", package, f"{folder}/files"], check=True)
        Path(folder, "files").rename(UNPACKED)


def fetch_wheels(folder: Path) -> str:
    """Fill a folder for `--wheels` from the package index, which no host of the rig reaches."""
    here = facts.Facts(
        machine=platform.machine(),
        glibc=platform.libc_ver()[1],
        python_version=platform.python_version().rpartition(".")[0],
    )
    archive = Wheels(this_build(), None).archive_for(here)
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        opened.extractall(folder, filter="data")
    return str(folder)


class Servers:
    """The servers, and a laptop that reaches no manager's port."""

    def __init__(self, rig: Rig, names: tuple[str, ...]) -> None:
        self.rig, self.names = rig, names
        self.laptop = rig.scratch / LAPTOP
        self.ssh_config = self.laptop / "ssh_config"
        self.engines = {name: Engine(rig, name) for name in names}

    def boot(self, *, has_jump_host: bool) -> None:
        """Start the servers. With a jump host, the laptop reaches only the first one's sshd."""
        self.laptop.mkdir()
        for key in ("host", "user"):
            keygen = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.laptop / key]
            subprocess.run(keygen, check=True)
        (self.laptop / "known").write_text(f"* {(self.laptop / 'host.pub').read_text()}")
        jump, *others = self.names
        lines = [f"Host {name}\n HostName {self.rig.address(name)}" for name in self.names]
        if has_jump_host:
            lines += [f"Host {' '.join(others)}\n ProxyJump root@{jump}"]
        lines += ["Host *\n BatchMode yes"]
        lines += [f" IdentityFile {self.laptop}/user", f" UserKnownHostsFile {self.laptop}/known"]
        self.ssh_config.write_text("\n".join([*lines, " IdentityAgent none", ""]))
        for name in [jump] if has_jump_host else self.names:
            only = ("-o", "eth0", "-p", "tcp", "-d", self.rig.address(name), "--dport", "22")
            self.rig.run(LAPTOP, "iptables", "-w", "-A", "OUTPUT", *only, "-j", "ACCEPT")
        mesh = ("-o", "eth0", "-p", "tcp", "-m", "multiport", "--dports", "22,4747")
        self.rig.run(LAPTOP, "iptables", "-w", "-A", "OUTPUT", *mesh, "-j", "REJECT")
        self.power_on(*self.names)

    def wipe(self) -> None:
        """Replace all servers with empty ones, which have the same names and addresses."""
        for engine in self.engines.values():
            engine.crash()
        for name in self.names:
            self.rig.erase(name)
        self.power_on(*self.names)

    def power_on(self, *names: str) -> None:
        """Start the engine and sshd of these servers, and the node where it is enabled."""
        engines = {name: self.engines[name] for name in names}
        for engine in engines.values():
            engine.power_on()
        systemctl = Path(__file__).with_name("stand_ins") / "systemctl.py"
        for name, engine in engines.items():
            engine.await_answer()
            with engine.api() as api:
                assert not put_image(api)
            folders = (self.rig.scratch / f"{name}.files", UNPACKED, self.laptop)
            self.on(name, SET_UP, *map(str, (*folders, systemctl, engine.socket, PASSWORD)))
            eventually(lambda name=name: ":22 " in self.on(name, "ss -ltn"))

    def on(self, host: str, script: str, *arguments: str) -> str:
        """Run a script as root on the host, and return its output. It must succeed."""
        done = self.try_on(host, script, *arguments)
        assert 0 == done.returncode, f"{host}: {script}\n{done.stdout}\n{done.stderr}"
        return done.stdout.strip()

    def try_on(self, host: str, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*self.engines[host].entering(), "sh", "-c", script, "sh", *arguments]
        path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        own = {"PATH": path, "HOME": "/var/root"}
        return subprocess.run(command, env=own, input="", capture_output=True, text=True)

    def environment(self) -> dict[str, str]:
        """Return the variables of commands on the laptop."""
        homes = {f"XDG_{name}_HOME": str(self.laptop / name) for name in ("CONFIG", "STATE")}
        own = {key: value for key, value in os.environ.items() if key != "MESHSWARM_CONTEXT"}
        return own | homes

    def try_(self, *arguments: str, tree: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run `meshswarm` on the laptop, from this source tree. Its input is anna's password."""
        with self.rig.entered(LAPTOP):
            return subprocess.run(
                [sys.executable, "-m", "meshswarm", *arguments],
                cwd=tree,
                env=self.environment(),
                input=f"{PASSWORD}\n",
                capture_output=True,
                text=True,
            )

    def run(self, *arguments: str, tree: Path | None = None) -> str:
        """Return the output of a command on the laptop, which must succeed."""
        done = self.try_(*arguments, tree=tree)
        assert 0 == done.returncode, f"{arguments}\n{done.stdout}\n{done.stderr}"
        return done.stdout


@contextmanager
def servers(*names: str, has_jump_host: bool = True) -> Iterator[Servers]:
    unpack_packages()
    with raised(*names, LAPTOP) as rig:
        made = Servers(rig, names)
        made.boot(has_jump_host=has_jump_host)
        yield made
