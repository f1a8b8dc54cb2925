"""Say what each takeover has lost. `why`, `doctor`, alerts and the dashboard share these words."""

import math
from collections.abc import Sequence
from datetime import UTC, datetime

from meshswarm.control.standby.leaving import is_failing, users_of, working_since_ms
from meshswarm.formats.text_codes import FAILBACK, in_words
from meshswarm.formats.wording import listed, span
from meshswarm.model.standby import LEASE_S, Offer, Switch, TakeoverKind, VolumeGroup
from meshswarm.reports.problems.problem import MAX_SENTENCE
from meshswarm.store.lookups.standby import copied_ms, failback_of, undone_by, volume_groups_of
from meshswarm.store.lookups.standby_prospects import Prospect
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View

MAX_TITLE = 30

LOSS_ALERT_MS = 3_600_000
LOSS_TOLD_MS = 86_400_000
"""How long lost writes are an alert, and how long they and failed moves are a finding."""


def writes_in_words(lost_ms: int | None, after_ms: int = 0) -> str:
    """Return an amount of lost writes, or else the time after which they were made."""
    if lost_ms is not None:
        unit_ms = 100 if lost_ms < 10_000 else 1_000 if lost_ms < 3_600_000 else 60_000
        return f"at most {span(unit_ms * math.ceil(lost_ms / unit_ms))} of writes"
    return f"all writes after {_time(after_ms)}" if after_ms else "an unknown amount of writes"


def lack_of(view: View, row: VolumeGroup, offer: Offer) -> str:
    """Return the writes that an offered copy may lack."""
    if undone := undone_by(view, row, offer):
        return f"all writes since the last {undone}"
    sync = row.standby(row.stream.sync)
    if row.may_have_other_writer and sync is not None and sync.offer is offer:
        return "any commits that were made outside the cluster"
    if row.policy.streams:
        is_sync = offer.lacks_ms == 0
        return (
            "only unconfirmed commits" if is_sync else "confirmed commits, as it is not synchronous"
        )
    return writes_in_words(offer.lacks_ms, copied_ms(row, offer.snapshot))


def _time(at_ms: int) -> str:
    return f"{datetime.fromtimestamp(at_ms // 1_000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def switched(view: View, row: VolumeGroup, switch: Switch) -> str:
    """Return the result of a takeover, with the writes that it has lost."""
    source = switch.source_name or name_of(view, switch.source)
    names = (other.source_name for other in row.history if other.source == switch.target)
    target = next(filter(None, names), name_of(view, switch.target))
    if switch.cause == FAILBACK:
        earlier = (other for other in row.history if other.epoch < switch.epoch)
        undone = [x for x in earlier if x.kind is TakeoverKind.LOST and x.source == switch.target]
        cost = _giving_up(undone[-1] if undone else None)
        return f"{row.title} has returned to the data that {target} had retained, {cost}"
    if switch.kind is TakeoverKind.RESTORE:
        return f"{row.title} has returned to a snapshot"
    loss = f"with a loss of {writes_in_words(lost_ms_of(switch), switch.copied_ms)}"
    if lost_ms_of(switch) == 0:
        loss = "without loss"
    cause = f" ({in_words(switch.cause)})" if switch.cause else ""
    return f"{target} has taken {row.title} over from {source}{cause}, {loss}"


def _giving_up(undone: Switch | None) -> str:
    """Return the cost of undoing this takeover, which is None if the history no longer has it."""
    when = f" at {_time(undone.at_ms)}" if undone else ""
    return f"giving up any writes since the takeover{when}"


def lost_ms_of(switch: Switch) -> int | None:
    """Return the upper bound of the loss. The figures of release 0.4 lacked the lease, and those
    that release 0.5 may have corrected are no bound at all."""
    if switch.is_measured and switch.copied_ms and not switch.is_final:
        return None
    is_short = switch.lost_ms and not switch.epoch
    return (switch.lost_ms or 0) + round(1_000 * LEASE_S) if is_short else switch.lost_ms


def recent_losses(row: VolumeGroup, now_ms: int) -> list[Switch]:
    """Return the takeovers of the last day that have lost writes and were not undone."""
    found: list[Switch] = []
    for switch in row.history:
        if switch.cause == FAILBACK:
            found = found[:-1] if found and found[-1].source == switch.target else found
        elif lost_ms_of(switch) != 0 and now_ms < switch.at_ms + LOSS_TOLD_MS:
            found.append(switch)
    return found


def short_title(row: VolumeGroup, most: int = MAX_TITLE) -> str:
    """Return the volume group's title, or count its further volumes if their names are long."""
    is_short = len(row.title) <= min(most, MAX_TITLE) or len(row.volumes) < 2
    return row.title if is_short else f"{row.main_volume} (with {len(row.volumes) - 1} more)"


def app_title(view: View, row: VolumeGroup, most: int = MAX_TITLE) -> str:
    """Return the name of the group's stack if the stack has no other group; else `short_title`."""
    stacks = {service.spec.stack for service in filter(None, map(view.service_named, row.services))}
    own = (service.spec.name for service in view.services.values() if service.spec.stack in stacks)
    is_only = len(stacks) == 1 and all(
        x.id == row.id for address in own for x in volume_groups_of(view, address)
    )
    return (is_only and stacks.pop()) or short_title(row, most)


def losses_in_words(view: View, row: VolumeGroup, lost: Sequence[Switch]) -> str:
    """Return what the last of these takeovers has lost."""
    last = lost[-1]
    writes = writes_in_words(lost_ms_of(last), last.copied_ms)
    when = f"the last of {len(lost)} takeovers," if lost[1:] else "a takeover"
    source, target = last.source_name or name_of(view, last.source), name_of(view, last.target)
    rest = f" lost {writes} in {when} from {source} to {target}"
    return app_title(view, row, MAX_SENTENCE - len(rest)) + rest


def failback(view: View, row: VolumeGroup) -> Prospect | None:
    """Return how to undo a takeover after which the tasks fail; None if that does not apply."""
    if (lost := failback_of(view, row)) is None or not is_failing(view, row):
        return None
    text = (
        f"{name_of(view, lost.source)} is back with its own data, to which {row.title} can return, "
        f"{_giving_up(lost)}"
    )
    return Prospect(text, f"meshswarm volume takeover {row.main_volume} --back")


def return_in_words(view: View, row: VolumeGroup, lost: Switch) -> str:
    """Return what a failback gives up, and whether the services work without it."""
    said = (
        f"{row.title} returns to the data that {name_of(view, lost.source)} had before "
        f"{_time(lost.at_ms)}; any later writes are given up, and {name_of(view, row.primary)} "
        "retains them"
    )
    if working_since_ms(view, row, view.clock_ms) is None:
        return said
    names = users_of(view, row)
    return f"although {listed(names, most=3)} {'work' if len(names) > 1 else 'works'} now, {said}"
