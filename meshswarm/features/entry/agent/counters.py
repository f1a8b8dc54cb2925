"""Read the counters of services from the page of Traefik's metrics. Pure."""

import math
import re
from collections import defaultdict
from collections.abc import Collection

from prometheus_client.parser import text_string_to_metric_families

from meshswarm.entry.traffic import Counts
from meshswarm.errors import Unavailable
from meshswarm.ids import ServiceId

_DURATIONS = "traefik_service_request_duration_seconds_"

_SERVICE = re.compile(r'service="(?!held\+)[^"]*-([^"-]+)@file"')
"""The service's id in a balancer's name. A held request counts on its second pass only."""

_STARTED = re.compile(r"^process_start_time_seconds (\S+)$", re.MULTILINE)

_STREAMS = ("websocket", "sse")
"""Protocols whose durations say nothing about load: an hour would count in one moment."""


def started_at(page: str) -> str:
    """Return Traefik's time of start as it is written; empty if the page lacks it."""
    found = _STARTED.search(page)
    return found[1] if found else ""


def counts_in(page: str, services: Collection[ServiceId]) -> dict[ServiceId, Counts]:
    """Return the counts of each of these services, summed over its balancers.

    :raises Unavailable: if the page is not in the format of Prometheus.
    """
    lines: dict[str, list[str]] = {one: [] for one in services}
    for line in page.splitlines():
        found = _SERVICE.search(line) if line.startswith(_DURATIONS) else None
        if found and found[1] in lines:
            lines[found[1]].append(line)
    try:
        return {one: _counts(lines[one]) for one in services}
    except (ValueError, KeyError) as fault:
        raise Unavailable(f"Traefik's metrics cannot be read: {fault!r:.200}") from None


def _counts(lines: list[str]) -> Counts:
    sums: dict[str, float] = defaultdict(float)
    buckets: dict[float, float] = defaultdict(float)
    for family in text_string_to_metric_families("\n".join([*lines, ""])):
        for sample in family.samples:
            kind, labels = sample.name.removeprefix(_DURATIONS), sample.labels
            is_reached = labels["code"] != "502"
            if kind == "count":
                sums["requests" if is_reached else "unreached"] += sample.value
            if not is_reached or labels["protocol"] in _STREAMS:
                continue
            if kind != "bucket":
                sums[kind] += sample.value
            elif math.isfinite(bound := float(labels["le"])):
                buckets[bound] += sample.value
    return Counts(
        requests=sums["requests"],
        unreached=sums["unreached"],
        busy_s=sums["sum"],
        timed=sums["count"],
        buckets=tuple(sorted(buckets.items())),
    )
