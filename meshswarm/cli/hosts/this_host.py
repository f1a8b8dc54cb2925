"""`meshswarm install` and `meshswarm uninstall`: put the program on this host, or take it away."""

import os
import shlex
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.hosts import health, steps
from meshswarm.actions.hosts.host import Host, Plan, refuse, words_of
from meshswarm.actions.hosts.layout import DATA, HOME
from meshswarm.actions.hosts.shell import Passwords, Shell
from meshswarm.actions.hosts.uninstall import (
    BACKUPS,
    against_uninstall,
    against_unknown_state,
    pools_left,
    removal,
)
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.hosts.dialogue import (
    Docker,
    DryRun,
    WheelFolder,
    Yes,
    agree,
    ask_password,
    new_job,
)
from meshswarm.cli.nodes.node_home import require_linux
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options, options_of
from meshswarm.contexts.connection import context_for
from meshswarm.errors import Denied, Unavailable
from meshswarm.node.start import RosterFile
from meshswarm.settings import AgentSection, Settings, load_settings
from meshswarm.store.view import Table, View
lazy from meshswarm.node.mirror_leftovers import other_users


def install(
    docker: Docker = False, wheels: WheelFolder = None, yes: Yes = False, dry_run: DryRun = False
) -> None:
    """Install this build on this host, with its packages.

    The command shows its plan first, and uses sudo unless you are root. If the host's node runs, it
    restarts with this build, and its tasks keep running.

    Example: `meshswarm install --docker`
    """
    require_linux()
    job = new_job(wheels, docker=docker)
    host = Host(Shell(), Passwords(ask_password, job.tell))
    refuse((host, reason) for reason in health.against_install(host.facts, job.goal))
    planner = partial(steps.install, goal=job.goal)
    warnings = [*health.cautions(host.facts), *health.docker_cautions(host.facts, job.goal)]
    plan = Plan(steps={host.name: words_of(planner(host.facts))}, warnings=warnings)
    if agree(plan, yes=yes, dry_run=dry_run):
        host.carry_out(planner, job)
        if host.facts.node is None:
            say("Next, as root: `meshswarm cluster init`, or `meshswarm node join TOKEN`")


def uninstall(
    ctx: typer.Context,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Also uninstall a member of a cluster, such as one whose other hosts are gone. "
            "Its containers end, and the cluster sees a lost host.",
        ),
    ] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
) -> None:
    """Remove the node, its state and the program from this host.

    Volumes and their backups stay, and so do images and the packages of the system. A host that is
    still a member of a cluster must leave it first.

    Example: `meshswarm uninstall --dry-run`
    """
    require_linux()
    if os.geteuid() != 0:
        raise Denied("only root can uninstall meshswarm", hint="sudo meshswarm uninstall")
    job, host = new_job(None, docker=False), Host(Shell(), Passwords(ask_password))
    data_dir, warnings, reasons = DATA, [], list(against_unknown_state(host.facts))
    pools = AgentSection().volume_pool_dir
    if host.facts.node is not None:
        settings = load_settings(Path(host.facts.config), {})
        data_dir = str(settings.node.data_dir)
        pools = settings.agent.volume_pool_dir
        with suppress(Unavailable):  # the removal asks again
            refuse((host, reason) for reason in other_users(settings))
        stored = RosterFile(settings.node.data_dir).load()
        if stored is None or not stored.roster.is_removed:
            view = None if force else _view(options_of(ctx, None), settings)
            reasons += against_uninstall(settings.node.name, view)
            warnings.append("this node's copy of the cluster's state and secrets is deleted")
    warnings += pools_left(pools)
    refuse((host, f"{reason}; `--force` skips this check") for reason in reasons if not force)
    clear = shlex.join([sys.executable, "-P", "-m", "meshswarm.node.clear_host", host.facts.config])
    planner = partial(removal, data_dir=data_dir, clear=clear)
    plan = Plan(steps={host.name: words_of(planner(host.facts))}, warnings=warnings)
    if agree(plan, yes=yes, dry_run=dry_run):
        host.carry_out(planner, job)
        say("Volumes stay, and so do images and the system's packages: see `docker volume ls`.")
        if os.path.exists(BACKUPS):
            say(f"The backups of volumes stay in {BACKUPS}.")
        if os.path.isdir(DATA) and (others := sorted(set(os.listdir(DATA)) - {"agent"})):
            say(f"These stay in {DATA} too: {', '.join(others)}.")
        if data_dir != DATA:
            say(f"The data directory {data_dir} stays too, because it is not the usual one.")
        if not sys.prefix.startswith(HOME):
            say(f"The program in {sys.prefix} stays: remove it with the tool that installed it.")


def _view(options: Options, settings: Settings) -> View | None:
    """Return the nodes and services of this node's cluster, or None if it cannot be asked."""
    context = context_for(settings.cluster.id, options.context)
    if context is None:
        return None
    try:
        return ask(
            evolve(options, context=context),
            lambda client: client.read(Table.NODES, Table.SERVICES, Table.JOBS),
        )
    except Unavailable:
        return None
