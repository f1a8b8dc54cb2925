"""Judge a release by the answers of its new tasks, and decide which services are busy or failing.

New and old tasks are compared within short rounds, by the Cochran-Mantel-Haenszel test. So a
database that fails for both says nothing, however the shares of the requests shift meanwhile.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from attrs import evolve, frozen

from meshswarm.entry.services import has_option, is_routed
from meshswarm.entry.traffic import CLIENTS, Counts, flow_of
from meshswarm.ids import ServiceId
from meshswarm.model.rollout import FailureAction, Rollout
from meshswarm.model.service import Service
from meshswarm.model.task import Health, TaskState
from meshswarm.model.vitals import Observation, Requests
from meshswarm.network.endpoints import chosen, endpoint_of
from meshswarm.reports.explain.slots import is_down
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.vitals import observation_of
from meshswarm.store.topics.vitals import JudgeRollout
from meshswarm.store.view import View

ROUND = 3
"""How many requests both versions must have answered to end a round."""

SURE, WORSE = 3.5, 0.1
"""A release is rejected if its errors exceed the expected number by this many standard deviations,
and if it fails this share of its requests more than the old version would have."""

PROOF = 20
"""After this many answers without excess errors, a release goes on. Unknown ones do not count."""

QUIET_S, DOUBT_S = 15.0, 60.0
"""How long a release waits for enough answers: without any error, and with errors or before
Traefik's first `healthcheck`."""

LEAVE_S = 10.0
"""How long an old task that is stopping may still answer in a balancer that all tasks share."""


@frozen(kw_only=True)
class Comparison:
    """The sums of the test over the rounds that have ended."""

    new: Counts = Counts()
    old: Counts = Counts()
    excess: float = 0.0
    """The errors of new tasks beyond those that old tasks would have had."""
    deviation: float = 0.0
    variance: float = 0.0

    def after(self, new: Counts, old: Counts) -> Comparison:
        """Return the sums with one more round."""
        both = new.requests + old.requests
        share = (new.errors + old.errors) / both
        return Comparison(
            new=total([self.new, new]),
            old=total([self.old, old]),
            excess=self.excess + new.errors - new.requests * old.errors / old.requests,
            deviation=self.deviation + new.errors - new.requests * share,
            variance=self.variance + new.requests * old.requests * share * (1 - share) / (both - 1),
        )

    @property
    def rejection(self) -> str:
        """Return the finding if the new tasks are clearly worse; else ""."""
        is_sure = self.new.errors >= ENOUGH / 2 and self.deviation > SURE * math.sqrt(self.variance)
        if not is_sure or self.excess < WORSE * self.new.requests:
            return ""
        new, old = (
            f"{counts.errors:.0f} of {counts.requests:.0f}" for counts in (self.new, self.old)
        )
        return f"the new version failed {new} requests, and the old one {old}"


@frozen(kw_only=True)
class Evidence:
    """The leader's memory of one edition of a rollout."""

    edition: int
    before: Counts = Counts()
    """The answers in the minute before the rollout."""
    serving: frozenset[int] = frozenset()
    """The revisions that got requests at the last look."""
    alone_s: float = 0.0
    """For how long the new revision has been the only one that should get requests."""
    compared: Comparison = Comparison()
    new: Counts = Counts()
    old: Counts = Counts()
    """The answers of the open round."""
    waited_s: float = 0.0
    refused_s: float = 0.0
    """For how long new tasks could have answered, and for how long they have taken no request."""
    is_checked: bool = False
    """Whether Traefik's `healthcheck` has tried new tasks. Until then, it sends them requests."""
    is_left_out: bool = False
    """Whether new tasks fail that check now, and old ones do not."""


def is_judged(service: Service, rollout: Rollout) -> bool:
    """Return whether the answers of new tasks can still change the rollout."""
    if not rollout.is_under_way or rollout.phase.goes_back or rollout.rejection:
        return False
    return rollout.awaits_answers or (rollout.phase.is_active and is_routed(service.spec))


def gathered(
    view: View, service: Service, known: Evidence, counts: Mapping[int, Counts], span_s: float
) -> Evidence:
    """Return the evidence with what was counted in the last `span_s`, by revision."""
    tasks = [task for task in view.tasks_of(service.id) if task.is_live and task.is_healthy]
    endpoints = [one for task in tasks if (one := endpoint_of(view, task))]
    serving = frozenset(task.revision for task in chosen(endpoints) or tasks)
    has_started = any(
        task.revision == service.revision and task.status.health is Health.HEALTHY for task in tasks
    )
    if has_started or known.new.requests or known.compared.new.requests:
        counts = _with_bad_gateways(counts)
    is_sticky = has_option(service.spec, "sticky")
    if is_sticky and serving != known.serving:
        known = evolve(known, new=Counts(), waited_s=0.0)
    # The errors of a failed release must not be blamed on the one that corrects it.
    own = {service.revision, view.rollouts[service.id].stable_revision}
    is_mixed = is_sticky and len(serving) > 1 and _running(view, service) == own
    is_shared = serving == known.serving and (is_mixed or known.alone_s >= LEAVE_S)
    known = evolve(known, alone_s=_alone_s(view, service, serving, known.alone_s + span_s))
    fresh = total(x for k, x in counts.items() if k == service.revision or (is_shared and k == 0))
    others = total(
        count for key, count in counts.items() if key not in (CLIENTS, 0, service.revision)
    )
    is_checked = known.is_checked or bool(fresh.passing or fresh.failing)
    fresh = fresh if _is_telling(view, service, serving) else Counts()
    new, old, compared = total([known.new, fresh]), total([known.old, others]), known.compared
    answered = new.requests + compared.new.requests
    is_left_out = fresh.failing > fresh.passing and others.failing <= others.passing
    known = evolve(known, is_checked=is_checked, is_left_out=is_left_out)
    is_changing = 0 < known.alone_s < LEAVE_S
    if is_left_out or (fresh.unreached and not answered):
        known = evolve(known, waited_s=0.0, refused_s=known.refused_s + known.waited_s + span_s)
    elif (service.revision in serving or not service.spec.replicas) and not is_changing:
        refused_s = 0.0 if fresh.requests else known.refused_s
        known = evolve(known, waited_s=known.waited_s + span_s, refused_s=refused_s)
    if min(new.requests, old.requests) >= ROUND:
        new, old, compared = Counts(), Counts(), compared.after(new, old)
    return evolve(
        known, serving=serving, new=new, old=old if new.requests else Counts(), compared=compared
    )


