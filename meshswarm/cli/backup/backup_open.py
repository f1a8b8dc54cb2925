"""`meshswarm backup open`: run a command in a service that runs on a copy of its data."""

import re
from collections.abc import Sequence
from typing import Annotated

import typer

from meshswarm.actions.backups import opening, restoring
from meshswarm.cli.backup.choosing import Asked, At, chosen
from meshswarm.cli.backup.data_restore import comment_on_choice
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.tasks import execute
from meshswarm.cli.tasks.execute import Interactive, NoTty, Tty, User, Variables, Workdir
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import options_of
from meshswarm.client import Client
from meshswarm.features.backup.decide.copies import is_in_use
from meshswarm.features.backup.decide.uses import plan_open
from meshswarm.formats.wording import listed
from meshswarm.store.lookups.volume_transfers import name_of

SHELL = ("sh", "-c", "command -v bash >/dev/null && exec bash; exec sh")

_COPY = re.compile(r"(snapshot|replaced|file|kept)-|(.*-)?\d{8}T\d")
"""Tells the name of a copy from a command."""


class CommandAfterCopy(execute.CommandAtEnd):
    """A command that takes the name of a copy between the service and the program."""

    def is_own_argument(self, word: str, own: Sequence[str], before: Sequence[str]) -> bool:
        """Return whether the word names the service or, in place of `--at`, the copy."""
        has_at = any(other.partition("=")[0] == "--at" for other in before)
        return not own or (len(own) == 1 and not has_at and _COPY.match(word) is not None)


def open_(
    ctx: typer.Context,
    name: Annotated[
        str, typer.Argument(metavar="SERVICE", help="The service, or one of its volumes.")
    ],
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[COMMAND...]", help="The command to run, in place of a shell."),
    ] = None,
    at: At = None,
    no_start: Annotated[
        bool,
        typer.Option("--no-start", help="Mount the data, but do not start the service's program."),
    ] = False,
    node: Annotated[
        str | None, typer.Option("--node", metavar="NODE", help="Open the copy on this node.")
    ] = None,
    interactive: Interactive = False,
    terminal: Tty = False,
    no_terminal: NoTty = False,
    user: User = "",
    variables: Variables = None,
    workdir: Workdir = "",
) -> None:
    """Start a service on a copy of its data, and run a command there.

    The live service is not touched. The copy runs without a network, with the image and secrets
    of its time. It is removed when the command ends, with all that was written to it.

    Example: `meshswarm backup open db --at 'yesterday 14:00' -- psql -U postgres`
    """
    words, flags = list(command or ()), "i" * interactive + "t" * terminal + "T" * no_terminal
    if at is not None and len(ctx.meta[execute.ARGUMENTS]) > 1:
        raise typer.BadParameter(f"it does not go with the copy {words[0]}", param_hint="--at")
    if at is None and words and _COPY.match(words[0]):
        at, words = words[0], words[2:] if words[1:2] == ["--"] else words[1:]
    request = execute.command_request(tuple(words) or SHELL, flags, user, variables, workdir)

    async def work(client: Client) -> int:
        view, choice = await chosen(client, Asked(name=name, at=at, node=node))
        plan = plan_open(view, choice, is_idle=no_start)
        node_name = name_of(view, plan.node_id)
        say(f"{plan.title}: opening {restoring.copy_in_words(view, plan)} on {node_name}")
        comment_on_choice(view, choice, [plan])
        own = (
            data
            for data in choice.sources
            if is_in_use(view, data) and plan.trials[0] in data.slots
        )
        if missing := sorted({data.name for data in own} - set(plan.names)):
            say(f"note: this copy has no data of {listed(missing)}")
        if plan.opening and plan.opening.is_idle and not no_start:
            say(f"note: {plan.title} cannot run alone on this copy, so you get only its files")
        async with opening.opened(client, plan, say_notice) as row:
            return await execute.attach(client, *await opening.trial_task(client, row), request)

    raise typer.Exit(ask(options_of(ctx), work))
