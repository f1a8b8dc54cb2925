"""Say why no node takes a task, without placing it."""

from collections.abc import Collection

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import Refusal, in_one_sentence
from meshswarm.control.scheduling.fit import misfit
from meshswarm.control.scheduling.max_skew import skew_of
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.sidecars import sidecars_of, with_sidecars
from meshswarm.control.scheduling.units import ANY_SLOT, single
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
    slot: str = ANY_SLOT,
) -> str:
    """Return why no node takes a task of the named service; empty if one does.

    `only` limits the question to one node. The tasks in `without` count as gone. If `home` is firm,
    no other nodes count. The claims of `slot` do not count against the task.
    """
    whole = spec_to_place(state, spec, name, without, home)
    why = _why_nowhere(state, whole, name, without, only, home, slot)
    if (
        not why
        or whole is spec
        or why == _why_nowhere(state, spec, name, without, only, home, slot)
    ):
        return why[:MAX_MESSAGE]
    others = ", ".join(sidecar.spec.name for sidecar in sidecars_of(state.view, name))
    beside = f" (a node must suit {others} too: they run beside it)"
    return why[: MAX_MESSAGE - len(beside)] + beside


def spec_to_place(
    state: PassState, spec: TaskSpec, name: str, without: Collection[TaskId], home: Home | None
) -> TaskSpec:
    """Return the spec `with_sidecars`. A sidecar's release that fits nowhere does not count."""
    whole = with_sidecars(state.view, name, spec)
    if whole is spec or (least := with_sidecars(state.view, name, spec, at_least=True)) == whole:
        return whole
    return least if _why_nowhere(state, whole, name, without, None, home) else whole


def _why_nowhere(
    state: PassState,
    spec: TaskSpec,
    name: str,
    without: Collection[TaskId],
    only: NodeId | None,
    home: Home | None,
    slot: str = ANY_SLOT,
) -> str:
    unit = single(state.view, name, spec, [slot])
    occupancy = Occupancy(state, unit, without)
    if home is not None and home.is_firm:
        loads = {node_id: occupancy.of(node_id) for node_id in home.nodes}
        return why_not_home(state.view, home, spec, name, loads, state.now_ms)
    nodes = state.view.sorted_nodes() if only is None else [state.view.nodes[only]]
    skew = skew_of(state, spec, name, without) if only is None else None
    found: list[Refusal] = []
    for node in nodes:
        against = misfit(unit, node, occupancy.of(node.id))
        if against is None and skew is not None:
            against = skew.against(node)
        if against is None:
            return ""
        found.append(against)
    return in_one_sentence(found)
