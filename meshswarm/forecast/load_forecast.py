"""Let the autoscaled services of a simulated cluster follow a load that a user describes.

Every measure grows in proportion to the load, and the replicas that serve share it evenly. Only the
memory of a task stays as it was measured.
"""

from collections import Counter
from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.features.autoscale.decide.needs import History, whole
from meshswarm.features.autoscale.decide.outlook import TOLERANCE
from meshswarm.features.autoscale.decide.rule import ScalingDecision, decide
from meshswarm.features.autoscale.decide.supply import Supply, supply_of
from meshswarm.forecast.clock import Clock
from meshswarm.forecast.ideal import IdealManagers
from meshswarm.forecast.load_traces import LOOK_S
from meshswarm.forecast.outage_log import OutageLog
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Autoscale, Measures, Metric, Reading
from meshswarm.model.service import Service
from meshswarm.store.handlers.autoscale import scaling_of
from meshswarm.store.topics.autoscale import StepReplicas


@frozen(kw_only=True)
class LoadChange:
    """The load from an instant on: a multiple of the present one, or an amount of one metric."""

    at_ms: int
    value: float
    metric: Metric | None = None
    """None for a multiple. An amount is that of all replicas together."""
    service: str | None = None
    """None for all autoscaled services."""


@frozen(kw_only=True)
class Load:
    """The present measures, and what becomes of them."""

    changes: tuple[LoadChange, ...]
    """In the order of time."""
    present: Mapping[ServiceId, ScalingDecision] = Factory(dict)

    def amount(self, service: Service, metric: Metric, at_ms: int) -> float | None:
        """Return the sum of the measure over all replicas; None if it is not known.

        For memory, return the measure of one task.
        """
        factor = 1.0
        for change in reversed(self.changes):
            if change.at_ms <= at_ms and change.service in (None, service.spec.name):
                if change.metric is metric:
                    return change.value
                if change.metric is None:
                    factor = change.value
                    break
        verdict = self.present.get(service.id)
        for need in verdict.needs if verdict else ():
            if verdict and need.metric is metric and need.measured is not None:
                share = 1 if metric is Metric.MEMORY else factor * max(1, verdict.serving)
                return need.measured * share
        return None


class SimulatedAutoscaler:
    """Takes the steps of the production rule in the simulated cluster."""

    def __init__(self, load: Load, ideal: IdealManagers, clock: Clock, log: OutageLog) -> None:
        self._load, self._ideal, self._clock, self._log = load, ideal, clock, log
        self._began_ms = clock.now_ms
        self._histories: dict[ServiceId, History] = {}
        self._busy_ms: dict[ServiceId, int] = {}
        self._reported: dict[ServiceId, str] = {}
        self._reasons: dict[ServiceId, Counter[str]] = {}
        """For each service, at how many looks each reason for too few replicas held."""

    def look(self) -> None:
        """Look at all autoscaled services now, and again and again."""
        if not self._ideal.has_leader:
            self._histories.clear()
        for service in self._ideal.view.sorted_services() if self._ideal.has_leader else ():
            if service.spec.autoscale is not None:
                self._look_at(service, service.spec.autoscale)
        self._clock.after(1_000 * LOOK_S, self.look)

    def _look_at(self, service: Service, setting: Autoscale) -> None:
        view = self._ideal.view
        supply = supply_of(view, service)
        verdict, self._histories[service.id] = decide(
            setting,
            scaling_of(view, service),
            supply,
            self._measures(service, setting, supply.serving),
            self._histories.get(service.id, History()),
            self._ideal.log_time_ms(),
        )
        self._note_need(service, verdict, supply)
        if (step := verdict.step) is not None:
            self._tell(service, f"scales from {step.before} to {step.after}: {step.message}")
            self._ideal.submit(
                StepReplicas(service_id=service.id, service_version=service.version, step=step)
            )
        elif supply.unplaced and not supply.starting:
            unplaced = f"{supply.unplaced} of {supply.replicas} replicas find no node"
            self._tell(
                service, f"{unplaced}; the load needs {max(verdict.wanted, _needed(verdict))}"
            )
        elif supply.replicas == verdict.max < (needed := _needed(verdict)):
            self._tell(service, f"stays at its maximum of {verdict.max}; the load needs {needed}")

    def _note_need(self, service: Service, verdict: ScalingDecision, supply: Supply) -> None:
        """Let the service's meter count the time in which the load needs more replicas."""
        meter = self._log.meters[service.id]
        meter.needed = _needed(verdict)
        meter.note(self._log.now_ms())
        reasons = self._reasons.setdefault(service.id, Counter())
        if meter.too_few.since_ms is not None:
            meter.reason = _why_too_few(verdict, supply)
            reasons[meter.reason] += 1
        elif reasons:
            meter.reason = reasons.most_common(1)[0][0]

    def _tell(self, service: Service, message: str) -> None:
        if self._reported.get(service.id) != message:
            self._reported[service.id] = message
            self._log.add("autoscale", message, service=service.spec.name)

    def _measures(self, service: Service, setting: Autoscale, serving: int) -> Measures:
        at_ms = self._clock.now_ms - self._began_ms
        readings: dict[Metric, Reading] = {}
        for metric in (target.metric for target in setting.targets):
            value = self._load.amount(service, metric, at_ms)
            if value is not None and not metric.is_total and metric is not Metric.MEMORY:
                value /= max(1, serving)
            readings[metric] = Reading(value=value, tasks=serving)
        counted = [r for m, r in readings.items() if m.is_total and not m.is_external]
        if any(reading.value != 0 for reading in counted):
            self._busy_ms[service.id] = at_ms
        idle_ms = at_ms - self._busy_ms.get(service.id, 0) if counted else None
        return Measures(readings=readings, idle_ms=idle_ms)


def _needed(verdict: ScalingDecision) -> int:
    """Return the replicas that the load needs; 0 if the serving ones are within the tolerance."""
    need = max((need.replicas or 0.0 for need in verdict.needs), default=0.0)
    return whole(need) if need > verdict.serving * (1 + TOLERANCE) + 1e-9 else 0


def _why_too_few(verdict: ScalingDecision, supply: Supply) -> str:
    reasons = []
    if (needed := _needed(verdict)) > verdict.max:
        reasons.append(f"the load needs {needed} replicas, but its maximum is {verdict.max}")
    if supply.unplaced:
        reasons.append(f"{supply.unplaced} of {supply.replicas} replicas find no node")
    return "; ".join(reasons) or "new replicas take time to be added and to start"
