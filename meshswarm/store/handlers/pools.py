"""Carry out commands about pools of nodes.

*Invariant:* A node is in the phase `REMOVING` only once it has no tasks, no data and no way to
join. That is checked here, in the entry that removes it, whatever the leader saw when it decided.
"""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, NodeRole, NodeState
from meshswarm.model.node_pool import (
    MAX_POOL_EVENTS,
    MAX_POOL_NODES,
    MAX_TEXT,
    POOL_NAME,
    NodePool,
    PoolEvent,
    PoolNode,
    PoolPhase,
    PoolSpec,
)
from meshswarm.store.handlers.members import expel_worker, put_join_token, retire_pool_key
from meshswarm.store.lookups.pools import why_kept
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.members import PutJoinToken
from meshswarm.store.topics.pools import PutPool, PutPoolToken, RemovePool, StepPool
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

MAX_POOLS = 20

MAX_SPEC_CHARACTERS = 8_192
"""The length of a provider's command, together with the labels and devices of the pool."""

MAX_NODE_TOKENS = 4
"""How many join tokens a node may have. Each repeated call of `add` gets another one."""

MAX_TIME_MS = 30 * 86_400_000


def put_pool(transaction: Transaction, command: PutPool) -> Effects:
    """Write a pool's settings, and end its pauses."""
    view, name, spec = transaction.view, command.name, command.spec
    _check(name, spec)
    present = view.node_pools.get(name)
    if present is None and len(view.node_pools) >= MAX_POOLS:
        raise Invalid(f"the cluster has {MAX_POOLS} pools, its limit")
    pool = present or NodePool(name=name, spec=spec)
    nodes = tuple(evolve(node, not_before_ms=0) for node in pool.state.nodes)
    pool = evolve(pool, spec=spec, state=evolve(pool.state, nodes=nodes, not_before_ms=0))
    if pool == present:
        return ((name, "unchanged"),)
    word = "created" if present is None else "updated"
    message = f"{spec.min_nodes} to {spec.max_nodes} nodes"
    if present is None or (present.spec.provider, present.spec.offer) != (
        spec.provider,
        spec.offer,
    ):
        pool = evolve(pool, updated_at_ms=view.clock_ms)
    _put(transaction, pool, PoolEvent(at_ms=0, event=word, message=message))
    return ((name, word),)


def _check(name: str, spec: PoolSpec) -> None:
    if not POOL_NAME.fullmatch(name):
        raise Invalid(
            f"{name!r:.80} is not a valid name for a pool",
            hint="use up to 40 lower-case letters, digits and `-`",
        )
    if not 0 <= spec.min_nodes <= spec.max_nodes <= MAX_POOL_NODES:
        raise Invalid(
            f"a pool cannot have {spec.min_nodes} to {spec.max_nodes} nodes",
            hint=f"--min must not be above --max, and --max not above {MAX_POOL_NODES}",
        )
    if not spec.provider or any("\0" in word for word in spec.provider):
        raise Invalid("the provider's command is empty, or has a NUL character")
    if not (0 <= spec.idle_ms <= MAX_TIME_MS and 0 < spec.join_ms <= MAX_TIME_MS):
        raise Invalid("the times of a pool must be 30 days at most, and the time to join above 0")
    if spec.remove_down_ms is not None and not 0 < spec.remove_down_ms <= MAX_TIME_MS:
        raise Invalid("--remove-down must be above 0 and 30 days at most, or `never`")
    offer = spec.offer
    texts = [*spec.provider, *offer.labels, *offer.labels.values(), offer.os, offer.arch]
    texts += (text for device in offer.devices for text in (device.kind, *device.ids))
    if sum(len(text) + 1 for text in texts) > MAX_SPEC_CHARACTERS:
        raise Invalid(f"the settings of {name} have more than {MAX_SPEC_CHARACTERS} characters")


def remove_pool(transaction: Transaction, command: RemovePool) -> Effects:
    """Delete a pool and its tokens, and end its drains."""
    pool = _pool(transaction, command.name)
    if pool.state.nodes and not command.keeps_nodes:
        raise Conflict(
            f"the pool {pool.name} still has nodes, such as {pool.state.nodes[0].name}",
            hint=f"`meshswarm node autoscale {pool.name} --min 0 --max 0` removes them; "
            "--keep-nodes leaves them and their hosts to you",
        )
    for node in pool.state.nodes:
        _revoke(transaction, node.token_ids)
        if node.phase is PoolPhase.DRAINING:
            _switch(transaction, node, Availability.DRAIN, Availability.ACTIVE)
    transaction.drop_row(Table.NODE_POOLS, pool.name)
    return ((pool.name, "removed"),)


