"""`meshswarm node promote`, `demote`, `leave` and `rm`: change who belongs to the cluster."""

import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.events import Effects
from meshswarm.actions.nodes.members import remove_nodes, set_role, tell_kept
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.nodes.node_home import settings_file
from meshswarm.cli.terminal.arguments import Nodes, ThisNode
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import (
    Format,
    NoWait,
    Options,
    Output,
    Seconds,
    Timeout,
    options_of,
)
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.rows import effects
from meshswarm.contexts.connection import context_for, doubt_managers
from meshswarm.contexts.line import is_node_file
from meshswarm.model.node import NodeRole
from meshswarm.node.leave_request import ask_to_leave
from meshswarm.settings import load_settings
lazy from meshswarm.actions.hosts.uninstall import pools_left
lazy from meshswarm.node.start import RosterFile, start_of

WAIT_S = Seconds(120)
"""How long these commands wait by default."""

COMPLETED = {"to be manager": "promoted", "to be worker": "demoted", "leaving": "removed"}
"""The word that a table shows for each effect once the change is complete."""


def promote(
    ctx: typer.Context,
    nodes: Nodes,
    detach: NoWait = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Turn workers into managers, and wait until they vote.

    A new manager first copies the log. Three managers survive the loss of one, and five the loss of
    two.

    Example: `meshswarm node promote n4`
    """
    action = partial(set_role, names=nodes, role=NodeRole.MANAGER)
    _carry_out(options_of(ctx, output), action, detach, timeout)


def demote(
    ctx: typer.Context,
    nodes: Nodes,
    detach: NoWait = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Turn managers into workers, and wait until they are.

    The command is refused if too few managers would be left for a quorum. A leader hands leadership
    over first.

    Example: `meshswarm node demote n1`
    """
    action = partial(set_role, names=nodes, role=NodeRole.WORKER)
    _carry_out(options_of(ctx, output), action, detach, timeout)


def remove(
    ctx: typer.Context,
    nodes: Nodes,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Also remove nodes that are not down. Their tasks get a minute to move to other "
            "nodes. Unlike `node leave`, this waits no longer than that for new standby copies.",
        ),
    ] = False,
    detach: NoWait = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Remove nodes that are gone for good.

    Their keys can never connect again. A host that is to come back joins with a new key.

    Example: `meshswarm node rm n4`
    """
    action = partial(remove_nodes, names=nodes, force=force)
    _carry_out(options_of(ctx, output), action, detach, timeout)


def leave(
    ctx: typer.Context,
    config: ThisNode = None,
    detach: NoWait = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Take the node of this host out of the cluster.

    Its tasks move to other nodes within a minute, other nodes replace its standby copies, and then
    its process ends. If a task has its volumes here without a standby, the command says so and
    ends, and the node leaves after `meshswarm volume move`. This needs no client context, and
    ignores those of other clusters.

    Example: `meshswarm node leave`
    """
    options = options_of(ctx, output)
    settings = load_settings(settings_file(config), os.environ)
    own = settings.me
    for note in pools_left(settings.agent.volume_pool_dir):
        say(note)
    context = context_for(settings.cluster.id, options.context)
    if context is None or is_node_file(context):  # the key of root would end with the node
        start_of(settings, RosterFile(settings.node.data_dir).load())  # refuse a removed node
        kept = ask_to_leave(settings.node.data_dir, own.name, timeout, wait=not detach)
        tell_kept(kept, detach, say_notice)
        _show(options, [(own.name, "leaving")], is_complete=not detach)
        return
    action = partial(remove_nodes, names=[own.name], force=True, is_willing=True)
    _carry_out(evolve(options, context=context), action, detach, timeout)


def _carry_out(
    options: Options, action: Callable[..., Awaitable[Effects]], detach: bool, timeout_s: float
) -> None:
    done = ask(options, partial(action, wait_s=None if detach else timeout_s, tell=say_notice))
    doubt_managers()
    _show(options, done, is_complete=not detach)


def _show(options: Options, done: Sequence[tuple[str, str]], *, is_complete: bool) -> None:
    """Print the effects. Programs get the store's words, whether or not the command waited."""
    if is_complete and options.format in (Format.TABLE, Format.WIDE):
        done = [(name, COMPLETED.get(effect, effect)) for name, effect in done]
    show(options, effects(done))
