"""Say why no node takes a task, without placing it."""

from collections.abc import Collection

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import Refusal, in_one_sentence, refusal
from meshswarm.control.scheduling.followers import followers_of, with_followers
from meshswarm.control.scheduling.loads import Load
from meshswarm.control.scheduling.max_skew import skew_of
from meshswarm.control.volumes.home import Home
from meshswarm.control.volumes.homes import why_not_home
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import TaskSpec

MAX_MESSAGE = 1_000
"""How many characters an explanation may have (the limit of `TaskStatus.message`)."""


def why_nowhere(
    state: PassState,
    spec: TaskSpec,
    name: str,
    without: Collection[TaskId] = (),
    only: NodeId | None = None,
    home: Home | None = None,
) -> str:
    """Return why no node takes a task of the named service; empty if one does.

    `only` limits the question to one node. The tasks in `without` count as gone. If `home` is firm,
    no other nodes count.
    """
    whole = spec_to_place(state, spec, name, without, home)
    why = _why_nowhere(state, whole, name, without, only, home)
    if not why or whole is spec or why == _why_nowhere(state, spec, name, without, only, home):
        return why[:MAX_MESSAGE]
    others = ", ".join(one.spec.name for one in followers_of(state.view, name))
    beside = f" (a node must suit {others} too: they run beside it)"
    return why[: MAX_MESSAGE - len(beside)] + beside


def spec_to_place(
    state: PassState, spec: TaskSpec, name: str, without: Collection[TaskId], home: Home | None
) -> TaskSpec:
    """Return the spec `with_followers`. A follower's release that fits nowhere does not count."""
    whole = with_followers(state.view, name, spec)
    if whole is spec or (least := with_followers(state.view, name, spec, at_least=True)) == whole:
        return whole
    return least if _why_nowhere(state, whole, name, without, None, home) else whole


def _why_nowhere(
    state: PassState,
    spec: TaskSpec,
    name: str,
    without: Collection[TaskId],
    only: NodeId | None,
    home: Home | None,
) -> str:
    if home is not None and home.is_firm:
        aside = nodes_of(state, without)
        loads = {node_id: load_but_for(state, node_id, without, aside) for node_id in home.nodes}
        return why_not_home(state.view, home, spec, name, loads, state.now_ms)
    nodes = state.view.sorted_nodes() if only is None else [state.view.nodes[only]]
    aside = nodes_of(state, without)
    skew = skew_of(state, spec, name, without) if only is None else None
    found: list[Refusal] = []
    for node in nodes:
        against = refusal(node, spec, load_but_for(state, node.id, without, aside), name)
        if against is None and skew is not None:
            against = skew.against(node)
        if against is None:
            return ""
        found.append(against)
    return in_one_sentence(found)


def nodes_of(state: PassState, task_ids: Collection[TaskId]) -> Collection[NodeId | None]:
    """Return the nodes of these tasks."""
    return {state.view.tasks[task_id].node_id for task_id in task_ids}


def load_but_for(
    state: PassState,
    node_id: NodeId,
    without: Collection[TaskId],
    aside: Collection[NodeId | None],
) -> Load:
    """Return the node's load without some tasks. `aside` are the nodes of these tasks."""
    if aside and node_id in aside:
        return state.load_without(node_id, without)
    return state.load_of(node_id)
