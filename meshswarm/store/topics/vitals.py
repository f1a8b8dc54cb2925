"""Define the commands with which the leader records what it observes of services and tasks."""

from attrs import frozen

from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.kept_logs import KeptLine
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


@frozen(kw_only=True)
class KeepLastWords:
    """Store the lines. If the service or the cluster is at its limit, drop its oldest ones."""

    task_id: TaskId
    lines: tuple[KeptLine, ...]