def _running(view: View, service: Service) -> set[int]:
    """Return the revisions of all running tasks. The entry may still use one that is stopping."""
    tasks = view.tasks_of(service.id)
    return {task.revision for task in tasks if task.status.state is TaskState.RUNNING}


def _alone_s(view: View, service: Service, serving: frozenset[int], since_s: float) -> float:
    """Return the next `Evidence.alone_s`. It is at least `LEAVE_S` once no old task runs."""
    if serving != {service.revision}:
        return 0.0
    return max(since_s, LEAVE_S) if _running(view, service) == serving else since_s


def _with_bad_gateways(counts: Mapping[int, Counts]) -> dict[int, Counts]:
    """Count attempts with 502 as errors, as far as no retry has hidden them from the clients."""
    attempts = total(count for key, count in counts.items() if key != CLIENTS)
    seen = counts.get(CLIENTS, Counts()).errors - attempts.errors
    share = min(1.0, max(0.0, seen) / max(1.0, attempts.unreached))
    more = {key: share * count.unreached for key, count in counts.items()}
    return {
        k: total([count, Counts(requests=more[k], errors=more[k])]) for k, count in counts.items()
    }


def verdict(view: View, service: Service, known: Evidence) -> JudgeRollout | None:
    """Return the command that rejects the rollout or lets it go on; None while neither is due."""
    rollout, policy, compared = view.rollouts[service.id], service.spec.update, known.compared
    is_alone = rollout.awaits_answers and not (compared.old.requests or known.old.requests)
    has_past, is_enough = known.before.requests >= ENOUGH, known.new.requests >= ENOUGH
    rejection = compared.rejection
    if is_alone and is_enough and has_past:
        compared = compared.after(known.new, known.before)
        rejection = compared.rejection and _since_and_before(compared)
    began_ms = observation_of(view, service).failing_since_ms
    if is_alone and is_enough and not has_past and began_ms > rollout.started_at_ms:
        rejection = "most requests fail since the new version serves"
    if rollout.awaits_answers and known.refused_s > policy.healthy_deadline_s:
        cause = "failed Traefik's `healthcheck`" if known.is_left_out else "only caused 502 answers"
        rejection = f"for {policy.healthy_deadline_s:g} s, the new version {cause}"
    may_fail = policy.failure_action is not FailureAction.CONTINUE
    if rejection and may_fail and rollout.revision != rollout.stable_revision:
        return JudgeRollout(service_id=service.id, edition=rollout.edition, rejection=rejection)
    if has_option(service.spec, "sticky") and known.serving != {service.revision}:
        return None
    new = total([known.compared.new, known.new])
    is_good = not new.errors or compared.excess < WORSE / 2 * compared.new.requests
    is_good &= not known.is_left_out
    is_good &= known.is_checked or not has_option(service.spec, "healthcheck")
    is_over = known.waited_s >= (QUIET_S if is_good else DOUBT_S)
    if rollout.awaits_answers and (is_over or (is_good and new.requests - new.unknown >= PROOF)):
        return JudgeRollout(service_id=service.id, edition=rollout.edition)
    return None


def _since_and_before(compared: Comparison) -> str:
    """Return the finding of a comparison with the minute before the release."""
    new, old = (f"{x.errors:.0f} of {x.requests:.0f}" for x in (compared.new, compared.old))
    return f"since the release, {new} requests failed; before it, {old} did"


def _is_telling(view: View, service: Service, serving: frozenset[int]) -> bool:
    """Return whether errors can be blamed on new tasks. Without answers of old tasks to compare
    with, another service of the stack that is down, or was just stopped, may explain them."""
    others = (other for other in view.services_of(service.spec.stack or "") if other is not service)
    is_compared = len(serving) > 1 and not has_option(service.spec, "sticky")
    lately_ms = view.rollouts[service.id].started_at_ms - 1_000 * MINUTE_S
    return is_compared or not any(
        is_down(view, other) or (is_stopped(other.spec) and other.updated_at_ms > lately_ms)
        for other in others
    )


# --- rates from the counters of the entries, and busy or failing services -------------------------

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
