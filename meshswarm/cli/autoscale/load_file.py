"""Read `--load` of `meshswarm simulate`: a multiple such as `x10`, or a file of changes."""

import math
import re
from collections.abc import Iterator
from pathlib import Path

from meshswarm.compose.attributes.parse_text import duration
from meshswarm.compose.diagnostics import Unfit
from meshswarm.errors import Invalid
from meshswarm.forecast.load_forecast import Load, LoadChange
from meshswarm.model.autoscale import Metric
from meshswarm.store.view import View

MAX_BYTES = 100_000
"""The largest file of loads."""

_FORM = "each line is TIME LOAD [SERVICE], such as `2m x10` or `5m requests_per_s=300 shop_web`"
_METRICS = {metric.value: metric for metric in Metric if metric.is_total or metric is Metric.CPU}


def load_changes(given: str) -> tuple[LoadChange, ...]:
    """Return the changes in the order of time. Raises `Invalid` with the line of a fault."""
    if re.fullmatch(r"x[0-9]{1,9}(\.[0-9]+)?", given):
        return (LoadChange(at_ms=0, value=float(given[1:])),)
    try:
        with Path(given).open("rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise Invalid(
            f"cannot read {given}: {error.strerror}", hint="--load takes a file, or x10 for tenfold"
        ) from error
    if len(data) > MAX_BYTES:
        raise Invalid(f"{given} has more than {MAX_BYTES:,} bytes")
    changes: list[LoadChange] = []
    for number, line in enumerate(data.decode("utf-8-sig", "replace").splitlines(), start=1):
        if words := line.partition("#")[0].split():
            try:
                changes.append(_change(words))
            except Unfit as error:
                raise Invalid(str(error), where=f"{given}:{number}", hint=_FORM) from error
    if not changes:
        raise Invalid(f"{given} describes no load", hint=_FORM)
    return tuple(sorted(changes, key=lambda change: change.at_ms))


def _change(words: list[str]) -> LoadChange:
    if len(words) not in (2, 3):
        raise Unfit("a line has two or three words")
    name, is_amount, number = words[1].partition("=")
    if is_amount and name not in _METRICS:
        raise Unfit(f"`{name:.40}` is not one of {', '.join(_METRICS)}")
    try:
        value = float(number.removesuffix("%") if is_amount else name.partition("x")[2])
    except ValueError:
        value = math.nan
    if not 0 <= value < math.inf or not (is_amount or name.startswith("x")):
        raise Unfit(f"`{words[1]:.40}` is not a valid load")
    return LoadChange(
        at_ms=round(1_000 * duration(words[0])),
        value=value,
        metric=_METRICS[name] if is_amount else None,
        service=words[2] if len(words) == 3 else None,
    )


def check_services(changes: tuple[LoadChange, ...], view: View) -> None:
    """Raise `Invalid` if a change could have no effect on the services of this view."""
    settings = {s.spec.name: s.spec.autoscale for s in view.services.values() if s.spec.autoscale}
    hint = "meshswarm service autoscale SERVICE --max 10 --cpu 70%"
    for change in changes:
        chosen = [one for name, one in settings.items() if change.service in (None, name)]
        if not chosen:
            which = f"named {change.service}" if change.service else "for the load to act on"
            raise Invalid(f"there is no autoscaled service {which}", hint=hint)
        if change.metric and not any(one.target(change.metric) for one in chosen):
            who = f"{change.service} has no" if change.service else "no service has a"
            raise Invalid(f"{who} target for {change.metric.value}", hint=hint)


def assumptions(load: Load, view: View) -> Iterator[str]:
    """Yield sentences about the model of the load, and about measures that it lacks."""
    yield "assumed: replicas share the load evenly, and all measures but memory grow with it"
    for service in view.sorted_services():
        name, setting = service.spec.name, service.spec.autoscale
        changes = [one for one in load.changes if one.service in (None, name)]
        for target in setting.targets if setting and changes else ():
            amounts = [load.amount(service, target.metric, one.at_ms) for one in changes]
            metric = target.metric.value
            if all(amount is None for amount in amounts):
                yield f"warning: {metric} of {name} is not measured, so the load does not change it"
            elif not any(amounts) and any(one.value for one in changes):
                yield f"warning: {metric} of {name} is 0 now, and so is any multiple of it"
