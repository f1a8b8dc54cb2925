"""The options, the questions and the output of the commands that set hosts up."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from getpass import getpass
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.actions.hosts.build import Archives, this_build
from meshswarm.actions.hosts.host import Host, HostsJob, Plan, refuse, repeated
from meshswarm.actions.hosts.layout import example_text
from meshswarm.actions.hosts.shell import Passwords, over_ssh
from meshswarm.actions.hosts.steps import SoftwareGoal
from meshswarm.cli.terminal.messages import agrees, say, say_notice, say_wrapped
from meshswarm.cli.terminal.options import Seconds, seconds_of
from meshswarm.errors import Denied, Invalid, MeshswarmError
from meshswarm.model.network import DEFAULT_POOL, check_pool


def new_job(wheels: Path | None, *, docker: bool) -> HostsJob:
    """Return the job that brings this build to hosts."""
    build = this_build()
    goal = SoftwareGoal(build=build.name, unit=example_text("meshswarm.service"), docker=docker)
    return HostsJob(goal=goal, archives=Archives(build, wheels), tell=say_notice)


def ask_password(host: str) -> str:
    """Return the password for sudo, from the terminal or else from a line of standard input."""
    if sys.stdin.isatty():
        with suppress(EOFError):  # Ctrl-D
            return getpass(f"Password for sudo on {host}: ")
    elif line := sys.stdin.readline(1_000):
        return line.removesuffix("\n")
    raise Denied(
        "sudo needs the right password",
        where=host,
        hint="run the command at a terminal, or write the password to its standard input",
    )


@contextmanager
def opened(destinations: Sequence[str], config: Path | None) -> Iterator[list[Host]]:
    """Yield these hosts with their facts. Their connections last as long as the block."""
    passwords = Passwords(ask_password, say_notice)
    with ExitStack() as stack:
        shells = [
            stack.enter_context(over_ssh(destination, config)) for destination in destinations
        ]
        hosts = []
        for shell in shells:
            say(f"{shell.name}: look at the host")
            hosts.append(Host(shell, passwords))
        refuse(repeated(hosts))
        try:
            yield hosts
        except KeyboardInterrupt:
            say("interrupted: a step that has begun may still end; the same command continues")
            raise


def agree(plan: Plan, *, yes: bool, dry_run: bool) -> bool:
    """Print the plan, and return whether to carry it out.

    :raises MeshswarmError: if the user does not agree, or cannot be asked.
    """
    for host, steps in plan.steps.items():
        print(f"{host}:", *(f"  - {step}" for step in steps or ["nothing to do"]), sep="\n")
    sys.stdout.flush()
    for warning in plan.warnings:
        say_wrapped(f"warning: {warning}")
    if dry_run or yes or not any(plan.steps.values()):
        return not dry_run
    if not sys.stdin.isatty():
        raise Invalid("nothing was changed: there is no terminal to ask on", hint="add --yes")
    if not agrees("Carry out this plan?"):
        raise MeshswarmError("nothing was changed")
    return True


def _pool_of(text: str) -> str:
    try:
        check_pool(text)
    except ValueError as error:
        raise typer.BadParameter(f"write an IPv4 range such as {DEFAULT_POOL}: {error}") from error
    return text


Yes = Annotated[bool, typer.Option("--yes", "-y", help="Carry out the plan without asking.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")]
Docker = Annotated[
    bool, typer.Option("--docker", help="Install the distribution's Docker where there is none.")
]
WheelFolder = Annotated[
    Path | None,
    typer.Option(
        "--wheels",
        metavar="FOLDER",
        exists=True,
        file_okay=False,
        resolve_path=True,
        help="Take Python, restic and the wheels for the hosts from this folder.",
        show_default="from conda-forge and this machine's package index",
    ),
]
SshConfig = Annotated[
    Path | None,
    typer.Option(
        "--ssh-config",
        metavar="FILE",
        exists=True,
        dir_okay=False,
        resolve_path=True,
        help="Let ssh read this file. Later commands for the cluster use it too.",
        show_default="~/.ssh/config",
    ),
]
Managers = Annotated[
    int | None,
    typer.Option(
        "--managers",
        min=1,
        max=9,
        metavar="N",
        help="How many of the hosts become managers.",
        show_default="3, or 1 with fewer hosts",
    ),
]
Addresses = Annotated[
    list[str] | None,
    typer.Option(
        "--address",
        metavar="HOST[:PORT]",
        help="The address at which the others reach a host. Give one for each, in their order.",
        show_default="found out",
    ),
]
NetworkPool = Annotated[
    str | None,
    typer.Option(
        "--network-pool",
        parser=_pool_of,
        metavar="RANGE",
        help="Give containers their addresses from this range. No host may have a route into it.",
        show_default=DEFAULT_POOL,
    ),
]
NodeTimeout = Annotated[
    float,
    typer.Option(
        "--timeout",
        parser=seconds_of,
        metavar="DURATION",
        help="Stop if a node does not work this long after its start, such as 90s or 5m.",
    ),
]

NODE_S = Seconds(180)
