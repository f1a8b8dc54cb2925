"""Three servers, the laptop from which a user drives them, and a log of all that the user does."""

import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO

from attrs import evolve

from tests.support.forked import run_forked
from tools.apps import images, mailbox
from tools.apps.catalog import App
from tools.apps.clients import Client
from tools.apps.mailbox import Mailbox
from tools.apps.visitors import holds_within
from tools.rig.debian import CannotRun
from tools.rig.rig import SUBNET
from tools.rig.servers import disks, kept, site
from tools.rig.servers.server import LAPTOP
from tools.rig.servers.site import Site

ADDRESS = f"{SUBNET}.100"
"""The floating address of the entry."""

COMMAND_S = 1_200.0
"""Longer than any command waits by itself."""

MEMORY = r"""
for process in /proc/[0-9]*; do
    if grep -sqE '/(meshswarm\.service|run-[^/]*\.scope)' $process/cgroup ||
        grep -sqx traefik $process/comm
    then sed -n 's/^Pss: *\([0-9]*\) kB/\1/p' $process/smaps_rollup || true; fi
done
"""
"""Prints the proportional set size, in KiB, of the node, of Traefik, and of the helpers that the
node starts with `systemd-run`, such as keepalived. Nothing else on a server makes such a scope."""

Done = subprocess.CompletedProcess[str]


class Bench:
    """The servers and the user's tools; made by `raised`."""

    def __init__(self, made: Site, mail: Mailbox, log: TextIO, patience_s: float) -> None:
        self.site, self.mailbox, self._log = made, mail, log
        self.patience_s = patience_s
        """How long an app may stay away before it counts as down."""
        self._began_s = time.monotonic()

    def say(self, text: str) -> None:
        """Print a line of progress with the machine's load, and log it."""
        entry = self.log(f"{text} (load {os.getloadavg()[0]:.1f})")
        print(f"apps: {entry}", file=sys.stderr, flush=True)

    def log(self, text: str) -> str:
        """Log the text after the time since the start, and return that entry."""
        minutes, seconds = divmod(int(time.monotonic() - self._began_s), 60)
        entry = f"{minutes:02}:{seconds:02} {text.rstrip()}"
        self._log.write(f"{entry}\n")
        return entry

    def write_project(self, app: App, folder: Path, version: str) -> None:
        """Write this version of the app into a folder, and the `.env` that it needs."""
        app.write(folder, version)
        mail = f"SMTP_HOST={self.mailbox.host}\nSMTP_PORT={self.mailbox.port}\n"
        (folder / ".env").write_text(f"{mail}SECRET_KEY=example\nPOSTGRES_PASSWORD=example\n")

    def install(self, client: Client) -> None:
        """Set a new app up, and log in."""
        client.install()
        if not holds_within(self.patience_s, client.is_installed):
            raise CannotRun(f"{type(client).__name__} does not answer after its installation")
        client.log_in()

    def try_(self, *words: str, app: App | None = None, is_logged: bool = True) -> Done:
        """Run `meshswarm`, in the app's folder if one is named."""
        folder = self.site.home / (app.name if app else "")
        done = run_forked(words, self.site.variables, COMMAND_S, folder)
        if is_logged:
            line = f"{folder.name}$ meshswarm {shlex.join(words)}: exit code {done.returncode}"
            self.log(f"{line}\n{done.stderr}{done.stdout}")
        return done

    def up(self, app: App) -> Done:
        """Deploy the app's folder. The laptop has no engine, so a node builds its sources."""
        return self.try_("up", "-d", *(("--build-on", "auto") if app.is_built else ()), app=app)

    def run(self, *words: str, is_logged: bool = True) -> str:
        """Return the output of a command without which the run cannot go on."""
        done = self.try_(*words, is_logged=is_logged)
        if done.returncode != 0:
            raise CannotRun(f"`meshswarm {shlex.join(words)}` failed:\n{done.stderr}")
        return done.stdout

    def rows(self, *words: str, is_logged: bool = True) -> Any:
        """Return what such a command prints with `-o json`."""
        return json.loads(self.run(*words, "-o", "json", is_logged=is_logged))

    def await_rows(self, words: Sequence[str], holds: Callable[[Any], bool]) -> bool:
        """Poll a list until it meets the condition, and return False if that takes too long."""

        def is_met() -> bool:
            done = self.try_(*words, "-o", "json", is_logged=False)  # fails during an election
            return done.returncode == 0 and holds(json.loads(done.stdout))

        is_in_time = holds_within(self.patience_s, is_met, pause_s=2)
        self.try_(*words)
        return is_in_time

    def create_cluster(self) -> None:
        """Install this source tree on all servers, and start the entry."""
        self.say("create the cluster")
        hosts = (f"root@{name}" for name in self.site.servers)
        self.log(self.site.meshswarm("cluster", "create", *hosts, "--yes"))
        self.run("entry", "enable", "--address", ADDRESS)

    def memory_bytes(self) -> dict[str, int]:
        """Return the memory of meshswarm's own processes on each server that is on."""
        running = (server for server in self.site.servers.values() if server.is_on)
        return {server.name: 1024 * sum(map(int, server.run(MEMORY).split())) for server in running}


def side_by_side[T](apps: Sequence[App], work: Callable[[App], T]) -> dict[App, T]:
    """Do the work for all apps at once, and return its results."""
    with ThreadPoolExecutor() as threads:
        return dict(zip(apps, threads.map(work, apps), strict=True))


@contextmanager
def raised(apps: Sequence[App], log: Path, patience_s: float) -> Iterator[Bench]:
    """Yield booted servers with Docker, whose mirror has the apps' images."""
    stock = images.stock({image for app in apps for image in app.images()})
    chosen = {
        name: evolve(disks.with_docker(release), fits_in_memory=False)
        for name, release in kept.RELEASES.items()
    }
    log.parent.mkdir(parents=True, exist_ok=True)
    with (
        log.open("w", buffering=1) as file,
        site.raised(stock, **chosen) as made,
        mailbox.serving(made.rig.address(LAPTOP)) as mail,
    ):
        bench = Bench(made, mail, file, patience_s)
        try:
            yield bench
        finally:
            bench.log(made.journals(lines=2_000))
