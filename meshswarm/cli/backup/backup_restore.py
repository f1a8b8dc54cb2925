"""`meshswarm backup restore`: bring data back from any copy, or a cluster from the repository."""

from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.backup.choosing import Asked, At, until_of
from meshswarm.cli.backup.data_restore import export, restore_data
from meshswarm.cli.backup.login import CaCertificate, EnvFile, SshKey, repository_of
from meshswarm.cli.backup.secret import PassphraseFile
from meshswarm.cli.hosts.dialogue import Addresses, Docker, Managers, SshConfig, WheelFolder
from meshswarm.cli.nodes.new_node import (
    Config,
    DataDir,
    NodeName,
    Runtimes,
    checked_runtimes,
    place_of,
)
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Timeout, options_of
from meshswarm.pacing import wall_clock
lazy from meshswarm.cli.backup.backup_restore_cluster import Rebuilder
lazy from meshswarm.cli.hosts.over_ssh import Choices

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
        asked = Asked(
            name=names[0], copy=next(iter(names[1:]), None), at=at, paths=path or (), node=node
        )
        if to is not None:
            export(options, asked, to)
        else:
            restore_data(options, asked, into, yes=yes, wait_s=None if detach else timeout)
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


def _check_options(ctx: typer.Context) -> None:
    """Refuse the options that belong to another form of the command."""
    if ctx.params["cluster"] is None:
        _refuse(ctx, (*_OF_CLUSTER, *_OF_THIS_HOST, *_OF_SSH), "needs --cluster")
        if ctx.params["to"]:
            _refuse(ctx, ("into", "detach"), "does not go with --to")
        if len(ctx.params["names"] or ()) > 1:
            _refuse(ctx, ("at",), "does not go with the name of a copy")
        return
    _refuse(ctx, ("node", "detach", "into", "path", "to"), "does not go with --cluster")
    if ctx.params["names"]:
        _refuse(ctx, _OF_THIS_HOST, "is only for a restore on this host")
        return
    _refuse(ctx, _OF_SSH, "needs hosts as USER@HOST")
    if len(ctx.params["address"] or ()) > 1:
        raise typer.BadParameter("this host has one address", param_hint="--address")


def _refuse(ctx: typer.Context, parameters: tuple[str, ...], why: str) -> None:
    if given := [parameter.replace("_", "-") for parameter in parameters if ctx.params[parameter]]:
        raise typer.BadParameter(f"this option {why}", param_hint=f"--{given[0]}")
