"""`meshswarm backup restore`: bring data back from any copy, or a cluster from the repository."""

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
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.cli.backup.data_restore import Asked, At, export, restore_data, until_of
from meshswarm.cli.backup.secret import (
    VARIABLE,
    CaCertificate,
    EnvFile,
    PassphraseFile,
    SshKey,
    repository_of,
)
from meshswarm.cli.hosts.dialogue import (
    Addresses,
    Docker,
    Managers,
    SshConfig,
    WheelFolder,
    new_job,
    opened,
)
from meshswarm.cli.nodes.new_node import (
    Config,
    DataDir,
    NodeName,
    Place,
    Runtimes,
    address_of,
    checked_runtimes,
    place_of,
    start_detached,
)
from meshswarm.cli.terminal.options import WAIT_S, Detach, Options, Output, Timeout, options_of
from meshswarm.errors import Conflict
from meshswarm.formats.wording import count, span, utc_time
from meshswarm.pacing import wall_clock
lazy from meshswarm.actions.backups import rebuilding
lazy from meshswarm.actions.backups.rebuilding import saved_state
lazy from meshswarm.actions.hosts.host import Host
lazy from meshswarm.actions.hosts.layout import DATA
lazy from meshswarm.cli.backup.cluster_backup import ORIGIN, begin_with, origin_of, read_with
lazy from meshswarm.cli.backup.rows import restore_listing
lazy from meshswarm.cli.contexts.connection import ask
lazy from meshswarm.cli.hosts.over_ssh import Choices, form_cluster
lazy from meshswarm.cli.terminal.messages import confirm, say
lazy from meshswarm.cli.terminal.output import show, show_result
lazy from meshswarm.cli.terminal.progress import printing
lazy from meshswarm.cli.terminal.whole_file import STDOUT, check_target
lazy from meshswarm.contexts import named
lazy from meshswarm.contexts.files import named_contexts, named_folder
lazy from meshswarm.contexts.line import context_in
lazy from meshswarm.features.backup.keys import BackupSecret
lazy from meshswarm.model.backup_messages import Repository
lazy from meshswarm.settings import load_settings
lazy from meshswarm.store.lookups.backups import RESUME, is_held
lazy from meshswarm.store.lookups.ports import pool_of

_OF_CLUSTER = ("passphrase_file", "env_file", "ssh_key", "cacert", "address", "runtime")
_OF_THIS_HOST = ("name", "config", "data_dir")
_OF_SSH = ("managers", "docker", "wheels", "ssh_config")

Names = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="NAME [COPY]",
        help="The service, or a volume, path or whole stack; then a name from `backup ls`, a tar "
        "file, or - for standard input. With --cluster: the new hosts as USER@HOST, or none for "
        "this host.",
    ),
]
Target = Annotated[
    str | None,
    typer.Option(
        "--node", metavar="NODE", help="Put a new volume, or a lost node's data, on this node."
    ),
]
Cluster = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        metavar="REPOSITORY",
        help="Bring back the whole cluster on empty hosts. Only this takes the options for hosts.",
    ),
]
Into = Annotated[
    str | None,
    typer.Option(
        "--into", metavar="NAME", help="Restore into this volume, service or stack instead."
    ),
]
Paths = Annotated[
    list[str] | None,
    typer.Option(
        "--path",
        metavar="PATH",
        help="Restore only this file or folder, by its path in the container. Repeat it for more.",
    ),
]
To = Annotated[
    Path | None,
    typer.Option(
        "--to", metavar="FILE", help="Write a tar file, and change no data; - is standard output."
    ),
]
VolumeOnly = Annotated[
    bool,
    typer.Option(
        "--volume-only",
        help="Fill just this volume from a file, even before the first deploy. No dump is "
        "imported, and the command does not wait for services.",
    ),
]


