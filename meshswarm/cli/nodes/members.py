"""`meshswarm node promote`, `demote`, `leave` and `rm`: change who belongs to the cluster."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Annotated

import typer
from attrs import evolve

from meshswarm.calls.status_request import ask_each
from meshswarm.cli.cluster.status_tables import votes_of
from meshswarm.cli.contexts.connection import ask, context_for
from meshswarm.cli.contexts.known_managers import doubt_managers
from meshswarm.cli.contexts.own_node import is_node_file
from meshswarm.cli.nodes.node_home import settings_file
from meshswarm.cli.terminal.arguments import Nodes, ThisNode
from meshswarm.cli.terminal.messages import say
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
from meshswarm.client import Client
from meshswarm.control.nodes.kept_tasks import why_node_stays
from meshswarm.errors import Conflict, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.ids import NodeId
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.node.leave_request import ask_to_leave
from meshswarm.settings import load_settings
from meshswarm.store.commands import Command
from meshswarm.store.handlers.members import is_one_of_the_lost
from meshswarm.store.topics.members import RemoveMember, SetMemberRole
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.view import Table, View

if TYPE_CHECKING:
    Settle = Callable[[Client, Sequence[NodeId]], Awaitable[None]]
    """Waits for a condition that the state does not show."""

    Check = Callable[[Client], Awaitable[None]]
    """Raises an error if the nodes are not fit for the change."""

LOOK_S = 0.1
"""How often `promote` asks which managers vote."""

REACH_S = 5.0
"""How long a manager may take to find out whether it reaches a node."""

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
    _set_role(options_of(ctx, output), nodes, "manager", detach, timeout)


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
    _set_role(options_of(ctx, output), nodes, "worker", detach, timeout)


def remove(
    ctx: typer.Context,
    nodes: Nodes,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Also remove nodes that are not down. Their tasks get a minute to move to other "
            "nodes.",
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
    options = options_of(ctx, output)

    def made(view: View, name: str) -> Command:
        node_id = node_named(view, name)
        if node_id in view.members:
            is_lost = is_one_of_the_lost(view, node_id)
            return RemoveMember(member_id=node_id, force=force, is_lost=is_lost)
        return ForgetNode(node_id=node_id)  # managers of an earlier release have no members

    _carry_out(options, nodes, made, is_gone, detach, timeout)


def leave(
    ctx: typer.Context,
    config: ThisNode = None,
    detach: NoWait = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Take the node of this host out of the cluster.

    Its tasks move to other nodes within a minute, and then its process ends. If a task has its
    volumes here without a standby, the command says so and ends, and the node leaves after
    `meshswarm volume move`. This needs no client context, and ignores those of other clusters.

    Example: `meshswarm node leave`
    """
    from meshswarm.actions.hosts.uninstall import pools_left
    from meshswarm.node.roster_file import RosterFile
    from meshswarm.node.start import start_of

    options = options_of(ctx, output)
    settings = load_settings(settings_file(config), os.environ)
    own = settings.me
    for note in pools_left(settings.agent.volume_pool_dir):
        say(note)
    context = context_for(settings.cluster.id, options.context)
    if context is None or is_node_file(context):  # the key of root would end with the node
        start_of(settings, RosterFile(settings.node.data_dir).load())  # refuse a removed node
        kept = ask_to_leave(settings.node.data_dir, own.name, timeout, wait=not detach)
        _tell_kept(kept, detach)
        _show(options, [(own.name, "leaving")], is_complete=not detach)
        return
    _carry_out(
        evolve(options, context=context),
        [own.name],
        lambda view, name: RemoveMember(member_id=own.id, force=True),
        is_gone,
        detach,
        timeout,
    )


def _set_role(
    options: Options, nodes: Sequence[str], word: str, detach: bool, timeout_s: float
) -> None:
    role = NodeRole(word)

    def made(view: View, name: str) -> Command:
        node_id = node_named(view, name)
        member = view.members.get(node_id)
        if role is NodeRole.MANAGER and member is not None and not member.address:
            raise Conflict(
                f"{name} has no address on which the other managers could reach it",
                hint=f"on {name}, set `listen` under [mesh] and `address` in its row of [[peers]], "
                "and restart its node",
            )
        return SetMemberRole(node_id=node_id, role=role)

    _carry_out(
        options,
        nodes,
        made,
        lambda view, node: has_role(view, node, role),
        detach,
        timeout_s,
        _until_voting if role is NodeRole.MANAGER else None,
        (lambda client: _refuse_unreached(client, nodes)) if role is NodeRole.MANAGER else None,
    )


async def _refuse_unreached(client: Client, nodes: Sequence[str]) -> None:
    """Raise `Unavailable` if a manager does not reach one of these nodes, although it is up."""
    view = await client.read(Table.NODES, Table.MEMBERS)
    for name in nodes:
        node_id = node_named(view, name)
        member, node = view.members.get(node_id), view.nodes.get(node_id)
        if (
            member is None
            or not member.address
            or node is None
            or node.state is not NodeState.READY
        ):
            continue
        for manager, reason in await _unreached(client, node_id):
            raise Unavailable(
                f"{name} cannot become a manager: {manager} does not reach it at {member.address}",
                details=[reason],
                hint=f"open that port on {name}, or change its address: `meshswarm help hosts`",
            )


