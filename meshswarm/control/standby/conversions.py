"""Stop the tasks of a volume group once its primary has copied its data into a mirror."""

from meshswarm.control.pass_state import PassState
from meshswarm.control.standby.shapes import stop_in_order
from meshswarm.formats.wording import span
from meshswarm.model.volume_group import Conversion, Takeover, TakeoverKind, VolumeGroup
from meshswarm.store.lookups.volume_transfers import is_being_restored, tasks_beside, tasks_using
from meshswarm.store.topics.volume_groups import BeginTakeover, CancelTakeover, NoteStopped

LAST_DIFFERENCE_MS = 900_000
"""How long the tasks may stay stopped. The primary looks at each file, and copies what differs."""


def plan_conversion(state: PassState, row: VolumeGroup, conversion: Conversion) -> None:
    """Begin the takeover if only the last difference is left. Jobs and restores finish first."""
    view = state.view
    users = tasks_using(view, row.primary, row.volumes)
    is_busy = any(task.service_id in view.runs for task in users) or is_being_restored(view, row)
    is_copied = conversion.is_copied and all(kept.name in conversion.positions for kept in row.kept)
    if is_copied and row.is_ready and not is_busy and not view.nodes[row.primary].is_shutting_down:
        state.do(BeginTakeover(id=row.id, kind=TakeoverKind.CONVERSION, target=row.primary))


def finish_conversion(state: PassState, row: VolumeGroup, takeover: Takeover) -> None:
    """Stop the tasks. The primary's report ends the takeover, unless it comes too late."""
    if state.now_ms >= (until_ms := takeover.began_ms + LAST_DIFFERENCE_MS):
        message = f"the last difference was not copied within {span(LAST_DIFFERENCE_MS)}"
        state.do(CancelTakeover(id=row.id, takeover=takeover.number, message=message))
        return
    state.wake(until_ms)
    if tasks := tasks_beside(state.view, row.primary, row.volumes, with_mains=False):
        stop_in_order(state, tasks)
    elif takeover.number > state.before.volume_sets[row.id].takeovers:
        state.wake(state.now_ms)  # until it is committed, a user's takeover may get its number
    elif not takeover.is_stopped:
        state.do(NoteStopped(id=row.id, takeover=takeover.number))
