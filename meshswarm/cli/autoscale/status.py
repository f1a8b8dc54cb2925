"""Ask the leader about autoscaled services, and describe them for people and programs."""

from collections.abc import Iterator, Sequence

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.client import Client
from meshswarm.features.autoscale.decide.limits import is_active, limits_at
from meshswarm.features.autoscale.decide.needs import Need, whole
from meshswarm.features.autoscale.decide.rule import STATUS, ScalingDecision, Status
from meshswarm.formats import codec
from meshswarm.formats.wording import span
from meshswarm.ids import ServiceId
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import whole_of
from meshswarm.model.autoscale import Autoscale, Metric, Step
from meshswarm.model.service import Service
from meshswarm.reports.plain import plain
from meshswarm.reports.wording import instant

NO_LOOK = "the leader has not looked at the service yet"


async def verdicts_of(client: Client, ids: Sequence[ServiceId]) -> dict[ServiceId, ScalingDecision]:
    """Return the leader's last verdict on each of these services that it has looked at."""
    reply = await client.call(Lane.DATA, STATUS, list(ids), repeatable=True)
    statuses = codec.decode(whole_of(reply), list[Status], lenient=True)
    return {status.service_id: status.verdict for status in statuses}


def document(
    service: Service,
    setting: Autoscale,
    verdict: ScalingDecision | None,
    steps: Sequence[Step],
    now_ms: int,
) -> Row:
    """Return what `-o json` prints."""
    low, high = limits_at(setting, now_ms)
    return {
        "name": service.spec.name,
        "replicas": service.spec.replicas,
        "wanted": verdict.wanted if verdict else None,
        "min": low,
        "max": high,
        "waits": verdict.waits if verdict else NO_LOOK,
        "targets": [dict(need_row(need)) for need in _needs(setting, verdict)],
        "steps": [dict(step_row(step)) for step in steps],
        "setting": plain(setting),
    }


def need_row(need: Need) -> Row:
    """Return one target with its measure."""
    return {
        "metric": need.metric.value,
        "measured": need.measured,
        "target": need.target,
        "needs": None if need.replicas is None else whole(need.replicas),
        "missing": need.missing,
    }


def step_row(step: Step) -> Row:
    """Return one step."""
    return {
        "at": instant(step.at_ms),
        "before": step.before,
        "after": step.after,
        "reason": step.reason.value,
        "message": step.message,
    }


def _needs(setting: Autoscale, verdict: ScalingDecision | None) -> Sequence[Need]:
    if verdict is not None:
        return verdict.needs
    return [Need(metric=target.metric, target=target.value) for target in setting.targets]


def targets(setting: Autoscale, verdict: ScalingDecision | None) -> Listing:
    """List the targets. Measures and targets are those of one replica."""

    def shown(row: Row, key: str) -> str | None:
        value = row[key]
        return Metric(row["metric"]).shown(value) if isinstance(value, int | float) else None

    rows = [need_row(need) for need in _needs(setting, verdict)]
    note = Column("MISSING", "missing", is_note=True)
    return Listing(
        columns=(
            Column("METRIC", "metric"),
            Column("MEASURED", lambda row: shown(row, "measured")),
            Column("TARGET", lambda row: shown(row, "target")),
            Column("NEEDS", "needs"),
            *([note] if any(row["missing"] for row in rows) else []),
        ),
        rows=rows,
    )


def headline(
    service: Service, setting: Autoscale, verdict: ScalingDecision | None, now_ms: int
) -> Iterator[str]:
    """Yield the numbers of replicas, and why the service waits."""
    low, high = limits_at(setting, now_ms)
    seen = f", serving {verdict.serving}, wanted {verdict.wanted}" if verdict else ""
    yield f"{service.spec.name}: replicas {service.spec.replicas}{seen} (min {low}, max {high})"
    if verdict is None or verdict.waits:
        yield f"waits: {verdict.waits if verdict else NO_LOOK}"


def details(setting: Autoscale, steps: Sequence[Step], now_ms: int) -> Iterator[str]:
    """Yield the schedule and the latest steps."""
    for period in setting.schedule:
        yield f"schedule: {period}{' (now)' if is_active(period, now_ms) else ''}"
    for step in reversed(steps):
        yield f"{span(now_ms - step.at_ms)} ago: {step.before} -> {step.after}, {step.message}"
