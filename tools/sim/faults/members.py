"""Change the managers as operators do: with commands, which the leader carries out in Raft.

Hosts can only become managers again while they are members, since a removed key never returns. So
a removed manager is replaced by a spare host, and few are removed.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from meshswarm.errors import MeshswarmError
from meshswarm.forecast.hosts import Shape
from meshswarm.ids import NodeId
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.store.commands import Command
from meshswarm.store.topics.members import ImportMembers, NewMember, RemoveMember, SetMemberRole
from tools.sim.endpoint import key_of
from tools.sim.faults.context import FaultContext
from tools.sim.world import wanted_managers

MAX_VOTERS = 5

FALLS_SHARE = 0.3
"""The share of changes during which the leader is killed."""

FALLS_MS = 600
"""The longest time from a command until the leader is killed: long enough for each step."""

ATTEMPTS = 4
"""The number of random changes to draw until one is possible."""

REMOVED_SHARE = 0.2
"""The share of changes in which a manager is removed for good."""

GRACE_MS = 2_000
"""How long the tasks of a removed node have to move."""


def members(context: FaultContext) -> str:
    """Promote, demote or replace a manager. The first time, add all hosts as members.

    Enough voters with a complete log always remain, at each step of the change.
    """
    world = context.world
    if world.operator_is_busy:
        return ""
    rows = world.checkers.states.newest.members
    if not rows:
        founders = frozenset(NodeId(name) for name in world.shape.founder_ids)
        _ask(context, [ImportMembers(members=first_members(world.shape))], founders)
        return "the hosts become members"
    for _ in range(ATTEMPTS):
        commands, after = _draw(context, rows)
        least = min(2, world.shape.managers)
        if commands and least <= len(after) <= MAX_VOTERS and world.can_become(after):
            _ask(context, commands, after)
            if context.rng.random() < FALLS_SHARE:
                context.loop.after(context.rng.randrange(FALLS_MS), partial(_fall, context))
            return f"{' '.join(map(_text, commands))}: {' '.join(sorted(after))} are to vote"
    return ""


def first_members(shape: Shape) -> tuple[NewMember, ...]:
    """Return the hosts as members. Spare managers begin as workers."""
    return tuple(
        NewMember(
            id=NodeId(name),
            name=name,
            role=MemberRole.MANAGER if name in shape.founder_ids else MemberRole.WORKER,
            public_key=key_of(name),
            address=f"{name}:1",
        )
        for name in shape.node_ids
    )


def _draw(
    context: FaultContext, rows: Mapping[NodeId, Member]
) -> tuple[Sequence[Command], frozenset[NodeId]]:
    """Return the commands of a random change, and the managers after it."""
    rng, shape = context.rng, context.world.shape
    wanted = wanted_managers(rows)
    hosts = [rows[NodeId(name)] for name in shape.manager_ids]
    spares = [
        member.id
        for member in hosts
        if member.role is MemberRole.WORKER and not _is_leaving(member)
    ]
    if spares and wanted and rng.random() < REMOVED_SHARE:
        spare, old = rng.choice(spares), rng.choice(sorted(wanted))
        commands = (
            SetMemberRole(node_id=spare, role=NodeRole.MANAGER),
            RemoveMember(member_id=old, force=True, grace_ms=GRACE_MS),
        )
        return commands, wanted - {old} | {spare}
    node = rng.choice([*spares, *sorted(wanted)])
    role = NodeRole.WORKER if node in wanted else NodeRole.MANAGER
    return [SetMemberRole(node_id=node, role=role)], wanted ^ {node}


def _is_leaving(member: Member) -> bool:
    return member.leaves or member.is_removed


def _text(command: Command) -> str:
    match command:
        case SetMemberRole(node_id=node, role=role):
            return f"{node} becomes a {role.value},"
        case RemoveMember(member_id=node):
            return f"{node} leaves,"
        case _:
            return type(command).__name__


def _ask(context: FaultContext, commands: Sequence[Command], after: frozenset[NodeId]) -> None:
    world = context.world
    world.asked_managers.append(after)
    world.operator_is_busy = True

    async def propose() -> None:
        for command in commands:
            try:
                await world.operator.propose(command)
            except MeshswarmError as error:  # the state allows less than the fault
                world.trace.log("refused", error.message)
        world.operator_is_busy = False

    world.operator.loop.spawn(propose())


def _fall(context: FaultContext) -> None:
    """Kill the leader while the change is under way."""
    leader = context.leader()
    if leader is not None:
        context.world.trace.log("fall", context.kill([leader.id], power=False))
