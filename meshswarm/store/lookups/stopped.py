"""Stop a service by giving it no replicas, and keep what it had in one of its labels."""

import json

from attrs import evolve, frozen

from meshswarm.formats import codec
from meshswarm.model.autoscale import Autoscale
from meshswarm.model.service import Mode, ServiceSpec

LABEL = "meshswarm.stopped"


@frozen
class _Before:
    replicas: int
    is_global: bool = False
    autoscale: Autoscale | None = None


def is_stopped(spec: ServiceSpec) -> bool:
    """Return whether `stop` has taken the service's replicas away."""
    return LABEL in spec.labels and not spec.replicas and spec.autoscale is None


def stopped(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec that runs no task, and from which `started` makes the present one."""
    spec = started(spec)
    before = _Before(spec.replicas, spec.mode.is_global, spec.autoscale)
    labels = {**spec.labels, LABEL: json.dumps(codec.unstructure(before), sort_keys=True)}
    return evolve(spec, mode=Mode.REPLICATED, replicas=0, autoscale=None, labels=labels)


def started(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec as it was before `stopped`. Settings that a user has made since then stay."""
    if LABEL not in spec.labels or spec.mode is not Mode.REPLICATED:
        return spec
    try:
        before = codec.structure(json.loads(spec.labels[LABEL]), _Before, lenient=True)
    except codec.Undecodable, ValueError, RecursionError:  # users can edit labels
        before = _Before(1)
    return evolve(
        spec,
        mode=Mode.GLOBAL if before.is_global and is_stopped(spec) else spec.mode,
        replicas=spec.replicas or max(0, before.replicas),
        autoscale=spec.autoscale or before.autoscale,
        labels={key: value for key, value in spec.labels.items() if key != LABEL},
    )
