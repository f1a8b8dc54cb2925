"""Find the targets of a service that could never be measured."""

import re
from collections.abc import Iterator

from meshswarm.model.autoscale import MAX_QUESTION, Autoscale, Metric, Target
from meshswarm.model.service import TaskSpec

# All managers must agree on this, so it does not depend on their releases of `urllib`.
_SERVER = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:(\d{1,5}))?(/[\w.~%:/-]*)?", re.ASCII)


def unmeasurable(setting: Autoscale, task: TaskSpec) -> Iterator[tuple[Metric, str]]:
    """Yield the metric of each such target, with the rest of a sentence that begins with it."""
    for target in setting.targets:
        if fault := _fault(target, setting, task):
            yield target.metric, fault


def _fault(target: Target, setting: Autoscale, task: TaskSpec) -> str:
    match target.metric:
        case Metric.MEMORY if not (task.reservations.memory_bytes or task.limits.memory_bytes):
            return (
                "is a percentage of the memory's reservation or limit, and the service has "
                "neither: set `deploy.resources.reservations.memory`"
            )
        case Metric.COMMAND:
            return _command_fault(target, setting)
        case Metric.PROMETHEUS:
            return _query_fault(target)
    return ""


def _command_fault(target: Target, setting: Autoscale) -> str:
    if not 0 < len(" ".join(target.command)) <= MAX_QUESTION:
        return f"needs a command of 1 to {MAX_QUESTION:,} characters"
    if not setting.min or any(period.min == 0 and period.max != 0 for period in setting.schedule):
        return (
            "runs inside a replica, so it cannot start the first one: set `min` to 1 or more, or "
            "use the target `prometheus`"
        )
    return ""


def _query_fault(target: Target) -> str:
    if "@" in target.url:
        return (
            "has a login in its URL, which every client could read: use the target `command` with "
            "a secret"
        )
    server = _SERVER.fullmatch(target.url) if len(target.url) <= MAX_QUESTION else None
    if server is None or not 0 < int(server[3] or 80) < 65_536:
        return "needs the URL of a server, such as http://10.0.0.5:9090"
    if not 0 < len(target.query) <= MAX_QUESTION:
        return f"needs a query of 1 to {MAX_QUESTION:,} characters"
    return ""
