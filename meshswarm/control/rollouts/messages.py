"""Say why a rollout has failed."""

from collections.abc import Sequence

from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import SlotStanding, key_of, obstacle
from meshswarm.control.services.dependencies import unmet
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import Service

MAX_QUOTED = 200
"""A rollout's message quotes at most this many characters of a failed task's message."""


def too_many_failed(
    service: Service,
    policy: UpdatePolicy,
    failed: Sequence[str],
    failures: dict[str, str],
    slots: int,
) -> str:
    """Return why the rollout has failed, with the first failure."""
    bearable = int(policy.max_failure_ratio * slots)
    found = next(((key, failures[key]) for key in failed if key in failures), None)
    example = f": {service.spec.name}.{found[0]}: {found[1][:MAX_QUOTED]}" if found else ""
    return f"{len(failed)} of {slots} slots failed, more than the {bearable} allowed{example}"


def why_stuck(
    state: PassState, service: Service, policy: UpdatePolicy, standing: SlotStanding
) -> str:
    """Return why the rollout makes no progress, as far as the slots show it."""
    what = f"no further slot became healthy for {policy.progress_deadline_s:g} s"
    for slot in standing.busy:
        task = slot.live or slot.latest
        if task is not None:
            said = task.status.message or f"it is {task.status.state.label}"
            return f"{what}: {service.spec.name}.{key_of(slot)}: {said[:MAX_QUOTED]}"
    held = unmet(state.view, service, for_rollout=True)
    if held is not None:
        return f"{what}: it {held.message[:MAX_QUOTED]}"
    for slot in standing.outdated:
        against = obstacle(state, service, slot)
        if against:
            return f"{what}: the new version finds no node: {against[:MAX_QUOTED]}"
    return what
