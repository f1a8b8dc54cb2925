"""Decide the next step of a pool: follow the nodes that come and go, then add or drain nodes."""

from collections.abc import Iterable, Mapping

from attrs import evolve, frozen

from meshswarm.control.nodes.liveness import ALWAYS_MS
from meshswarm.features.pools.decide.capacity import Demand, FreeCapacity, why_node_stays
from meshswarm.features.pools.decide.provider_answers import (
    PROVIDER_FAILS,
    Draft,
    ProviderAnswer,
    down_in_pool,
    named,
    take_answer,
    why_host_stays,
)
from meshswarm.formats.wording import span
from meshswarm.ids import digest_id
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.node_pool import NodePool, PoolNode, PoolPhase
from meshswarm.store.lookups.volumes import running_spec
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.view import Table, View

TABLES = (
    *(Table.NODE_POOLS, Table.NODES, Table.MEMBERS, Table.SERVICES, Table.REVISIONS, Table.TASKS),
    *(Table.RUNS, Table.JOBS, Table.HELD_VOLUMES, Table.VOLUME_TRANSFERS, Table.IMAGES),
    *(Table.VOLUME_SETS, Table.ROLLOUTS),
)
"""The tables that the decision reads."""

MAX_COMING = 10
"""How many nodes of a pool may be on their way at a time."""

MAX_LEFTOVERS = 3
"""With this many failed attempts that cannot be cleaned up, no further one is made."""

DRAIN_MS = 900_000
"""How long a drain may take. Then the node takes tasks again."""

SUFFIX_CHARACTERS = 6

COMING = (PoolPhase.ADDING, PoolPhase.JOINING)


@frozen(kw_only=True)
class PoolDecision:
    """The next step of a pool, and the reasons for what does not happen."""

    step: StepPool | None
    demand: Demand
    why: str
    """Why the pool does not grow; empty if nothing asks for that."""
    notes: Mapping[str, str]
    """The reason why each node waits or stays."""


def decide_pool(
    view: View,
    pool: NodePool,
    now_ms: int,
    answers: Iterable[ProviderAnswer] = (),
    leading_ms: int = ALWAYS_MS,
) -> PoolDecision:
    """Return the pool's next step.

    `answers` are those that no step has taken in yet. The leader has led for `leading_ms`.
    """
    draft, capacity = Draft(view, pool, now_ms), FreeCapacity(view, now_ms)
    for answer in answers:
        take_answer(draft, answer)
    demand, notes = capacity.demand(pool), dict[str, str]()
    for node in list(draft.nodes.values()):
        notes[node.name] = _follow(draft, capacity, demand, node, leading_ms)
    # Demand was counted with the nodes as they were, so it is outdated once one has changed.
    is_settled = all(
        draft.nodes.get(member.name, member).phase is member.phase for member in pool.state.nodes
    )
    why = _grow(draft, demand) if is_settled else ""
    if is_settled:
        notes |= _shrink(draft)
    return PoolDecision(step=draft.command(), demand=demand, why=why or demand.unfit, notes=notes)


def _follow(
    draft: Draft, capacity: FreeCapacity, demand: Demand, member: PoolNode, leading_ms: int
) -> str:
    """Move the node to its next phase if that is due, and return what it waits for."""
    if member.phase is PoolPhase.REMOVING:
        left = span(max(0, member.not_before_ms - draft.now_ms))
        return (
            f"next attempt in {left}: {member.error}" if member.error else "the provider removes it"
        )
    node = draft.row_of(member)
    kept = why_node_stays(draft.view, member.node_id) if member.node_id else ""
    if member.phase.is_coming:
        return _follow_coming(draft, member, node, is_kept=bool(kept))
    if node is None or node.state is NodeState.DOWN:
        return _follow_lost(draft, member, node, kept, leading_ms)
    if member.phase is PoolPhase.DRAINING:
        return _follow_drain(
            draft, member, node, kept or _why_wanted(draft, capacity, demand, node)
        )
    why = kept or _why_closed(node) or _why_wanted(draft, capacity, demand, node)
    draft.nodes[member.name] = evolve(
        member,
        idle_since_ms=0 if why else member.idle_since_ms or draft.now_ms,
        seems_cut_off=False,
    )
    return why