def restore(
    ctx: typer.Context,
    names: Names = None,
    at: At = None,
    node: Target = None,
    cluster: Cluster = None,
    passphrase_file: PassphraseFile = None,
    env_file: EnvFile = None,
    ssh_key: SshKey = None,
    cacert: CaCertificate = None,
    address: Addresses = None,
    runtime: Runtimes = None,
    name: NodeName = None,
    config: Config = None,
    data_dir: DataDir = None,
    managers: Managers = None,
    docker: Docker = False,
    wheels: WheelFolder = None,
    ssh_config: SshConfig = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask first.")] = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    into: Into = None,
    path: Paths = None,
    to: To = None,
    volume_only: VolumeOnly = False,
) -> None:
    """Bring back a service's data, or the whole cluster.

    If the service's node is down, the data goes to another node. Data that is replaced is
    retained. The command ends when the services run. With --cluster, run it again to continue.

    Example: `meshswarm backup restore shop_db --at 'yesterday 14:00'`
    """
    options = options_of(ctx, output)
    _check_options(ctx)
    if cluster is None:
        if not names or len(names) > 2:
            raise typer.BadParameter("name one service, or use --cluster", param_hint="NAME")
        copy = next(iter(names[1:]), None)
        asked = Asked(name=names[0], copy=copy, at=at, paths=path or (), node=node, into=into)
        if to is not None:
            _export(options, asked, to)
            return
        asked, wait_s = evolve(asked, is_volume_only=volume_only), None if detach else timeout
        show(options, restore_listing(*restore_data(options, asked, yes=yes, wait_s=wait_s)))
        return
    chosen = Choices(
        wheels=wheels,
        ssh_config=ssh_config,
        timeout_s=timeout,
        yes=yes,
        dry_run=False,
        docker=docker,
        runtimes=checked_runtimes(runtime),
        addresses=address or (),
    )
    until_ms = until_of(at, wall_clock.now_ms())
    repository = repository_of(cluster, passphrase_file, env_file, ssh_key, cacert, is_new=False)
    rebuilder = Rebuilder(options, repository, until_ms, chosen)
    if names:
        rebuilder.over_ssh(names, managers)
    else:
        rebuilder.on_this_host(place_of(name, config, data_dir, runtime))


def _export(options: Options, asked: Asked, path: Path) -> None:
    if path != STDOUT and path.is_file():
        raise Conflict(f"{path} exists", hint="name another file, or remove this one")
    check_target(path, force=False)
    total = export(options, asked, path)
    if str(path) not in ("-", "/dev/stdout"):
        show_result(options, {"file": str(path), "size_bytes": total})


def _check_options(ctx: typer.Context) -> None:
    """Refuse the options that belong to another form of the command."""
    if ctx.params["cluster"] is None:
        _refuse(ctx, (*_OF_CLUSTER, *_OF_THIS_HOST, *_OF_SSH), "needs --cluster")
        if ctx.params["to"]:
            _refuse(ctx, ("into", "detach"), "does not go with --to")
        if ctx.params["volume_only"]:
            _refuse(ctx, ("at", "into", "path", "to"), "does not go with --volume-only")
        if len(ctx.params["names"] or ()) > 1:
            _refuse(ctx, ("at",), "does not go with the name of a copy")
        return
    _refuse(
        ctx, ("node", "detach", "into", "path", "to", "volume_only"), "does not go with --cluster"
    )
    if ctx.params["names"]:
        _refuse(ctx, _OF_THIS_HOST, "is only for a restore on this host")
        return
    _refuse(ctx, _OF_SSH, "needs hosts as USER@HOST")
    if len(ctx.params["address"] or ()) > 1:
        raise typer.BadParameter("this host has one address", param_hint="--address")


def _refuse(ctx: typer.Context, parameters: tuple[str, ...], why: str) -> None:
    if given := [parameter.replace("_", "-") for parameter in parameters if ctx.params[parameter]]:
        raise typer.BadParameter(f"this option {why}", param_hint=f"--{given[0]}")


# --- `--cluster`: begin a cluster from its repository, and fill it --------------------------------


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
