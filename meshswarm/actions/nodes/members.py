"""Add, promote, demote and remove the nodes of a cluster, and manage their join tokens."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from meshswarm.actions.events import Effects, Tell, info, warn, warning
from meshswarm.actions.waiting.wait import TABLES
from meshswarm.calls.status_request import ask_each
from meshswarm.client import Client, manager_peers
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.control.nodes.kept_tasks import why_node_stays
from meshswarm.errors import Conflict, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.formats.text_codes import REFUSED
from meshswarm.formats.wording import count
from meshswarm.ids import NodeId
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.reports.managers import votes_of
from meshswarm.store.commands import Command
from meshswarm.store.handlers.members import is_one_of_the_lost
from meshswarm.store.topics.members import (
    ImportMembers,
    NewMember,
    RemoveMember,
    RevokeJoinToken,
    SetMemberRole,
)
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.view import Table, View

LOOK_S = 0.1
"""How often `promote` asks which managers vote."""


REACH_S = 5.0
"""How long a manager may take to find out whether it reaches a node."""


async def add_member(client: Client, member: NewMember) -> None:
    """Let a node into the cluster without a token. Raises `Conflict` if it is refused."""
    await client.read(Table.MEMBERS)  # in a new cluster, this waits until the names are taken
    for _, effect in (await client.propose(ImportMembers(members=(member,)))).effects:
        if effect != "added":
            raise Conflict(effect.removeprefix(REFUSED), hint="meshswarm node ls")


async def create_token(
    client: Client, role: NodeRole, uses: int | None, lifetime_s: float | None
) -> TokenContent:
    """Return a new token with which hosts join."""
    token = TokenContent.new(manager_peers(await client.managers()))
    await client.propose(token.command(role, uses=uses, lifetime_s=lifetime_s))
    return token


async def revoke_tokens(client: Client, tokens: Sequence[str]) -> Effects:
    """Revoke the tokens with these ids, or beginnings of ids."""
    view = await client.read(Table.JOIN_TOKENS)
    done: Effects = ()
    for text in tokens:
        found = [token for token in view.join_tokens if text and token.startswith(text)]
        token_id = found[0] if len(found) == 1 else text
        done += (await client.propose(RevokeJoinToken(token_id=token_id))).effects
    return done


async def set_role(
    client: Client, names: Sequence[str], role: NodeRole, *, wait_s: float | None, tell: Tell
) -> Effects:
    """Give the nodes this role. Unless `wait_s` is None, wait until they have it."""
    view = await client.read(Table.NODES, Table.MEMBERS)
    nodes = {name: node_named(view, name) for name in names}
    if role is NodeRole.MANAGER:
        await refuse_unreached(client, view, nodes)
    commands = [SetMemberRole(node_id=node_id, role=role) for node_id in nodes.values()]
    effects = await _propose(client, commands, tell)
    if role is NodeRole.WORKER:
        warn(tell, lost_tolerance(view, nodes.values()))
    if wait_s is not None:
        await _await_role(client, nodes, role, wait_s)
    return effects


async def remove_nodes(
    client: Client,
    names: Sequence[str],
    *,
    force: bool,
    wait_s: float | None,
    tell: Tell,
    is_willing: bool = False,
) -> Effects:
    """Remove the nodes. Unless `wait_s` is None, wait until they are gone.

    With `is_willing`, they leave at their own wish, and stay until their copies are replaced.
    """
    view = await client.read(*TABLES, Table.MEMBERS)
    nodes = {name: node_named(view, name) for name in names}
    commands = [removal_of(view, key, force=force, is_willing=is_willing) for key in nodes.values()]
    effects = await _propose(client, commands, tell)
    warn(tell, lost_tolerance(view, nodes.values()))
    leaving = (node_named(view, name) for name, effect in effects if effect == "leaving")
    tell_kept(
        [line for node_id in leaving for line in why_node_stays(view, node_id)],
        wait_s is None,
        tell,
    )
    if wait_s is not None:
        await _await_role(client, nodes, None, wait_s)
    return effects


def lost_tolerance(view: View, going: Iterable[NodeId]) -> Iterator[str]:
    """Yield a warning if the cluster survives a manager's loss now, but not without these nodes."""
    staying = (
        member for member in view.members.values() if not (member.leaves or member.is_removed)
    )
    managers = {member.id for member in staying if member.role is MemberRole.MANAGER}
    if len(managers) >= 3 > len(left := managers.difference(going)):
        yield (
            f"with {count(len(left), 'manager')} left, no standby takes over and no task is "
            "replaced if a manager is lost; for three, use `meshswarm node promote NAME` or "
            "`meshswarm node add --witness USER@HOST`"
        )