def _follow_coming(draft: Draft, member: PoolNode, node: Node | None, *, is_kept: bool) -> str:
    took = span(draft.now_ms - member.since_ms)
    if node is not None and (node.state is NodeState.READY or draft.view.tasks_on(node.id)):
        has = node.description.resources
        sizes = f"{has.nano_cpus / 1e9:g} CPUs and {has.memory_bytes >> 20} MiB"
        draft.move(member, PoolPhase.RUNNING, "ready", f"after {took}, with {sizes}")
        draft.state = evolve(draft.state, failures=0, error="", not_before_ms=0)
        return ""
    if member.node_id is not None:
        what = "it has joined, but is not ready"
    elif member.phase is PoolPhase.JOINING:
        what = "the provider has added it, but it has not joined"
    else:
        what = "the provider has not added it"
    if draft.now_ms - member.since_ms >= draft.spec.join_ms and not is_kept:
        draft.fail(member, f"{what} after {took}")
    return f"{what} yet"


def _follow_lost(
    draft: Draft, member: PoolNode, node: Node | None, kept: str, leading_ms: int
) -> str:
    """Remove the host of a node that has left the cluster, or that has been down for long."""
    tasks = draft.view.tasks_on(node.id) if node else ()
    for task in tasks:
        if not task.status.state.is_terminal and running_spec(draft.view, task).stop_after_s:
            kept = kept or f"it may still run {task.service_name}, which must not run twice"
    draft.nodes[member.name] = evolve(member, idle_since_ms=0)
    if member.phase is PoolPhase.DRAINING and node is not None:
        draft.move(member, PoolPhase.RUNNING, "kept", "it went down while it was drained")
    elif kept:
        return f"it is down, but {kept}"
    elif node is None:
        draft.move(member, PoolPhase.REMOVING, "removing", "it has left the cluster")
    elif node.availability is not Availability.ACTIVE:
        return f"it is down, but a user has set it to {node.availability.value}"
    elif why := why_host_stays(draft, member.name, node, leading_ms):
        return why
    else:
        down = span(draft.now_ms - node.since_ms)
        draft.move(member, PoolPhase.REMOVING, "removing", f"it has been down for {down}")
    return ""


def _follow_drain(draft: Draft, member: PoolNode, node: Node, wanted: str) -> str:
    left = sum(not task.status.state.is_terminal for task in draft.view.tasks_on(node.id))
    took_ms = draft.now_ms - member.since_ms
    if node.availability is not Availability.DRAIN:
        wanted = "a user has ended the drain"
    elif len(_open(draft)) < draft.spec.min_nodes:
        wanted = wanted or f"the pool's minimum is {draft.spec.min_nodes}"
    elif left and took_ms >= DRAIN_MS:
        wanted = wanted or f"{_tasks(left)} did not leave within {span(DRAIN_MS)}"
    if wanted:
        draft.move(member, PoolPhase.RUNNING, "kept", wanted)
    elif not left:
        draft.move(member, PoolPhase.REMOVING, "removing", f"it was drained in {span(took_ms)}")
    return wanted or f"{_tasks(left)} still to leave"


def _why_closed(node: Node) -> str:
    if node.availability is not Availability.ACTIVE:
        return f"a user has set it to {node.availability.value}"
    return "" if node.state is NodeState.READY else f"it is {node.state.value}"


def _why_wanted(draft: Draft, capacity: FreeCapacity, demand: Demand, node: Node) -> str:
    """Return why the cluster needs the capacity on this node; empty if it does not."""
    if why := capacity.why_needed(node):
        return why
    if demand.tasks and not _surplus(draft):
        return f"tasks of {named(demand.services)} wait for capacity"
    if demand.is_disappointed and not _surplus(draft):
        return "without it, the pool would add another node that does not suit the waiting tasks"
    return ""


