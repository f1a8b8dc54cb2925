"""Say which calls of a provider are due, and take its answers into the pool's state.

*Invariant:* No answer removes a node that has joined. Only the cluster's own view of a node does.
"""

from collections.abc import Collection
from enum import Enum

from attrs import evolve, frozen

from meshswarm.control.nodes.states import is_held
from meshswarm.formats.text_codes import ADD_FAILED, LIST_FAILED, REMOVE_FAILED
from meshswarm.formats.wording import first_few, span
from meshswarm.model.node import Node, NodeState
from meshswarm.model.node_pool import (
    MAX_POOL_NODES,
    MAX_TEXT,
    NodePool,
    PoolEvent,
    PoolNode,
    PoolPhase,
)
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.view import View

MOST_NAMED = 5
"""How many hosts a message names."""


class Verb(Enum):
    """The verb with which a provider is called."""

    ADD = "add"
    REMOVE = "remove"
    LIST = "list"


@frozen(kw_only=True)
class ProviderAnswer:
    """The result of one call."""

    verb: Verb
    node: str = ""
    error: str = ""
    """Why the call failed; empty if it succeeded."""
    listed: frozenset[str] = frozenset()
    before: tuple[PoolNode, ...] = ()
    """The pool's nodes when `list` began. Nodes that came or went since then prove nothing."""


def calls_due(pool: NodePool, now_ms: int) -> dict[str, Verb]:
    """Return the call that each node of the pool waits for."""
    verbs = {PoolPhase.ADDING: Verb.ADD, PoolPhase.REMOVING: Verb.REMOVE}
    return {
        node.name: verbs[node.phase]
        for node in pool.state.nodes
        if node.phase in verbs and node.not_before_ms <= now_ms
    }


def take_answer(draft: Draft, answer: ProviderAnswer) -> None:
    """Change the draft by an answer. An answer for an earlier phase of its node changes nothing."""
    one = draft.nodes.get(answer.node)
    if answer.verb is Verb.LIST:
        _take_list(draft, answer)
    elif one is not None and (answer.verb, one.phase) == (Verb.ADD, PoolPhase.ADDING):
        _take_add(draft, one, answer.error)
    elif answer.verb is Verb.ADD and answer.error:
        draft.tell("failed", answer.node, f"nothing changes, but `add` failed: {answer.error}")
    elif one is not None and (answer.verb, one.phase) == (Verb.REMOVE, PoolPhase.REMOVING):
        _take_remove(draft, one, answer.error)


def _take_add(draft: Draft, node: PoolNode, error: str) -> None:
    if error and node.node_id is None:
        draft.fail(node, ADD_FAILED + error)
        return
    draft.nodes[node.name] = evolve(node, phase=PoolPhase.JOINING)
    if error:
        draft.tell("failed", node.name, f"it has joined and stays, although `add` failed: {error}")
    else:
        draft.tell("added", node.name, f"the provider took {span(draft.now_ms - node.since_ms)}")


def _take_remove(draft: Draft, node: PoolNode, error: str) -> None:
    if not error:
        del draft.nodes[node.name]
        draft.tell("removed", node.name, f"the pool has {len(draft.nodes)} left")
        return
    pause, why = pause_ms(node.attempts + 1), (REMOVE_FAILED + error)[:MAX_TEXT]
    draft.nodes[node.name] = evolve(
        node, attempts=node.attempts + 1, not_before_ms=draft.now_ms + pause, error=why
    )
    draft.tell("failed", node.name, f"next attempt in {span(pause)}: {why}")


def _take_list(draft: Draft, answer: ProviderAnswer) -> None:
    state = draft.state
    error, unknown = LIST_FAILED + answer.error, state.unknown
    if not answer.error:
        settled = {member.name for member in answer.before if member.phase is PoolPhase.RUNNING}
        omitted = [
            member.name
            for member in draft.in_phase(PoolPhase.RUNNING)
            if member.name in settled - answer.listed
            and (node := draft.row_of(member)) is not None
            and node.state is NodeState.READY
        ]
        error = f"`list` omits running nodes: {named(omitted)}" if omitted else ""
        known = {member.name for member in answer.before} | draft.nodes.keys()
        unknown = tuple(sorted(answer.listed - known))[:MAX_POOL_NODES]
    if error and state.list_error.startswith(LIST_FAILED) and answer.error:
        error = state.list_error  # errors with a time or a request id would fill the log
    draft.state = evolve(state, list_error=error[:MAX_TEXT], unknown=unknown)
    if error and draft.state.list_error != state.list_error:
        draft.tell("failed", "", error)
    if unknown and unknown != state.unknown:
        draft.tell("failed", "", tell_unknown(unknown))
    if (state.list_error or state.unknown) and not (error or unknown):
        draft.tell("recovered", "", "`list` agrees with the cluster again")


def tell_unknown(names: Collection[str]) -> str:
    """Return the sentence about hosts that the pool did not ask for."""
    return f"`list` names hosts that are not the pool's, and count towards --max: {named(names)}"


def named(names: Collection[str]) -> str:
    """Return the first few names, and count the others."""
    return first_few(sorted(names), MOST_NAMED)


# --- the changes of one step of a pool, with their events -----------------------------------------

RETRY_MS, MAX_RETRY_MS = 10_000, 600_000
"""The pause after a provider's first failure. It doubles up to the maximum."""

