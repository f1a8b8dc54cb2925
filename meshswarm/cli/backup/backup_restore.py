"""`meshswarm backup restore`: bring data back from the repository."""

import re
from typing import Annotated

import typer

from meshswarm.actions.backups import restoring
from meshswarm.actions.events import Tell
from meshswarm.cli.backup.login import CaCertificate, EnvFile, SshKey, repository_of
from meshswarm.cli.backup.rows import restore_listing
from meshswarm.cli.backup.secret import PassphraseFile
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.hosts.dialogue import Addresses, Docker, Managers, SshConfig, WheelFolder
from meshswarm.cli.nodes.new_node import Config, DataDir, NodeName, Runtimes
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Options, Output, Timeout, options_of
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.progress import act
from meshswarm.cli.terminal.timestamps import instant_of
from meshswarm.client import Client
from meshswarm.formats.wording import listed, span
from meshswarm.pacing import wall_clock
from meshswarm.store.view import Table

STATUS = "meshswarm backup status"

_OF_CLUSTER = ("passphrase_file", "env_file", "ssh_key", "cacert", "address", "runtime")
_OF_THIS_HOST = ("name", "config", "data_dir")
_OF_SSH = ("managers", "docker", "wheels", "ssh_config")

Names = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="NAME",
        help="The service, or a volume, path or whole stack. With --cluster: the new hosts as "
        "USER@HOST, or none for this host.",
    ),
]
Target = Annotated[
    str | None,
    typer.Option("--node", metavar="NODE", help="The node that takes a lost node's place."),
]
Cluster = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        metavar="REPOSITORY",
        help="Bring back the whole cluster on empty hosts. The options before --yes need it.",
    ),
]
At = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help="Take the newest backup up to this time: a name from `backup ls`, a date with its "
        "time, or an age such as 36h.",
        show_default="now",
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
) -> None:
    """Bring back a service's data, or the whole cluster.

    If the service's node is down, the data goes to another node. Data that is replaced is kept
    aside. The command ends when the services run. With --cluster, run it again to continue.

    Example: `meshswarm backup restore shop_db --at 2030-01-31T12:00`
    """
    options, until_ms = options_of(ctx, output), until_of(at, wall_clock.now_ms())
    _check_options(ctx)
    if cluster is None:
        if not names or len(names) > 1:
            raise typer.BadParameter("name one service, or use --cluster", param_hint="NAME")
        _restore_data(options, names[0], until_ms, node, yes=yes, detach=detach, timeout=timeout)
        return
    from meshswarm.cli.backup.backup_restore_cluster import Rebuilder
    from meshswarm.cli.hosts.over_ssh import Choices
    from meshswarm.cli.nodes.new_node import checked_runtimes, place_of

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
        return
    _refuse(ctx, ("node", "detach"), "does not go with --cluster")
    if ctx.params["names"]:
        _refuse(ctx, _OF_THIS_HOST, "is only for a restore on this host")
        return
    _refuse(ctx, _OF_SSH, "needs hosts as USER@HOST")
    if len(ctx.params["address"] or ()) > 1:
        raise typer.BadParameter("this host has one address", param_hint="--address")


def _refuse(ctx: typer.Context, parameters: tuple[str, ...], why: str) -> None:
    if given := [one.replace("_", "-") for one in parameters if ctx.params[one]]:
        raise typer.BadParameter(f"this option {why}", param_hint=f"--{given[0]}")


def _restore_data(
    options: Options,
    name: str,
    until_ms: int | None,
    node: str | None,
    *,
    yes: bool,
    detach: bool,
    timeout: float,
) -> None:
    now_ms = wall_clock.now_ms()
    view = ask(options, lambda client: client.read(*{*restoring.TABLES, Table.STACKS}))
    rows = restoring.planned(view, name, until_ms=until_ms, node=node)
    for line in (line for row in rows for line in restoring.described(view, row)):
        say(line)
    age = span(max(0, now_ms - min(view.backups[row.backup].started_at_ms for row in rows)))
    titles = listed(sorted({row.title for row in rows}))
    confirm(f"{titles} will run without the writes of the last {age}", "Restore?", yes=yes)

    async def work(client: Client, *, tell: Tell) -> None:
        if detach:
            await restoring.begin(client, rows)
        ended = (
            rows if detach else await restoring.restore(client, rows, timeout_s=timeout, tell=tell)
        )
        show(options, restore_listing(view, ended))

    act(options, work, STATUS)


def until_of(at: str | None, now_ms: int) -> int | None:
    """Return the last millisecond of the day, minute or second that `--at` names."""
    at_ms = instant_of(at, now_ms, "--at")
    if at is None or at_ms is None:
        return None
    if re.fullmatch(r"\d{4}-\d\d-\d\d", at):
        return at_ms + 24 * 3_600_000 - 1
    return at_ms + (59_999 if re.fullmatch(r".{11}\d\d:\d\d(Z|[+-].+)?", at) else 999)
