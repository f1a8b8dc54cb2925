"""Define the commands with which the leader records what it observes of services."""

from attrs import frozen

from meshswarm.ids import ServiceId
from meshswarm.model.vitals import Observation


@frozen(kw_only=True)
class Observe:
    """Write a service's observation, if it is still at `row.version`; 0 for a new row."""

    row: Observation


@frozen(kw_only=True)
class JudgeRollout:
    """Let a rollout go on, or reject it because its new tasks fail requests."""

    service_id: ServiceId
    edition: int
    rejection: str = ""
