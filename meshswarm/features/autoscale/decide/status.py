"""Define what the leader tells clients about autoscaled services."""

from attrs import frozen

from meshswarm.features.autoscale.decide.rule import Verdict
from meshswarm.ids import ServiceId

STATUS = "autoscale.status"
"""The call. Its body is a list of services' ids, and its payload a list of `Status`."""


@frozen(kw_only=True)
class Status:
    """The leader's last look at a service."""

    service_id: ServiceId
    verdict: Verdict