def step_pool(transaction: Transaction, command: StepPool) -> Effects:
    """Write a pool's state, and do to each node what its new phase means."""
    pool = _pool(transaction, command.name)
    if pool.version != command.version:
        raise Conflict(f"the pool {pool.name} has changed meanwhile")
    if len(command.state.nodes) > MAX_POOL_NODES:
        raise Invalid(f"a pool has {MAX_POOL_NODES} nodes at most")
    before = {member.name: member for member in pool.state.nodes}
    for node in command.state.nodes:
        old = before.get(node.name)
        if old is not None and old.phase is not node.phase:
            _enter(transaction, pool, old, node.phase, command.keeps_results)
            if command.limits_keys and node.phase is PoolPhase.REMOVING and old.node_id:
                retire_pool_key(transaction, old.node_id)
    nodes = tuple(
        member if member.phase.is_coming else evolve(member, token_ids=())
        for member in command.state.nodes
    )
    _put(transaction, evolve(pool, state=evolve(command.state, nodes=nodes)), *command.events)
    return ()


def _enter(
    transaction: Transaction,
    pool: NodePool,
    member: PoolNode,
    phase: PoolPhase,
    keeps_results: bool,
) -> None:
    node = transaction.view.nodes.get(member.node_id) if member.node_id else None
    if not phase.is_coming:
        _revoke(transaction, member.token_ids)
    if member.node_id is None:
        return
    is_going = phase in (PoolPhase.DRAINING, PoolPhase.REMOVING)
    if is_going and (why := why_kept(transaction.view, member.node_id)):
        raise Conflict(f"{member.name} has to stay: {why}")
    if phase is PoolPhase.REMOVING:
        _refuse_working(transaction, member, member.node_id)
        expel_worker(transaction, member.node_id, keeps_results)
    elif phase is PoolPhase.DRAINING:
        _switch(transaction, member, Availability.ACTIVE, Availability.DRAIN)
    elif member.phase is PoolPhase.DRAINING:
        _switch(transaction, member, Availability.DRAIN, Availability.ACTIVE)
    elif phase is PoolPhase.RUNNING and node is not None:
        transaction.put_node(evolve(node, labels={**node.labels, **pool.spec.offer.labels}))


def _refuse_working(transaction: Transaction, member: PoolNode, node_id: NodeId) -> None:
    """Raise `Conflict` if the node works, or may run a task that must never run twice."""
    view, node = transaction.view, transaction.view.nodes.get(node_id)
    if node is None:
        return
    if node.state is NodeState.READY and node.availability is not Availability.DRAIN:
        raise Conflict(f"{member.name} is ready, and not drained")
    for task in view.tasks_on(node_id):
        is_left = node.state is NodeState.DOWN and view.spec_of(task).task.stop_after_s is None
        if not task.status.state.is_terminal and not is_left:
            raise Conflict(f"{member.name} still has {task.name}")


def _switch(
    transaction: Transaction, member: PoolNode, old: Availability, new: Availability
) -> None:
    """Change the node's availability, unless a user has chosen another one or removes the node."""
    view = transaction.view
    node = view.nodes.get(member.node_id) if member.node_id else None
    if node is None or node.availability is not old:
        return
    if not (node.id in view.members and view.members[node.id].leaves):
        transaction.put_node(evolve(node, availability=new, drain_by_ms=0))


def put_pool_token(transaction: Transaction, command: PutPoolToken) -> Effects:
    """Create a token for one use. Earlier tokens stay valid: a host may be booting with one."""
    pool = _pool(transaction, command.name)
    one = next((node for node in pool.state.nodes if node.name == command.node), None)
    if one is None or one.phase is not PoolPhase.ADDING:
        raise Conflict(f"the pool {pool.name} does not add {command.node!r:.80}")
    token = PutJoinToken(
        token_id=command.token_id,
        role=NodeRole.WORKER,
        digest=command.digest,
        uses=1,
        lifetime_ms=pool.spec.join_ms,
    )
    put_join_token(transaction, token)
    kept = MAX_NODE_TOKENS - 1
    _revoke(transaction, one.token_ids[kept:])
    changed = evolve(one, token_ids=(*one.token_ids[:kept], command.token_id))
    nodes = tuple(changed if other is one else other for other in pool.state.nodes)
    _put(transaction, evolve(pool, state=evolve(pool.state, nodes=nodes)))
    return ()


def _revoke(transaction: Transaction, token_ids: tuple[str, ...]) -> None:
    for token_id in token_ids:
        transaction.drop_row(Table.JOIN_TOKENS, token_id)


def _put(transaction: Transaction, pool: NodePool, *events: PoolEvent) -> None:
    now_ms = transaction.view.clock_ms
    new = (evolve(event, at_ms=now_ms, message=event.message[:MAX_TEXT]) for event in events)
    pool = evolve(pool, events=(*pool.events, *new)[-MAX_POOL_EVENTS:])
    transaction.put_row(Table.NODE_POOLS, pool.name, pool)


def _pool(transaction: Transaction, name: str) -> NodePool:
    pool = transaction.view.node_pools.get(name)
    if pool is None:
        raise NotFound(f"there is no pool {name!r:.80}", hint="meshswarm node autoscale")
    return pool
