"""Define autoscaling: a service's setting, its measures, and the steps that were taken."""

import math
from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen
from attrs.validators import and_, ge, gt, le, max_len, optional

from meshswarm.ids import ServiceId, Version

MAX_SCALED = 100_000
"""The largest `max` of autoscaling."""

MAX_PERIODS = 32
"""How many entries the schedule of an autoscaled service may have."""

MAX_WAIT_S = 31 * 86_400
"""The longest window, idle time and scheduled period of autoscaling, in seconds."""

KEPT_STEPS = 10
"""How many steps of autoscaling the cluster keeps for each service."""

_COUNT = and_(ge(0), le(MAX_SCALED))
_TIME = and_(gt(0.0), le(float(MAX_WAIT_S)))


class Metric(Enum):
    """The quantity that a target limits."""

    CPU = "cpu"
    MEMORY = "memory"
    REQUESTS = "requests_per_s"
    CONNECTIONS = "connections"
    LATENCY = "latency_p95"
    COMMAND = "command"
    PROMETHEUS = "prometheus"

    @property
    def is_of_tasks(self) -> bool:
        """Return whether each task is measured by itself, in percent."""
        return self in (Metric.CPU, Metric.MEMORY)

    @property
    def is_total(self) -> bool:
        """Return whether the measure is an amount that the replicas share."""
        return not self.is_of_tasks and self is not Metric.LATENCY

    @property
    def follows_load(self) -> bool:
        """Return whether the sum over all replicas grows in proportion to the load."""
        return self in (Metric.CPU, Metric.REQUESTS, Metric.CONNECTIONS)

    @property
    def is_external(self) -> bool:
        """Return whether the measure comes from outside the cluster."""
        return self in (Metric.COMMAND, Metric.PROMETHEUS)

    def shown(self, value: float) -> str:
        """Return a value of this metric with its unit."""
        unit = "%" if self.is_of_tasks else "ms" if self is Metric.LATENCY else ""
        return f"{value:.0f}{unit}" if value >= 100 else f"{value:.3g}{unit}"


@frozen(kw_only=True)
class Target:
    """The load that one replica should have."""

    metric: Metric
    value: float = field(validator=and_(ge(1e-6), le(1e15)))
    """Percent for cpu and memory, milliseconds for latency, else the amount for each replica."""
    command: tuple[str, ...] = ()
    """For `COMMAND`: the program that prints the amount, with its arguments."""
    url: str = ""
    """For `PROMETHEUS`: the server, which answers `query` with the amount."""
    query: str = ""

    def __str__(self) -> str:
        source = " ".join((*self.command, self.url, self.query)).strip()
        return self.metric.shown(self.value) + (f" of `{source}`" if source else "")


@frozen(kw_only=True)
class Period:
    """A recurring time with another minimum or maximum."""

    cron: str
    """When the period begins."""
    timezone: str = "UTC"
    duration_s: float = field(validator=_TIME)
    min: int | None = field(default=None, validator=optional(_COUNT))
    max: int | None = field(default=None, validator=optional(_COUNT))

    def __str__(self) -> str:
        limits = (("min", self.min), ("max", self.max))
        given = ", ".join(f"{name} {value}" for name, value in limits if value is not None)
        units = (("h", 3_600), ("m", 60))
        unit, size = next((unit for unit in units if not self.duration_s % unit[1]), ("s", 1))
        lasts = f"{self.duration_s / size:.10g}{unit}"
        return f"{given} from `{self.cron}` {self.timezone} for {lasts}"


@frozen(kw_only=True)
class Autoscale:
    """How the replicas of a service follow its load. A change of it replaces no task."""

    min: int = field(default=1, validator=_COUNT)
    max: int = field(validator=and_(ge(1), le(MAX_SCALED)))
    targets: tuple[Target, ...] = ()
    """At most one for each metric."""
    schedule: tuple[Period, ...] = field(default=(), validator=max_len(MAX_PERIODS))
    scale_down_after_s: float = field(default=300.0, validator=_TIME)
    """The window: no step down comes within this time after a step up."""
    idle_after_s: float = field(default=300.0, validator=_TIME)
    """With a minimum of 0: the time without work after which the last replica stops."""

    def __attrs_post_init__(self) -> None:
        if self.min > self.max:
            raise ValueError(f"min ({self.min}) is greater than max ({self.max})")
        if len({target.metric for target in self.targets}) < len(self.targets):
            raise ValueError("a metric has two targets")

    def target(self, metric: Metric) -> Target | None:
        """Return the target for this metric."""
        return next((target for target in self.targets if target.metric is metric), None)

    def clamped(self, replicas: int) -> int:
        """Return the nearest number of replicas that is allowed at some time of the schedule."""
        given = [n for period in self.schedule for n in (period.min, period.max) if n is not None]
        return min(max(replicas, min([self.min, *given])), max([self.max, *given]))


