"""Open hosts, show a plan, and ask the user for passwords and consent."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from getpass import getpass
from pathlib import Path

from meshswarm.actions.hosts.build import Wheels, this_build
from meshswarm.actions.hosts.host import Host, Job, Plan, refuse, repeated
from meshswarm.actions.hosts.layout import example_text
from meshswarm.actions.hosts.shell import Passwords, over_ssh
from meshswarm.actions.hosts.steps import Goal
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.question import agrees
from meshswarm.errors import Denied, Invalid, MeshswarmError


def new_job(wheels: Path | None, *, docker: bool) -> Job:
    """Return the job that brings this build to hosts."""
    build = this_build()
    goal = Goal(build=build.name, unit=example_text("meshswarm.service"), docker=docker)
    return Job(goal=goal, wheels=Wheels(build, wheels), tell=say_notice)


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
        shells = [stack.enter_context(over_ssh(one, config)) for one in destinations]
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
        say(f"warning: {warning}")
    if dry_run or yes or not any(plan.steps.values()):
        return not dry_run
    if not sys.stdin.isatty():
        raise Invalid("nothing was changed: there is no terminal to ask on", hint="add --yes")
    if not agrees("Carry out this plan?"):
        raise MeshswarmError("nothing was changed")
    return True