PROVIDER_FAILS = "no node is given up while the provider fails"


def pause_ms(failures: int) -> int:
    """Return the pause after this number of failures in a row."""
    return min(RETRY_MS << min(failures - 1, 20), MAX_RETRY_MS)


class Draft:
    """The next state of a pool."""

    def __init__(self, view: View, pool: NodePool, now_ms: int) -> None:
        self.view, self.pool, self.spec, self.now_ms = view, pool, pool.spec, now_ms
        self.state = pool.state
        self.nodes = {node.name: node for node in pool.state.nodes}
        self._events: list[PoolEvent] = []

    def in_phase(self, *phases: PoolPhase) -> list[PoolNode]:
        """Return the nodes in these phases, the oldest first."""
        return [node for node in self.nodes.values() if node.phase in phases]

    def row_of(self, node: PoolNode) -> Node | None:
        """Return the node's row in the cluster; None before it registers and after its removal."""
        return None if node.node_id is None else self.view.nodes.get(node.node_id)

    @property
    def provider_fails(self) -> bool:
        """Return whether a `remove` or the last `list` has failed, or an `add` a short time ago."""
        is_failing = any(node.attempts for node in self.in_phase(PoolPhase.REMOVING))
        return is_failing or bool(self.state.list_error) or self.now_ms < self.state.not_before_ms

    def tell(self, event: str, node: str, message: str) -> None:
        """Add an event."""
        self._events.append(PoolEvent(at_ms=self.now_ms, event=event, node=node, message=message))

    def move(self, node: PoolNode, phase: PoolPhase, event: str, message: str) -> None:
        """Let the node begin another phase."""
        self.nodes[node.name] = evolve(node, phase=phase, since_ms=self.now_ms, idle_since_ms=0)
        self.tell(event, node.name, message)

    def fail(self, node: PoolNode, why: str) -> None:
        """Give up a new node, and pause. Nodes that fail during one pause count once."""
        state = evolve(self.state, error=why[:MAX_TEXT])
        if state.not_before_ms <= self.now_ms:
            failures = state.failures + 1
            state = evolve(state, failures=failures, not_before_ms=self.now_ms + pause_ms(failures))
        self.state = state
        pause = span(state.not_before_ms - self.now_ms)
        self.move(node, PoolPhase.REMOVING, "failed", f"the pool pauses for {pause}: {why}")

    def command(self) -> StepPool | None:
        """Return the command that makes these changes; None if there are none."""
        state = evolve(self.state, nodes=tuple(self.nodes.values()))
        if state == self.pool.state and not self._events:
            return None
        events = tuple(self._events)
        return StepPool(
            name=self.pool.name,
            version=self.pool.version,
            state=state,
            events=events,
            keeps_results=True,
            limits_keys=True,
        )


# --- whether the host of a node that is down may be deleted ---------------------------------------
# A node that is down may only be cut off, and still run its tasks. So its host stays for long, and
# for as long as anything suggests that the network has failed.

TOGETHER_MS = 300_000
"""Nodes that go down within this time of each other probably have a common cause."""


def why_host_stays(draft: Draft, name: str, node: Node, leading_ms: int) -> str:
    """Return why the host of this down node stays for now; empty if it is to be deleted.

    Note in the draft whether the node seems cut off. `leading_ms` is how long the leader has led.
    """
    limit_ms = draft.spec.remove_down_ms
    if limit_ms is None:
        return f"it is down; `meshswarm node rm {node.name}` deletes its host"
    one, why = draft.nodes[name], _sign_of_partition(draft, node)
    if one.seems_cut_off and not why:  # after a partition, nodes return one by one
        one = evolve(one, awaited_until_ms=draft.now_ms + draft.spec.join_ms)
    draft.nodes[one.name] = evolve(one, seems_cut_off=bool(why))
    if why:
        return (
            f"it is down, but may only be cut off: {why}; "
            f"`meshswarm node rm {node.name}` deletes its host"
        )
    due_ms = max(node.since_ms + limit_ms, one.awaited_until_ms)
    # After an outage of the managers, log time jumps before the node has had a chance to connect.
    left_ms = max(due_ms - draft.now_ms, draft.spec.join_ms - leading_ms)
    if left_ms > 0:
        return f"it is down, and is removed in {span(left_ms)}"
    return f"it is down, but {PROVIDER_FAILS}" if draft.provider_fails else ""


def down_in_pool(draft: Draft) -> list[str]:
    """Return the names of the pool's nodes that are down."""
    rows = map(draft.row_of, draft.in_phase(PoolPhase.RUNNING))
    return [node.name for node in rows if node is not None and node.state is NodeState.DOWN]


def _sign_of_partition(draft: Draft, node: Node) -> str:
    nodes = draft.view.nodes.values()
    if any(map(is_held, nodes)):
        return "the cluster has a mass outage"
    together = [
        other.name
        for other in nodes
        if other.id != node.id
        and other.state is NodeState.DOWN
        and abs(other.since_ms - node.since_ms) <= TOGETHER_MS
    ]
    if together:
        return f"{named(together)} went down with it"
    down, total = len(down_in_pool(draft)), len(draft.in_phase(PoolPhase.RUNNING))
    if down > 1 and 2 * down >= total:
        return f"{down} of the pool's {total} nodes are down"
    return ""