@frozen(kw_only=True)
class Reading:
    """One metric of one service, as measured. It never enters the log."""

    value: float | None = None
    """For cpu and memory, the mean percentage of `tasks` tasks. For latency, milliseconds. Else the
    amount of the whole service. None if the measure is missing."""
    tasks: int = 0
    """For cpu and memory: how many tasks were measured. Only healthy tasks may be counted."""
    missing: str = ""
    """Why there is no value. Beside a value: why it is incomplete, which forbids a step down."""
    is_saturated: bool = False
    """For cpu: the tasks use all that they can, so the load may be larger than the value shows."""

    @property
    def number(self) -> float | None:
        """Return the value if it is usable: finite and not negative."""
        return self.value if self.value is not None and 0 <= self.value < math.inf else None


@frozen(kw_only=True)
class Measures:
    """The known load of one service."""

    readings: Mapping[Metric, Reading] = Factory(dict)
    waiting: int = 0
    """How many requests wait for a first replica."""
    idle_ms: int | None = None
    """How long the service has had no request. 0 if that is unknown at present; None for a service
    whose requests nobody counts."""

    def __or__(self, other: Measures) -> Measures:
        idle = [measures.idle_ms for measures in (self, other) if measures.idle_ms is not None]
        return Measures(
            readings={**self.readings, **other.readings},
            waiting=self.waiting + other.waiting,
            idle_ms=min(idle, default=None),
        )


class StepReason(Enum):
    """Why the number of replicas changed, for programs; `Step.message` is for people."""

    LOAD = "load"
    LIMIT = "limit"
    """The number was outside the minimum and maximum, which the schedule may have changed."""
    IDLE = "idle"
    WOKEN = "woken"
    BY_HAND = "by_hand"


@frozen(kw_only=True)
class Step:
    """One change of the number of replicas, with the numbers that led to it."""

    number: int
    """1 for the first step of the service."""
    at_ms: int
    before: int = field(validator=_COUNT)
    after: int = field(validator=_COUNT)
    reason: StepReason
    message: str = field(default="", validator=max_len(1_000))
    metric: Metric | None = None
    """The metric that needed the most replicas."""
    measured: float | None = None
    """Its value for one replica."""
    target: float | None = None


@frozen(kw_only=True)
class Scaling:
    """The steps of an autoscaled service, and the times at which its windows began."""

    service_id: ServiceId
    steps: tuple[Step, ...] = ()
    """The latest steps, the oldest first."""
    raised_at_ms: int = 0
    """The last step up, or the last change by a user. The window counts from here."""
    reversed_at_ms: int = 0
    """The last step up that undid a recent step down. Steps down are more careful after it."""
    version: Version = Version(0)

    @property
    def next_number(self) -> int:
        """Return the number of the next step."""
        return self.steps[-1].number + 1 if self.steps else 1

    def with_step(self, step: Step, setting: Autoscale) -> Scaling:
        """Return the row after this step."""
        last, is_up = self.steps[-1] if self.steps else None, step.after > step.before
        reverses = (
            is_up
            and last is not None
            and last.after < last.before
            and last.reason is step.reason is StepReason.LOAD
            and step.at_ms - last.at_ms < 1_000 * setting.scale_down_after_s
        )
        holds = is_up or step.reason is StepReason.BY_HAND
        return Scaling(
            service_id=self.service_id,
            steps=(*self.steps, step)[-KEPT_STEPS:],
            raised_at_ms=step.at_ms if holds else self.raised_at_ms,
            reversed_at_ms=step.at_ms if reverses else self.reversed_at_ms,
            version=self.version,
        )


# --- what the leader asks agents about the load of tasks, and their answers -----------------------


USAGE_METHOD, COMMAND_METHOD = "load.usage", "load.command"

USAGE_S = 2.0
"""How long an agent measures. Tasks that were not measured by then are left out."""

MAX_ASKED_TASKS = 1_000
"""How many tasks one request for usage names at most."""

NUMBER_S = 3.0
"""How long a target's command or query may take."""

MAX_QUESTION = 4_096
"""How many characters a target's command, URL or query may have."""

MAX_ANSWER_BYTES = 64 << 10
"""How large the answer to a target's query may be."""


@frozen(kw_only=True)
class UsageRequest:
    """The tasks to measure."""

    tasks: tuple[str, ...]


@frozen(kw_only=True)
class Usage:
    """The resources that one task uses at an instant."""

    at_ns: int
    """The node's monotonic clock."""
    cpu_ns: int
    """The processor time since the task started."""
    memory_bytes: int


@frozen(kw_only=True)
class UsageAnswer:
    """The usage by task id, without tasks that do not run or could not be measured."""

    tasks: Mapping[str, Usage] = Factory(dict)


@frozen(kw_only=True)
class CommandRequest:
    """A command to run inside a task."""

    task: str
    argv: tuple[str, ...]


@frozen(kw_only=True)
class CommandAnswer:
    """How the command ended."""

    code: int
    last_line: str
    """The last line of its output that is not blank, shortened and printable."""
