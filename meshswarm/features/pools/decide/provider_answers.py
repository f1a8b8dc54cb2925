"""Say which calls of a provider are due, and take its answers into the pool's state.

*Invariant:* No answer removes a node that has joined. Only the cluster's own view of a node does.
"""

from collections.abc import Collection
from enum import Enum

from attrs import evolve, frozen

from meshswarm.features.pools.decide.draft import Draft, pause_ms
from meshswarm.formats.text_codes import ADD_FAILED, LIST_FAILED, REMOVE_FAILED
from meshswarm.formats.wording import first_few, span
from meshswarm.model.node import NodeState
from meshswarm.model.node_pool import MAX_POOL_NODES, MAX_TEXT, NodePool, PoolNode, PoolPhase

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
