"""The hosts of a walk: three nodes, an engine for Compose, a git server, and their mishaps."""

import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from tests.support.dev import Dev
from tests.support.http_entry import TRAEFIK, put_traefik
from tools.rig.engine import Engine
from tools.rig.fleet import CLIENTS, Fleet, fleet
from tools.walk.app import saved_image, saved_postgres_image

UNHEALTHY_S = 18.0
"""How long a condition lasts. That is enough for the cluster to replace the host."""

SETTINGS = {"MESHSWARM_LIVENESS_SUSPECT_MS": "6000", "MESHSWARM_LIVENESS_DOWN_MS": "12000"}
"""A busy machine must not look like a lost host."""


class World:
    """Hosts on which many lives follow each other."""

    def __init__(self, hosts: Fleet) -> None:
        self.hosts, self.rig = hosts, hosts.rig
        self.numbers = count(1)
        """Each life takes one for its name, so it finds no image or backup of another life."""
        self.has_backups = False
        self.twin = Engine(self.rig, CLIENTS)
        self.twin.boot()
        saved = saved_image()
        for engine in (self.twin, *hosts.engines.values()):
            engine.load(saved)
        server = ("git", "daemon", "--export-all", f"--base-path={hosts.folder}")
        self.rig.spawn(CLIENTS, server, subprocess.DEVNULL)
        self.set_default(standby=True)  # as `cluster init` does

    def set_default(self, *, standby: bool) -> None:
        """Choose whether new stacks get a standby."""
        option = "--standby" if standby else "--no-standby"
        Dev(self.hosts.folder).run("cluster", "defaults", option, timeout_s=180)

    def add_postgres(self) -> None:
        """Give all engines the image of the database with PostgreSQL, which must be installed."""
        saved = saved_postgres_image()
        for engine in (self.twin, *self.hosts.engines.values()):
            engine.load(saved)

    def add_entry(self) -> None:
        """Run the HTTP entry on all hosts."""
        put_traefik(self.hosts.folder, *(engine.url for engine in self.hosts.engines.values()))
        Dev(self.hosts.folder).run("entry", "enable", f"--image={TRAEFIK}", timeout_s=180)

    def commit(self, folder: Path) -> str:
        """Commit all files of the folder, and return the URL of its repository."""
        git = ("git", "-C", str(folder), "-c", "user.name=walk", "-c", "user.email=walk@test")
        for words in ("init -qb main", "add -A", "commit -q --allow-empty -m Change"):
            subprocess.run([*git, *words.split()], check=True)
        return f"git://{self.rig.address(CLIENTS)}/{folder.name}"

    def give_condition(self, condition: str, host: str, look: Callable[[], None]) -> None:
        """Let the host suffer one of the `HOST_FAULTS`, and recover. Call `look` just before that,
        unless the host only reboots."""
        hosts, engine = self.hosts, self.hosts.engines[host]
        match condition:
            case "reboot":
                hosts.crash(host)
                hosts.boot(host)
            case "stop-engine":
                engine.stop()
                time.sleep(UNHEALTHY_S)
                look()
                engine.start()
            case "freeze-node":
                hosts.signal_node(host, signal.SIGSTOP)
                time.sleep(UNHEALTHY_S)
                look()
                hosts.signal_node(host, signal.SIGCONT)
            case "unplug":
                self.rig.unplug(host)
                time.sleep(UNHEALTHY_S)
                look()
                self.rig.plug(host)


@contextmanager
def world() -> Iterator[World]:
    """Raise the hosts, and remove them afterwards."""
    with fleet("a", "b", "c", environment=SETTINGS, has_pools=True) as hosts:
        yield World(hosts)
