"""Read what the cluster promises and reports about a stack from the output of its commands."""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from tools.apps.measures import Promise, Report
from tools.sim.checkers.problems import troubles

Row = Mapping[str, Any]

_UNITS_S = {"s": 1, "min": 60, "h": 3_600, "d": 86_400}
_TAKEOVER = re.compile(r"has taken .+ over from")
_BOUND = re.compile(r"at most ((?:[\d.]+ \w+ )+)of writes")
_NO_LOSS = re.compile(r"without loss|with all writes")


def loss_s(sentences: Iterable[str]) -> float | None:
    """Return the greatest loss that these sentences admit for a takeover; None if there is none.

    Without a bound, the loss is infinite. The cluster gives these figures only in words, and
    corrects a figure by rewriting its event.
    """
    return max(
        (_bound_s(sentence) for sentence in sentences if _TAKEOVER.search(sentence)), default=None
    )


def _bound_s(sentence: str) -> float:
    if bound := _BOUND.search(sentence):
        parts = re.findall(r"([\d.]+) (\w+)", bound[1])
        return float(sum(float(amount) * _UNITS_S[unit] for amount, unit in parts))
    return 0.0 if _NO_LOSS.search(sentence) else math.inf


def promise(forecast: Row, stack: str) -> Promise:
    """Return the worst that the JSON of `simulate` predicts for a service of the stack."""
    services = [
        service for service in forecast["services"] if service["name"].startswith(f"{stack}_")
    ]
    outage_ms = max((service["longest_outage_ms"] for service in services), default=0)
    return Promise(
        outage_s=None if any(service["is_out"] for service in services) else outage_ms / 1_000,
        loss_s=loss_s(sentence for service in services for sentence in service["standby"]),
    )


def verdict(status: Row, stack: str) -> Promise:
    """Return what the JSON of `status` promises for the loss of any one server."""
    for row in status.get("verdicts") or ():
        if row["stack"] == stack and row["survives"]:
            return Promise(outage_s=row["back_s"], loss_s=row["loss_s"])
    return Promise(outage_s=None)


def report(events: Sequence[Row], status: Row, stack: str, exit_code: int | None) -> Report:
    """Return what these events of volumes, and the JSON of `status`, say about the stack."""
    problems = status.get("problems")
    own = (
        trouble
        for trouble in troubles(problems or ())
        if trouble["subject"].partition("_")[0] == stack
    )
    return Report(
        exit_code=exit_code,
        loss_s=loss_s(event["message"] for event in events if f"{stack}_" in event["message"]),
        problems=tuple(address["sentence"] for address in own),
        may_have_more=problems is None,
    )


def is_protected(volumes: Sequence[Row]) -> bool:
    """Return whether each row of `volume ls` with a standby has a copy that can take over."""
    return all(
        not row["takeover"]
        and any(
            standby["state"] in ("whole", "synchronous") and standby["node_state"] == "ready"
            for standby in row["standbys"]
        )
        for row in volumes
        if row["standbys"] is not None
    )
