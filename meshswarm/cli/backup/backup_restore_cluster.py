"""`meshswarm backup restore --cluster`: begin a cluster from its repository, and fill it."""

import asyncio
import io
import os
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from functools import partial
from itertools import chain
from itertools import count as numbers
from pathlib import Path

from attrs import evolve

from meshswarm.actions.backups import rebuilding
from meshswarm.actions.backups.rebuilding import saved_state
from meshswarm.actions.hosts.host import Host
from meshswarm.actions.hosts.layout import DATA
from meshswarm.cli.backup.cluster_backup import read_with
from meshswarm.cli.backup.cluster_restore import ORIGIN, begin_with, origin_of
from meshswarm.cli.backup.rows import restore_listing
from meshswarm.cli.backup.secret import VARIABLE
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.hosts.dialogue import new_job, opened
from meshswarm.cli.hosts.over_ssh import Choices, form_cluster
from meshswarm.cli.nodes.new_node import Place, address_of
from meshswarm.cli.nodes.start_node import start_detached
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.progress import printing
from meshswarm.contexts import named
from meshswarm.contexts.files import named_contexts, named_folder
from meshswarm.contexts.line import context_in
from meshswarm.errors import Conflict
from meshswarm.features.backup.keys import BackupSecret
from meshswarm.formats.wording import count, span, utc_time
from meshswarm.model.backup_messages import Repository
from meshswarm.pacing import wall_clock
from meshswarm.settings import load_settings
from meshswarm.store.lookups.backups import RESUME, is_held
from meshswarm.store.lookups.networks import pool_of


class Rebuilder:
    """One run of the command. It reads and checks the saved state before it touches any host."""

    def __init__(
        self, options: Options, repository: Repository, until_ms: int | None, chosen: Choices
    ) -> None:
        self._options, self._chosen, self._is_dated = options, chosen, until_ms is not None
        self._saved = asyncio.run(saved_state(repository, until_ms))
        file, secret = io.BytesIO(self._saved.file), BackupSecret.passphrase(repository.password)
        self._reader, self._slices, self._view = read_with(file, secret)
        self._name = self._reader.contents.cluster_name or "meshswarm"
        self._backup = self._saved.backup

    def on_this_host(self, place: Place) -> None:
        """Restore the cluster with this host as its first node."""
        if place.config.exists():
            origin = load_settings(place.config, {}).node.data_dir / ORIGIN
            self._continue(origin.read_text() if origin.exists() else "", str(place.config))
        else:
            address = address_of(next(iter(self._chosen.addresses), None), must_be_free=True)
            confirm(self._summary(), "Restore it on this host?", yes=self._chosen.yes)
            # Programs read the list of restores from standard output.
            with redirect_stdout(sys.stderr):
                begin_with(place, address, self._reader, self._slices, self._view)
        hidden = {VARIABLE, *self._saved.repository.variables}
        start_detached(place.config, {k: v for k, v in os.environ.items() if k not in hidden})
        self._fill(place.client)

    def over_ssh(self, destinations: Sequence[str], managers: int | None) -> None:
        """Restore the cluster on these hosts, and save a context for it."""
        chosen, state = self._chosen, self._saved.repository.password + b"\n" + self._saved.file
        job = new_job(chosen.wheels, docker=chosen.docker)
        with opened(destinations, chosen.ssh_config) as hosts, redirect_stdout(sys.stderr):
            first, name = hosts[0], self._context_for(hosts[0])
            named.check_name(name)
            if first.facts.node is None:
                say(f"warning: {self._summary()}")
            else:
                script = f"[ ! -e {DATA}/{ORIGIN} ] || cat {DATA}/{ORIGIN}"
                self._continue(first.shell.run(script, "look for an earlier restore"), first.name)
            chosen = evolve(chosen, state=state, pool=pool_of(self._view))
            verdict = form_cluster(self._options, hosts, job, name, managers, chosen)
        if verdict is None:
            return
        # A closed port must not keep the data from coming back.
        for failure in verdict.failures:
            say(f"warning: the overlay does not work: {failure}")
        self._fill(named_folder() / f"{name}.toml")
        verdict.check(f"the cluster {self._name} is back")

    def _summary(self) -> str:
        view = self._view
        at_ms = view.backups[self._backup].started_at_ms
        has_wal = not self._is_dated and any(x.recovery for x in view.backups[self._backup].parts)
        may_be_later = self._is_dated and view.backups[self._backup].parts
        return (
            f"the cluster {self._name} with {count(len(view.services), 'service')} comes back as "
            f"it was at {utc_time(at_ms)}, {span(max(0, wall_clock.now_ms() - at_ms))} ago"
            + ("; PostgreSQL also gets its later WAL" if has_wal else "")
            + ("; volumes may have changes from while that backup ran" if may_be_later else "")
        )

    def _context_for(self, first: Host) -> str:
        """Return the context of an earlier attempt, or a free name. The original's one stays."""
        taken, node = named_contexts(), first.facts.node
        others = (
            f"{self._name[:40]}-restored{number if number > 1 else ''}" for number in numbers(1)
        )
        for name, file in taken.items():
            if node and context_in(file).cluster.id == node.cluster_id:
                return name
        return next(name for name in chain([self._name], others) if name not in taken)

    def _continue(self, origin: str, where: str) -> None:
        """Keep to the backup of an earlier attempt. Raises `Conflict` for any other node."""
        series, _, backup = origin.strip().partition(" ")
        if series != origin_of(self._view).partition(" ")[0]:
            raise Conflict(
                "this host has a node that was not restored from this repository",
                where=where,
                hint="use an empty host; in a running cluster: meshswarm backup restore SERVICE",
            )
        if self._is_dated and backup != self._backup:
            raise Conflict(
                f"this cluster has begun with the backup {backup}, not {self._backup}",
                where=where,
                hint=f"continue with --at {backup}, or use an empty host",
            )
        self._backup = backup
        say(f"continuing the restore of the backup {backup}")

    def _fill(self, context: Path) -> None:
        options = evolve(self._options, context=context)
        say("`meshswarm node add USER@HOST` adds a host; give it an old node's name if you can.")
        try:
            with printing(options) as tell:
                work = partial(
                    rebuilding.rebuild,
                    repository=self._saved.repository,
                    backup=self._backup,
                    accepts_sizes=self._is_dated,
                    replays=not self._is_dated and self._backup == self._saved.backup,
                    timeout_s=self._chosen.timeout_s,
                    tell=tell,
                )
                ended = ask(options, work)
        except KeyboardInterrupt:
            say("interrupted: the cluster keeps running, and the same command continues")
            raise
        view = ask(options, lambda client: client.read(*rebuilding.TABLES))
        show(options, restore_listing(view, ended))
        say(f"The cluster {self._name} is back, and its services run.")
        if is_held(view):
            say(
                "Alerts, jobs, git, backups, new certificates and the floating address are on hold."
            )
            say(f"To end the hold, {RESUME}")
