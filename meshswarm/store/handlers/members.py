"""Carry out commands about members and join tokens."""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.formats.text_codes import REFUSED
from meshswarm.ids import NodeId, node_id_of
from meshswarm.model.access import AccessRole
from meshswarm.model.member import JoinToken, Member, MemberRole
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.preview import check_policy
from meshswarm.store.handlers.nodes import refuse_live_volumes, remove_node
from meshswarm.store.lookups.pools import holder_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.members import (
    FinishRemoval,
    ImportMembers,
    JoinCluster,
    NewMember,
    PutClientKey,
    PutJoinToken,
    RemoveMember,
    RevokeJoinToken,
    SetMemberAddress,
    SetMemberRole,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_MEMBERS = 30_000
"""How many keys the cluster remembers, including those that were removed."""

KEPT_POOL_KEYS = 250
"""How many of the nodes that pools have removed stay among the members."""

MAX_TOKENS = 1_000

MAX_MANAGERS = 9
"""More voters would slow down every write without making the cluster safer."""

MAX_STACKS = 1_000
"""How many stacks a client's access may name."""

KEY_CHARACTERS = 40
"""The length of a public key in Z85."""


def import_members(transaction: Transaction, command: ImportMembers) -> Effects:
    """Add the members that are new. A name that another member has is refused for that one only."""
    effects: list[tuple[str, str]] = []
    for new in command.members:
        if new.id in transaction.view.members:
            continue
        try:
            _add(transaction, new)
        except Conflict as error:
            effects.append((new.name, REFUSED + error.message))
        else:
            effects.append((new.name, "added"))
    return tuple(effects)


def join_cluster(transaction: Transaction, command: JoinCluster) -> Effects:
    """Add the node, and count one use of its token."""
    view, new = transaction.view, command.member
    known = view.members.get(new.id)
    if known is not None and not known.is_removed and known.name == new.name:
        return ((new.name, "unchanged"),)
    token = view.join_tokens.get(command.token_id)
    if token is None or not token.is_valid(view.clock_ms):
        raise Denied(
            "the join token has expired, was used up or revoked",
            hint="`meshswarm cluster token create`, on a host that uses the cluster, prints a new "
            "one",
        )
    if new.role.value != token.role.value:
        raise Denied(
            f"the token is for a {token.role.value}, not for a {new.role.value}",
            hint="meshswarm cluster token create --manager",
        )
    _add(transaction, new)
    _add_to_pool(transaction, token.id, new)
    if token.uses_left is not None:
        left = evolve(token, uses_left=token.uses_left - 1)
        transaction.put_row(Table.JOIN_TOKENS, token.id, left)
    return ((new.name, "joined"),)


def _add_to_pool(transaction: Transaction, token_id: str, new: NewMember) -> None:
    """Record the key of a node that has joined with a pool's token, under the name it was given."""
    found = holder_of(transaction.view, token_id)
    if found is None:
        return
    pool, one = found
    if one.name != new.name or one.node_id is not None:
        raise Denied(
            f"the token is only for the new node {one.name} of the pool {pool.name}",
            hint=f"meshswarm node join - --name {one.name}",
        )
    nodes = tuple(evolve(row, node_id=new.id) if row is one else row for row in pool.state.nodes)
    changed = evolve(pool, state=evolve(pool.state, nodes=nodes))
    transaction.put_row(Table.NODE_POOLS, pool.name, changed)


def expel_worker(transaction: Transaction, node_id: NodeId, keeps_results: bool = False) -> None:
    """Remove a worker at once, unless it is removed already."""
    member = transaction.view.members.get(node_id)
    if member is not None and not member.is_removed:
        _finish(transaction, member, keeps_results)


def retire_pool_key(transaction: Transaction, node_id: NodeId) -> None:
    """Keep only the id of a node that its pool has removed, and forget the oldest of those ids.

    Unknown keys are refused too. No settings file lists such a key, so no leader imports it again.
    """
    if (member := transaction.view.members.get(node_id)) is not None:
        transaction.put_row(Table.MEMBERS, member.id, evolve(member, public_key=b""))
    retired = (member for member in transaction.view.members.values() if not member.public_key)
    for old in sorted(retired, key=lambda member: (member.version, member.id))[:-KEPT_POOL_KEYS]:
        transaction.drop_row(Table.MEMBERS, old.id)


def put_client_key(transaction: Transaction, command: PutClientKey) -> Effects:
    """Add a client, or change its access."""
    if len(command.access.stacks) > MAX_STACKS:
        raise Invalid(f"a client can be limited to {MAX_STACKS} stacks at most")
    if command.access.stacks and command.access.role is not AccessRole.DEPLOY:
        raise Invalid(
            f"a client with the role {command.access.role.value} cannot be limited to stacks",
            hint="only the role deploy can",
        )
    if command.access.previews is not None:
        check_policy(command.access.previews)
    member_id = node_id_of(command.public_key)
    known = transaction.view.members.get(member_id)
    if known is not None and not known.is_removed and known.name == command.name:
        if known.role is not MemberRole.CLIENT:
            raise Conflict(f"{command.name} is a {known.role.value}, not a client")
        transaction.put_row(Table.MEMBERS, known.id, evolve(known, access=command.access))
        return ((command.name, "changed"),)
    new = NewMember(
        id=member_id,
        name=command.name,
        role=MemberRole.CLIENT,
        public_key=command.public_key,
    )
    added = _add(transaction, new)
    transaction.put_row(Table.MEMBERS, added.id, evolve(added, access=command.access))
    return ((command.name, "added"),)


def set_member_role(transaction: Transaction, command: SetMemberRole) -> Effects:
    """Change the role that a node is meant to have."""
    view = transaction.view
    member = _present(view, command.node_id)
    role = MemberRole(command.role.value)
    if member.role is MemberRole.CLIENT or member.leaves:
        raise Conflict(f"{member.name} {'is leaving' if member.leaves else 'is a client'}")
    if member.role is role:
        return ((member.name, "unchanged"),)
    if role is MemberRole.MANAGER:
        if not member.address:
            raise Conflict(
                f"{member.name} has no address on which the other managers could reach it",
                hint="set `address` in its own [[peers]] row, and restart it",
            )
        if len(list(managers(view))) >= MAX_MANAGERS:
            raise Conflict(f"the cluster has {MAX_MANAGERS} managers, the most that it can have")
    elif view.is_witness(member.id):
        hint = f"meshswarm node rm --force {member.name}"
        raise Conflict(f"{member.name} is a witness, and could do nothing as a worker", hint=hint)
    else:
        _refuse_without_quorum(view, member)
        rest = [
            view.is_witness(manager.id) for manager in managers(view) if manager.id != member.id
        ]
        if any(rest) and rest.count(False) < 2:
            hint = "first promote another server, or remove the witness"
            raise Conflict("a witness needs two servers that are managers", hint=hint)
    transaction.put_row(Table.MEMBERS, member.id, evolve(member, role=role))
    return ((member.name, f"to be {role.value}"),)


def set_member_address(transaction: Transaction, command: SetMemberAddress) -> Effects:
    """Record a node's new address."""
    member = _present(transaction.view, command.node_id)
    if member.address == command.address:
        return ((member.name, "unchanged"),)
    if member.role is MemberRole.MANAGER and not command.address:
        raise Conflict(f"{member.name} is a manager, and must have an address")
    transaction.put_row(Table.MEMBERS, member.id, evolve(member, address=command.address))
    return ((member.name, "moved"),)


def remove_member(transaction: Transaction, command: RemoveMember) -> Effects:
    """Remove a client, or a node that is down, at once. Other nodes leave first.

    So does a node that is down, as long as it may run a task with `stop_after`. Without the row of
    that task, another node would run it too.
    """
    view = transaction.view
    member = _present(view, command.member_id)
    if member.role is MemberRole.CLIENT:
        _close(transaction, member)
        return ((member.name, "revoked"),)
    node = view.nodes.get(member.id)
    is_up = node is not None and node.state is not NodeState.DOWN
    if is_up and not command.force:
        raise Conflict(
            f"{member.name} is not down",
            hint=f"meshswarm node leave, on {member.name}; or: meshswarm node rm --force "
            f"{member.name}",
        )
    if member.role is MemberRole.MANAGER:
        if not (command.is_lost and is_one_of_the_lost(view, member.id)):
            _refuse_without_quorum(view, member)
    elif node is None or not (is_up or _may_run_alone(view, node)):
        _finish(transaction, member, command.keeps_results)
        return ((member.name, "removed"),)
    elif not is_up:
        refuse_live_volumes(view, node)
    grace_ms = max(0, command.grace_ms) if is_up or member.role is MemberRole.MANAGER else 0
    by_ms, is_expelled = view.clock_ms + grace_ms, command.expels or member.is_expelled
    if member.is_expelled and member.leaves_by_ms is not None:
        by_ms = min(by_ms, member.leaves_by_ms)
    leaving = evolve(member, leaves_by_ms=by_ms, is_expelled=is_expelled)
    transaction.put_row(Table.MEMBERS, member.id, leaving)
    if node is not None and is_up:
        transaction.put_node(evolve(node, availability=Availability.DRAIN))
    return ((member.name, "leaving"),)


def _may_run_alone(view: View, node: Node) -> bool:
    """Return whether a task with `stop_after` was running when this node fell silent."""
    return any(
        view.spec_of(task).task.stop_after_s is not None
        for task in view.tasks_on(node.id)
        if not task.status.state.is_terminal
    )


def finish_removal(transaction: Transaction, command: FinishRemoval) -> Effects:
    """Remove a node that was leaving."""
    member = _present(transaction.view, command.node_id)
    if not member.leaves:
        raise Conflict(f"{member.name} does not leave")
    _finish(transaction, member, command.keeps_results)
    return ((member.name, "removed"),)


def put_join_token(transaction: Transaction, command: PutJoinToken) -> Effects:
    """Create a token. A token never changes, apart from its uses."""
    view = transaction.view
    if command.token_id in view.join_tokens:
        raise Conflict(f"token {command.token_id} exists already")
    for token in _over(view):
        transaction.drop_row(Table.JOIN_TOKENS, token.id)
    if len(transaction.view.join_tokens) >= MAX_TOKENS:
        raise Conflict(
            f"the cluster has {MAX_TOKENS} join tokens, the most that it can have",
            hint="meshswarm cluster token revoke TOKEN",
        )
    lifetime_ms = command.lifetime_ms
    token = JoinToken(
        id=command.token_id,
        role=command.role,
        digest=command.digest,
        uses_left=command.uses,
        expires_at_ms=None if lifetime_ms is None else view.clock_ms + lifetime_ms,
        since_ms=view.clock_ms,
    )
    transaction.put_row(Table.JOIN_TOKENS, token.id, token)
    return ((token.id, "created"),)


def revoke_join_token(transaction: Transaction, command: RevokeJoinToken) -> Effects:
    """Delete a token."""
    if command.token_id not in transaction.view.join_tokens:
        raise NotFound(
            f"there is no join token {command.token_id}", hint="meshswarm cluster token ls"
        )
    transaction.drop_row(Table.JOIN_TOKENS, command.token_id)
    return ((command.token_id, "revoked"),)


# --- members --------------------------------------------------------------------------------------


def managers(view: View) -> Iterable[Member]:
    """Yield the managers that stay managers, in no order."""
    return (
        member
        for member in view.members.values()
        if member.role is MemberRole.MANAGER and not (member.is_removed or member.leaves)
    )


def is_one_of_the_lost(view: View, member_id: NodeId) -> bool:
    """Return whether this manager is down, and some of the others answer, but no majority."""
    node, staying = view.nodes.get(member_id), {member.id for member in managers(view)}
    if member_id not in staying or node is None or node.state is not NodeState.DOWN:
        return False
    rest = staying - {member_id}
    return 0 < sum(_answers(view.nodes.get(node_id)) for node_id in rest) <= len(rest) // 2


def _present(view: View, member_id: NodeId) -> Member:
    member = view.members.get(member_id)
    if member is None or member.is_removed:
        raise NotFound(f"there is no member {member_id!r}", hint="meshswarm node ls")
    return member


def _add(transaction: Transaction, new: NewMember) -> Member:
    """Add a member. Refused if its key was removed, or if its name or address is taken."""
    view = transaction.view
    if len(new.public_key) != KEY_CHARACTERS:
        raise Invalid(f"the public key of {new.name} must have {KEY_CHARACTERS} characters")
    known = view.members.get(new.id)
    if known is not None and known.is_removed:
        raise Denied(
            f"the key of {new.name} was removed from the cluster, and can never return",
            hint="delete its data directory, and let the host join again with a new key",
        )
    if known is not None:
        raise Conflict(f"this key belongs to {known.name} already")
    if len(view.members) >= MAX_MEMBERS:
        raise Conflict(f"the cluster remembers {MAX_MEMBERS} members, the most that it can")
    for other in sorted(view.members.values(), key=lambda member: member.name):
        if other.is_removed:
            continue
        if other.name == new.name:
            raise Conflict(
                f"there is a {other.role.value} named {new.name} already, with another key",
                hint="choose another name",
            )
        if new.address and other.address == new.address:
            raise Conflict(
                f"{other.name} has the address {new.address} already",
                hint="choose another address or port",
            )
    member = Member(
        id=new.id,
        name=new.name,
        role=new.role,
        public_key=new.public_key,
        address=new.address,
        access=new.access,
        since_ms=view.clock_ms,
    )
    transaction.put_row(Table.MEMBERS, member.id, member)
    return member


def _refuse_without_quorum(view: View, leaving: Member) -> None:
    """Raise `Conflict` if too few of the other managers answer to form a quorum without this
    one, or if none of them could run the leader's programs."""
    rest = [member for member in managers(view) if member.id != leaving.id]
    if not rest:
        raise Conflict(
            f"{leaving.name} is the only manager", hint="meshswarm node promote NODE, for another"
        )
    if _answers(view.nodes.get(leaving.id)) and all(view.is_witness(member.id) for member in rest):
        raise Conflict(
            f"without {leaving.name}, only a witness would be left to lead",
            hint="meshswarm node promote NODE, for another server",
        )
    answering = [member for member in rest if _answers(view.nodes.get(member.id))]
    needed = len(rest) // 2 + 1
    if len(answering) < needed:
        raise Conflict(
            f"without {leaving.name}, {len(answering)} of {len(rest)} managers would answer, and a "
            f"quorum needs {needed}",
            hint="meshswarm cluster status",
        )


def _answers(node: Node | None) -> bool:
    """Return whether the manager is not known to be silent."""
    return node is None or node.state not in (NodeState.SUSPECT, NodeState.DOWN)


def _finish(transaction: Transaction, member: Member, keeps_results: bool) -> None:
    if (node := transaction.view.nodes.get(member.id)) is not None:
        remove_node(transaction, node, keeps_results)
    _close(transaction, member)


def _close(transaction: Transaction, member: Member) -> None:
    """Mark the member's key as one that never returns."""
    gone = evolve(member, leaves_by_ms=None, removed_at_ms=transaction.view.clock_ms)
    transaction.put_row(Table.MEMBERS, gone.id, gone)


def _over(view: View) -> list[JoinToken]:
    """Return the tokens that nobody can use any more, by id."""
    tokens = sorted(view.join_tokens.values(), key=lambda token: token.id)
    return [token for token in tokens if not token.is_valid(view.clock_ms)]
