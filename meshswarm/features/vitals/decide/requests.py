"""Turn the counters of the entries into rates, and decide which services are busy or failing."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from attrs import evolve

from meshswarm.entry.traffic import Counts, flow_of
from meshswarm.ids import ServiceId
from meshswarm.model.vitals import Observation, Requests

Counters = Mapping[tuple[ServiceId, int], Counts]
"""Counts by service and revision. See `answers_in` of the entry's agent."""

MINUTE_S = 60.0
BUSY_PER_S = 1.0
"""The rate from which a release waits for answers. A busy service stays so down to half of it."""

ENOUGH = 10
"""The least number of requests that says whether a service fails."""

MEMORY_S = 1_800.0
"""How far back that number of requests is looked for."""


class Interval(NamedTuple):
    """The answers that the clients of one service got between two looks."""

    began_s: float
    ended_s: float
    counts: Counts
    is_served: bool = True
    """Whether a task was ready at both looks. If not, errors say only that none was ready."""


def total(parts: Iterable[Counts], less: Counts = Counts()) -> Counts:  # noqa: B008 - it is frozen
    """Return the sum of these counts, minus the counters of `less`."""
    signed = [*((1, part) for part in parts), (-1, evolve(less, passing=0, failing=0))]
    buckets: dict[float, float] = defaultdict(float)
    for sign, counts in signed:
        for bound, number in counts.buckets:
            buckets[bound] += sign * number
    return Counts(
        requests=sum(sign * counts.requests for sign, counts in signed),
        errors=sum(sign * counts.errors for sign, counts in signed),
        unknown=sum(sign * counts.unknown for sign, counts in signed),
        unreached=sum(sign * counts.unreached for sign, counts in signed),
        timed=sum(sign * counts.timed for sign, counts in signed),
        buckets=tuple(sorted(buckets.items())),
        passing=sum(counts.passing for _, counts in signed),
        failing=sum(counts.failing for _, counts in signed),
    )


def growth(before: Counters, now: Counters) -> Iterator[tuple[ServiceId, int, Counts]]:
    """Yield what one Traefik has counted between two looks. A counter that falls says nothing."""
    for key, counts in now.items():
        more = total([counts], before.get(key, Counts()))
        if 0 <= more.errors <= more.requests and more.unreached >= 0:
            yield *key, more


def remembered(past: Sequence[Interval], new: Interval) -> list[Interval]:
    """Return the last minute, and as much of the time before as `ENOUGH` requests need."""
    kept, requests = [new], new.counts.requests
    for sample in reversed(past):
        age_s = new.ended_s - sample.ended_s
        if age_s < MINUTE_S or (sample.counts.requests and requests < ENOUGH and age_s < MEMORY_S):
            kept.append(sample)
            requests += sample.counts.requests
    return kept[::-1]


def baseline(past: Sequence[Interval]) -> Counts:
    """Return the answers with which a release that begins now is compared.

    These are the last minute's, or only the latest if more of them fail: an outage has just begun.
    """
    ends = (total(sample.counts for sample in past[at:]) for at in reversed(range(len(past))))
    whole = total(sample.counts for sample in past)
    latest = next((counts for counts in ends if counts.requests >= ENOUGH), whole)
    return max(whole, latest, key=lambda counts: counts.errors / max(1, counts.requests))


def requests_of(past: Sequence[Interval]) -> Requests:
    """Return the rates of the last minute."""
    recent = [sample for sample in past if past[-1].ended_s - sample.ended_s < MINUTE_S]
    counts = total(sample.counts for sample in recent)
    flow = flow_of([[(recent[0].began_s, Counts()), (recent[-1].ended_s, counts)]])
    served = total(sample.counts for sample in recent if sample.is_served)
    return Requests(
        per_s=flow.requests_per_s,
        error_share=served.errors / max(1, served.requests),
        p95_ms=1_000 * flow.latency_p95_s,
    )


def observed(
    row: Observation, past: Sequence[Interval], watched_s: float, now_ms: int
) -> Observation:
    """Return the row after these answers. A manager that has just begun to watch ends nothing."""
    served = [sample.counts for sample in past if sample.is_served]
    counts, per_s = total(served), requests_of(past).per_s if past else 0.0
    stays_busy = row.is_busy and (per_s >= BUSY_PER_S / 2 or watched_s < MINUTE_S)
    last = total([counts for counts in served if counts.requests][-1:])
    since_ms = row.failing_since_ms
    if counts.requests < ENOUGH:
        since_ms = since_ms if watched_s < MEMORY_S or 2 * last.errors > last.requests else 0
    elif 4 * counts.errors < counts.requests or (last.requests >= ENOUGH and not last.errors):
        since_ms = 0
    elif 2 * counts.errors > counts.requests and 2 * last.errors > last.requests:
        since_ms = since_ms or now_ms
    return evolve(row, is_busy=per_s >= BUSY_PER_S or stays_busy, failing_since_ms=since_ms)
