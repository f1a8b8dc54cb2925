"""`meshswarm cluster create`, `node add` and `cluster upgrade`: change hosts over SSH."""

from typing import Annotated

import typer

from meshswarm.cli.hosts.dialogue import (
    NODE_S,
    Addresses,
    Docker,
    DryRun,
    Managers,
    NetworkPool,
    NodeTimeout,
    SshConfig,
    WheelFolder,
    Yes,
)
from meshswarm.cli.nodes.new_node import (
    Address,
    NoStandby,
    Runtimes,
    Witness,
    checked_runtimes,
    refuse_beside_witness,
)
from meshswarm.cli.terminal.options import Seconds, options_of
lazy from meshswarm.cli.hosts.over_ssh import (
    Choices,
    add_node,
    convert_volumes,
    create_cluster,
    reboot_cluster,
    upgrade_cluster,
)


def create(
    ctx: typer.Context,
    hosts: Annotated[
        list[str],
        typer.Argument(
            metavar="USER@HOST...", help="The hosts, as you name them to ssh; managers first."
        ),
    ],
    cluster: Annotated[
        str,
        typer.Option("--cluster", metavar="NAME", help="The name of the cluster and its context."),
    ] = "meshswarm",
    managers: Managers = None,
    address: Addresses = None,
    runtime: Runtimes = None,
    docker: Docker = False,
    wheels: WheelFolder = None,
    ssh_config: SshConfig = None,
    timeout: NodeTimeout = NODE_S,
    yes: Yes = False,
    dry_run: DryRun = False,
    network_pool: NetworkPool = None,
    no_standby: NoStandby = False,
    witness: Annotated[
        str | None,
        typer.Option(
            "--witness",
            metavar="USER@HOST",
            help="Add this host as a manager that only votes, without Docker and tasks. With it, "
            "two servers survive the loss of one. With `--address`, give its address last.",
        ),
    ] = None,
) -> None:
    """Install meshswarm on hosts over SSH, and make a cluster of them.

    The command checks the hosts and shows its plan first. After a failure, run it again. It ends by
    trying the overlay between all hosts. Commands on this machine then use the new cluster.

    Example: `meshswarm cluster create root@a root@b root@c --docker`
    """
    chosen = Choices(
        wheels=wheels,
        ssh_config=ssh_config,
        timeout_s=timeout,
        yes=yes,
        dry_run=dry_run,
        docker=docker,
        runtimes=checked_runtimes(runtime),
        addresses=address or (),
        pool=network_pool or "",
        standby=not no_standby,
        witness=witness or "",
    )
    create_cluster(options_of(ctx, None), hosts, cluster, managers, chosen)


def add(
    ctx: typer.Context,
    host: Annotated[
        str, typer.Argument(metavar="USER@HOST", help="The host, as you name it to ssh.")
    ],
    manager: Annotated[
        bool, typer.Option("--manager", help="Add the host as a manager, not as a worker.")
    ] = False,
    address: Address = None,
    runtime: Runtimes = None,
    docker: Docker = False,
    wheels: WheelFolder = None,
    ssh_config: SshConfig = None,
    timeout: NodeTimeout = NODE_S,
    yes: Yes = False,
    dry_run: DryRun = False,
    witness: Witness = False,
) -> None:
    """Install meshswarm on a host over SSH, and let it join.

    The command checks the host and shows its plan first. After a failure, run it again. It ends by
    trying the overlay between this host and the others.

    Example: `meshswarm node add root@d --docker`
    """
    if witness:
        refuse_beside_witness(runtime=runtime, docker=docker)
    chosen = Choices(
        wheels=wheels,
        ssh_config=ssh_config,
        timeout_s=timeout,
        yes=yes,
        dry_run=dry_run,
        docker=docker,
        runtimes=checked_runtimes(runtime),
        addresses=[address] if address else (),
        witness=host if witness else "",
    )
    add_node(options_of(ctx, None), host, manager or witness, chosen)


KnownHosts = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[USER@HOST]...",
        help="The hosts, as you name them to ssh.",
        show_default="all that this machine has created, added or upgraded",
    ),
]


def upgrade(
    ctx: typer.Context,
    hosts: KnownHosts = None,
    volumes: Annotated[
        bool,
        typer.Option(
            "--volumes",
            help="Only convert the volume groups of release 0.6, after an upgrade by hand.",
        ),
    ] = False,
    wheels: WheelFolder = None,
    ssh_config: SshConfig = None,
    timeout: NodeTimeout = NODE_S,
    yes: Yes = False,
    dry_run: DryRun = False,
) -> None:
    """Roll this build over the hosts by SSH, one at a time.

    Tasks keep running. Workers come first, and the leader last. The command stops at the first node
    that does not work again, and prints how to roll back. Then it converts the volume groups of
    release 0.6, which restarts their tasks once.

    Example: `meshswarm cluster upgrade --dry-run`
    """
    chosen = Choices(
        wheels=wheels, ssh_config=ssh_config, timeout_s=timeout, yes=yes, dry_run=dry_run
    )
    if not volumes:
        upgrade_cluster(options_of(ctx, None), hosts or (), chosen)
    elif hosts or wheels or ssh_config:
        raise typer.BadParameter("--volumes takes no hosts, --wheels or --ssh-config")
    else:
        convert_volumes(options_of(ctx, None), chosen)


def reboot(
    ctx: typer.Context,
    hosts: KnownHosts = None,
    if_needed: Annotated[
        bool, typer.Option("--if-needed", help="Reboot only the hosts whose updates ask for it.")
    ] = False,
    ssh_config: SshConfig = None,
    timeout: NodeTimeout = Seconds(900),
    yes: Yes = False,
    dry_run: DryRun = False,
) -> None:
    """Reboot the hosts by SSH, one at a time.

    Tasks and databases with a standby move away first. Before the next host, the command waits for
    all nodes, replicas and copies. It stops at the first host that does not return.

    Example: `meshswarm cluster reboot --if-needed`
    """
    chosen = Choices(
        wheels=None, ssh_config=ssh_config, timeout_s=timeout, yes=yes, dry_run=dry_run
    )
    reboot_cluster(options_of(ctx, None), hosts or (), chosen, if_needed=if_needed)