def removal_of(view: View, node_id: NodeId, *, force: bool, is_willing: bool = False) -> Command:
    """Return the command that removes a node. A node may have a row without being a member."""
    if node_id not in view.members:
        return ForgetNode(node_id=node_id, keeps_results=True)
    return RemoveMember(
        member_id=node_id,
        force=force,
        is_lost=is_one_of_the_lost(view, node_id),
        expels=force and not is_willing,
        keeps_results=True,
    )


async def _propose(client: Client, commands: Sequence[Command], tell: Tell) -> Effects:
    effects: Effects = ()
    try:
        for command in commands:
            effects += (await client.propose(command)).effects
    except MeshswarmError:
        for name, effect in effects:  # these changes go on
            tell(info(f"{name}: {effect}"))
        raise
    return effects


async def _await_role(
    client: Client, nodes: Mapping[str, NodeId], role: NodeRole | None, wait_s: float
) -> None:
    """Wait until the nodes have this role, or with None until they are gone."""
    is_done, late = partial(has_role, role=role) if role else is_gone, list(nodes)
    try:
        async with asyncio.timeout(wait_s):
            async for view in client.watch(Table.NODES, Table.MEMBERS):
                if not (late := [name for name, key in nodes.items() if not is_done(view, key)]):
                    break
            if role is NodeRole.MANAGER:
                await _until_voting(client, list(nodes.values()))
    except TimeoutError:
        raise WaitTimedOut(
            f"{', '.join(late or nodes)}: the change is not complete after {wait_s:g} s, and "
            "goes on",
            details=() if role else ["a standby may keep the node: meshswarm volume ls"],
            # A new manager that the others do not reach never votes.
            hint="meshswarm cluster status" if role is NodeRole.MANAGER else "meshswarm node ls",
        ) from None


async def refuse_unreached(client: Client, view: View, nodes: Mapping[str, NodeId]) -> None:
    """Refuse new managers that have no address, or that are up but out of a manager's reach."""
    for name, node_id in nodes.items():
        member, node = view.members.get(node_id), view.nodes.get(node_id)
        if member is not None and not member.address:
            raise Conflict(
                f"{name} has no address on which the other managers could reach it",
                hint=f"on {name}, set `listen` under [mesh] and `address` in its row of [[peers]], "
                "and restart its node",
            )
        if member is None or node is None or node.state is not NodeState.READY:
            continue
        for manager, reason in await _unreached(client, node_id):
            raise Unavailable(
                f"{name} cannot become a manager: {manager} does not reach it at {member.address}",
                details=[reason],
                hint=f"open that port on {name}, or change its address: `meshswarm help hosts`",
            )


async def _unreached(client: Client, node_id: NodeId) -> list[tuple[str, str]]:
    """Return the managers that do not reach a node at its address, with their reasons.

    Managers that do not answer are left out.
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
    """Return the id of the node with this name or id, registered or not. Clients do not count.

    :raises NotFound: if there is none.
    """
    named = [
        member.id
        for member in view.members.values()
        if member.name == text and member.role is not MemberRole.CLIENT and not member.is_removed
    ]
    return named[0] if named and text not in view.node_ids else view.find_node(text, to_act=True).id


def has_role(view: View, node_id: NodeId, role: NodeRole) -> bool:
    """Return whether the node has started again in this role."""
    node = view.nodes.get(node_id)
    return node is not None and node.role is role


def is_gone(view: View, node_id: NodeId) -> bool:
    """Return whether the node is no longer a member."""
    member = view.members.get(node_id)
    return member.is_removed if member is not None else node_id not in view.nodes


def tell_kept(reasons: Sequence[str], detach: bool, tell: Tell) -> None:
    """Report the data that blocks a node's removal: warn with `detach`, and otherwise raise."""
    if reasons and not detach:
        raise MeshswarmError(
            "the removal has begun, but it waits for you to move data",
            details=reasons,
            hint="after that it completes by itself, and `meshswarm node ls` drops the node",
        )
    for reason in reasons:
        tell(warning(f"{reason}"))