def _grow(draft: Draft, demand: Demand) -> str:
    """Add the nodes that are needed and allowed, and return why others are not added."""
    spec, state, coming = draft.spec, draft.state, len(draft.in_phase(*COMING))
    rows = map(draft.row_of, draft.in_phase(PoolPhase.RUNNING, PoolPhase.DRAINING))
    up = coming + sum(node is not None and node.state is not NodeState.DOWN for node in rows)
    missing, free = spec.min_nodes - up, spec.max_nodes - len(draft.nodes)
    if max(missing, demand.nodes) <= 0:
        return ""
    need = f"the pool has {up} of at least {spec.min_nodes} nodes"
    if demand.nodes > missing:
        nodes = f"{demand.nodes} more node{'s' * (demand.nodes != 1)}"
        need = f"no capacity for {_tasks(demand.tasks)} of {named(demand.services)} without {nodes}"
    allowed = min(free, max(missing, min(demand.nodes, free - len(state.unknown))))
    if allowed <= 0:
        leaving = draft.in_phase(PoolPhase.REMOVING)
        counted = ", counting hosts that are not removed yet" if leaving else ""
        if down := down_in_pool(draft):
            counted = f", counting hosts that are down: {named(down)}"
        return f"{need}, but the pool is at its maximum of {spec.max_nodes}{counted}"
    if draft.now_ms < state.not_before_ms:
        return f"{need}; next attempt in {span(state.not_before_ms - draft.now_ms)}"
    if _leftovers(draft) >= MAX_LEFTOVERS:
        return f"{need}; the hosts of failed attempts are removed first"
    count = min(allowed, (1 if state.failures else MAX_COMING) - coming)
    for _ in range(count):
        name = _new_name(draft)
        draft.nodes[name] = PoolNode(name=name, since_ms=draft.now_ms)
        draft.tell("adding", name, f"{need}; node {len(draft.nodes)} of at most {spec.max_nodes}")
    return need if count > 0 else f"{need}; the nodes on their way come first"


def _leftovers(draft: Draft) -> int:
    """Return the number of failed attempts whose hosts the provider fails to remove."""
    return sum(
        node.attempts > 0 and not node.node_id for node in draft.in_phase(PoolPhase.REMOVING)
    )


def _new_name(draft: Draft) -> str:
    """Return a name that no host has had, so that a late call for an old node hits no new one."""
    taken = {member.name for member in draft.view.members.values()} | draft.nodes.keys()
    suffix = ""
    while not suffix or f"{draft.pool.name}-{suffix}" in taken:
        suffix = digest_id("pool node", draft.view.index, draft.now_ms, suffix)[:SUFFIX_CHARACTERS]
    return f"{draft.pool.name}-{suffix}"


def _shrink(draft: Draft) -> dict[str, str]:
    """Drain the idle node with the fewest tasks if that is due. Returns why idle nodes stay."""
    idle = [member for member in draft.in_phase(PoolPhase.RUNNING) if member.idle_since_ms]
    tasks = {member.name: _live_on(draft, member) for member in idle}
    notes, held = dict[str, str](), _why_held(draft)
    for node in sorted(
        idle, key=lambda member: (tasks[member.name], member.idle_since_ms, member.name)
    ):
        idle_ms = draft.now_ms - node.idle_since_ms
        notes[node.name] = f"idle for {span(idle_ms)}"
        if held:
            notes[node.name] += f", but {held}"
        elif idle_ms < draft.spec.idle_ms and not _surplus(draft):
            notes[node.name] += f" of {span(draft.spec.idle_ms)}"
        else:
            why = f"the pool's maximum is {draft.spec.max_nodes}"
            why = notes[node.name] if idle_ms >= draft.spec.idle_ms else why
            message = f"{why}, with {_tasks(tasks[node.name])} to move"
            draft.move(node, PoolPhase.DRAINING, "draining", message)
            held = f"{node.name} goes first"
    return notes


def _why_held(draft: Draft) -> str:
    """Return why no node of the pool may begin to drain; empty if one may."""
    if len(_open(draft)) <= draft.spec.min_nodes:
        return f"the pool's minimum is {draft.spec.min_nodes}"
    for _, pool in sorted(draft.view.node_pools.items()):  # two drains count on the same capacity
        for node in pool.state.nodes:
            if node.phase is PoolPhase.DRAINING:
                return f"{node.name} goes first"
    return PROVIDER_FAILS if draft.provider_fails else ""


def _open(draft: Draft) -> list[PoolNode]:
    """Return the running nodes that take tasks."""
    running = draft.in_phase(PoolPhase.RUNNING)
    return [
        member for member in running if (node := draft.row_of(member)) and not _why_closed(node)
    ]


def _surplus(draft: Draft) -> bool:
    return len(draft.in_phase(PoolPhase.RUNNING, PoolPhase.DRAINING)) > draft.spec.max_nodes


def _live_on(draft: Draft, node: PoolNode) -> int:
    tasks = draft.view.tasks_on(node.node_id) if node.node_id else ()
    return sum(task.is_live and task.slot > 0 for task in tasks)


def _tasks(count: int) -> str:
    return f"{count} task{'s' * (count != 1)}"
