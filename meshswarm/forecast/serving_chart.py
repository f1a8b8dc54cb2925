"""Turn a forecast into the rows of a chart: for each slot, who serves in which span of time."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import groupby

from attrs import frozen

from meshswarm.forecast.forecast import Forecast, ServiceForecast
from meshswarm.forecast.outage_log import ServingChange

SERVES, OTHERS, NOBODY, UNWANTED = "serves", "others", "nobody", "unwanted"


@frozen(kw_only=True)
class SlotRow:
    """The fate of one slot whose task stops or starts to serve."""

    slot: str
    service: str
    served: bool
    """Whether the slot served at the beginning."""
    node: str | None
    """Where the slot serves in the end; None if it does not."""
    spans: tuple[tuple[int, str], ...]
    """The start of each span in ms, and who serves in it. The last span has no end."""
    reason: str
    """Why the slot stays down; empty if it does not."""


def slot_rows(forecast: Forecast) -> list[SlotRow]:
    """Return a row for each slot that changes, by service."""
    changes: dict[str, list[ServingChange]] = defaultdict(list)
    for change in forecast.serving_changes:
        changes[change.service].append(change)
    return [
        row
        for service_forecast in forecast.services
        for row in _rows(service_forecast, changes[service_forecast.name])
    ]


def _rows(service: ServiceForecast, changes: Sequence[ServingChange]) -> Iterator[SlotRow]:
    by_slot: dict[str, list[ServingChange]] = defaultdict(list)
    for change in changes:
        by_slot[change.slot].append(change)
    is_served = _above_zero(service.serving_before, changes)
    reasons = {outage.slot: outage.message or outage.reason for outage in service.down}
    for slot, own in by_slot.items():
        firsts = {serving_change.task: serving_change for serving_change in reversed(own)}
        before = sum(not serving_change.is_serving for serving_change in firsts.values())
        serves = _above_zero(before, own)
        spans: list[tuple[int, str]] = []
        has_served = is_up = before > 0
        is_covered, last_ms = True, own[-1].at_ms
        for at_ms in sorted({*serves, *is_served}):
            is_up, is_covered = serves.get(at_ms, is_up), is_served.get(at_ms, is_covered)
            has_served |= is_up
            is_over = at_ms >= last_ms and slot not in reasons
            kind = OTHERS if is_covered else NOBODY
            kind = SERVES if is_up else UNWANTED if is_over or not has_served else kind
            if not spans or spans[-1][1] != kind:
                spans.append((at_ms, kind))
        started = [serving_change.node for serving_change in own if serving_change.is_serving]
        yield SlotRow(
            slot=slot,
            service=service.name,
            served=before > 0,
            node=started[-1] if is_up and started else None,
            spans=tuple(spans),
            reason="" if is_up else reasons.get(slot, ""),
        )


def _above_zero(before: int, changes: Sequence[ServingChange]) -> dict[int, bool]:
    """Return whether any task serves, at time 0 and at each time at which that changes."""
    found, count, last = {0: before > 0}, before, before > 0
    for at_ms, together in groupby(changes, key=lambda change: change.at_ms):
        ways = Counter(change.is_serving for change in together)
        count += ways[True] - ways[False]
        if last != (count > 0):
            found[at_ms] = last = count > 0
    return found
