"""Let a service that gets traffic start its new tasks first, unless its file names an order."""

from attrs import evolve

from meshswarm.compose.attributes.located_value import Section
from meshswarm.entry.services import labels_of
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.service import ServiceSpec
from meshswarm.model.update_order import may_overlap


def with_usual_order(spec: ServiceSpec, deploy: Section) -> ServiceSpec:
    """Return the spec with a preference for start-first, where that is safe and avoids a gap.

    With `order: stop-first` for updates, rollbacks stop first too.
    """
    gets_traffic = any(port.is_ingress for port in spec.task.ports) or labels_of(spec) is not None
    update, rollback = (_order(deploy, key) for key in ("update_config", "rollback_config"))
    if not gets_traffic or not may_overlap(spec) or update is UpdateOrder.STOP_FIRST:
        return spec
    return evolve(
        spec,
        update=evolve(spec.update, prefers_start_first=update is None),
        rollback=evolve(spec.rollback, prefers_start_first=rollback is None),
    )


def _order(deploy: Section, key: str) -> UpdateOrder | None:
    policy: Section | None = deploy.get(key)
    order: UpdateOrder | None = policy.get("order") if policy else None
    return order
