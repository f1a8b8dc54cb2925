"""Put the changes of volume groups into words, for `events` and forecasts."""

from collections.abc import Iterator

from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.text_codes import in_words
from meshswarm.model.standby import CopyState, TakeoverKind, VolumeGroup
from meshswarm.reports.explain.standby import copy_state
from meshswarm.reports.explain.standby_losses import switched
from meshswarm.reports.problems.standby import under_way
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View

_NOUNS = {
    TakeoverKind.LOST: ("takeover", "taken over"),
    TakeoverKind.PLANNED: ("move", "moved"),
    TakeoverKind.RESTORE: ("restore", "restored"),
}


def group_changes(before: View, view: View, row: VolumeGroup) -> Iterator[tuple[int, str, str]]:
    """Yield the time, the name and the sentence of each event of the group since `before`."""
    known = before.volume_sets.get(row.id) or VolumeGroup(id=row.id, names=(), primary=row.primary)
    if known is row or row.is_ended:
        return
    yield from _switch_changes(view, known, row)
    if row.failure and row.failed_ms != known.failed_ms:
        stays = f"{row.title} stays on {name_of(view, row.primary)}"
        why = in_words(row.failure)
        yield row.failed_ms, "move failed", f"{stays}, since its move failed: {why}"
    elif known.takeover and not row.takeover and row.epoch == known.epoch:
        stays = f"{row.title} stays on {name_of(view, row.primary)}"
        yield view.clock_ms, f"{_NOUNS[known.takeover.kind][0]} cancelled", stays
    if row.takeover is not None:
        now = under_way(view, row, row.takeover)
        if known.takeover is None or row.takeovers != known.takeovers:
            yield row.takeover.began_ms, f"{_NOUNS[row.takeover.kind][0]} begun", str(now)
        elif now.alert and now != under_way(before, known, known.takeover):
            yield view.clock_ms, "takeover waits", str(now)
    if row.obstacle and row.obstacle != known.obstacle:
        yield view.clock_ms, "blocked", row.obstacle
    yield from _copy_changes(view, known, row)


def _copy_changes(
    view: View, known: VolumeGroup, row: VolumeGroup
) -> Iterator[tuple[int, str, str]]:
    for standby in (standby for standby in row.standbys if not is_lost(view, standby.node_id)):
        was = known.standby(standby.node_id)
        if was is None or (was.state, was.obstacle) != (standby.state, standby.obstacle):
            whole = "synchronous" if row.policy.streams else standby.state.value
            word = {CopyState.COPYING: "begun", CopyState.WHOLE: whole}.get(
                standby.state, standby.state.value
            )
            at_ms = view.clock_ms if was and was.state is standby.state else standby.since_ms
            copy = f"the copy of {row.title} on {name_of(view, standby.node_id)}"
            said = ": ".join(
                filter(None, (f"{copy} {copy_state(view, row, standby)}", standby.obstacle))
            )
            yield at_ms, f"copy {'stuck' if standby.obstacle else word}", said


def _switch_changes(
    view: View, known: VolumeGroup, row: VolumeGroup
) -> Iterator[tuple[int, str, str]]:
    earlier = {switch.at_ms: switch for switch in known.history}
    for switch in row.history:
        if (was := earlier.get(switch.at_ms)) is None or was.epoch != switch.epoch:
            yield switch.at_ms, _NOUNS[switch.kind][1], switched(view, row, switch)
        elif was.lost_ms != switch.lost_ms:
            yield view.clock_ms, "loss corrected", switched(view, row, switch)