async def _unreached(client: Client, node_id: NodeId) -> list[tuple[str, str]]:
    """Return the managers that do not reach a node at its address, with their reasons.

    Managers that do not answer, or are of an earlier release, are left out.
    """

    async def ask(link: Link) -> tuple[str, str] | None:
        if link.peer.id == node_id:
            return None
        try:
            reply = await link.call(Lane.CONTROL, "reaches", node_id, timeout_s=REACH_S)
        except MeshswarmError:
            return None
        return (link.peer.name, str(reply.body)) if reply.body is not None else None

    return [answer for answer in await ask_each(client.links, ask) if answer is not None]


async def _until_voting(client: Client, nodes: Sequence[NodeId]) -> None:
    """Return once the leader counts the votes of these managers."""

    while True:
        votes = votes_of(await client.statuses())
        if all(votes.has(node_id) for node_id in nodes):
            return
        await asyncio.sleep(LOOK_S)


def node_named(view: View, text: str) -> NodeId:
    """Return the id of the node with this name or id, registered or not. Clients are no nodes.

    :raises NotFound: if there is none.
    """
    named = [
        one.id
        for one in view.members.values()
        if one.name == text and one.role is not MemberRole.CLIENT and not one.is_removed
    ]
    return named[0] if named and text not in view.node_ids else view.find_node(text).id


def has_role(view: View, node_id: NodeId, role: NodeRole) -> bool:
    """Return whether the node has started again in this role."""
    node = view.nodes.get(node_id)
    return node is not None and node.role is role


def is_gone(view: View, node_id: NodeId) -> bool:
    """Return whether the node is no member any more."""
    member = view.members.get(node_id)
    return member.is_removed if member is not None else node_id not in view.nodes


def _carry_out(
    options: Options,
    nodes: Sequence[str],
    make: Callable[[View, str], Command],
    is_done: Callable[[View, NodeId], bool],
    detach: bool,
    timeout_s: float,
    settle: "Settle | None" = None,
    check: "Check | None" = None,
) -> None:
    """Propose a command for each node, and wait until `is_done` holds for all of them.

    `check` comes before anything is proposed.
    """

    async def work(client: Client) -> list[tuple[str, str]]:
        if check is not None:
            await check(client)
        return await _change(client, nodes, make, is_done, detach, timeout_s, settle)

    done = ask(options, work)
    doubt_managers()
    _show(options, done, is_complete=not detach)


def _show(options: Options, done: Sequence[tuple[str, str]], *, is_complete: bool) -> None:
    """Print the effects. Programs get the store's words, whether or not the command waited."""
    if is_complete and options.format in (Format.TABLE, Format.WIDE):
        done = [(name, COMPLETED.get(effect, effect)) for name, effect in done]
    show(options, effects(done))


async def _change(
    client: Client,
    nodes: Sequence[str],
    make: Callable[[View, str], Command],
    is_done: Callable[[View, NodeId], bool],
    detach: bool,
    timeout_s: float,
    settle: "Settle | None",
) -> list[tuple[str, str]]:
    from meshswarm.actions.waiting.wait import TABLES

    tables = (Table.NODES, Table.MEMBERS)
    view = await client.read(*TABLES, Table.MEMBERS)
    commands = [(node_named(view, name), make(view, name)) for name in nodes]
    effects: list[tuple[str, str]] = []
    for _, command in commands:
        try:
            effects += (await client.propose(command)).effects
        except MeshswarmError:
            for name, effect in effects:  # these changes go on
                say(f"{name}: {effect}")
            raise
    leaving = (node_named(view, name) for name, effect in effects if effect == "leaving")
    _tell_kept([line for node_id in leaving for line in why_node_stays(view, node_id)], detach)
    if detach:
        return effects
    try:
        async with asyncio.timeout(timeout_s):
            async for view in client.watch(*tables):
                if all(is_done(view, node_id) for node_id, _ in commands):
                    break
            if settle is not None:
                await settle(client, [node_id for node_id, _ in commands])
    except TimeoutError:
        late = [
            name for name, (node, _) in zip(nodes, commands, strict=True) if not is_done(view, node)
        ]
        raise WaitTimedOut(
            f"{', '.join(late or nodes)}: the change is not complete after {timeout_s:g} s, and "
            "goes on",
            # A new manager that the others do not reach never votes.
            hint="meshswarm cluster status" if settle is not None else "meshswarm node ls",
        ) from None
    return effects


def _tell_kept(reasons: Sequence[str], detach: bool) -> None:
    """Warn of tasks whose data keeps a node, or raise an error in place of a wait without end."""
    if reasons and not detach:
        raise MeshswarmError(
            "the removal has begun, but it waits for you to move data",
            details=reasons,
            hint="after that it completes by itself; `meshswarm node ls` shows when",
        )
    for reason in reasons:
        say(f"warning: {reason}")
