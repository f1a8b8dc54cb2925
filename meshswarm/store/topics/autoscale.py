"""Define the command by which the leader changes the replicas of an autoscaled service."""

from attrs import frozen

from meshswarm.ids import ServiceId, Version
from meshswarm.model.autoscale import Step


@frozen(kw_only=True)
class StepReplicas:
    """Set the replicas and record the step, both or neither.

    Refused if the service has changed since the decision. So a step is never taken twice.
    """

    service_id: ServiceId
    service_version: Version
    step: Step
