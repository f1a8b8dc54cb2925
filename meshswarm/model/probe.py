"""Define probes: how an agent checks whether a task has started, is ready for work, and still
lives."""

from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen
from attrs.validators import ge, gt

from meshswarm.formats import codec


class ProbeKind(Enum):
    """The purpose of a probe, which decides what follows when it fails."""

    STARTUP = "startup"
    """Whether the task has started. Until then no other probe counts. If the probe fails, the task
    is replaced."""
    READINESS = "readiness"
    """Whether the task is ready for work. If the probe fails, the task runs on and counts as not
    ready."""
    LIVENESS = "liveness"
    """Whether the task still works. If the probe fails, the task is replaced as its restart policy
    says."""


@frozen(kw_only=True)
class HttpCheck:
    """A GET request to the task; a status from `status_low` to `status_high` is a success."""

    port: int
    """The port inside the container."""
    path: str = "/"
    headers: Mapping[str, str] = Factory(dict)
    status_low: int = 200
    status_high: int = 399
    is_https: bool = False
    """Whether to use HTTPS. The certificate is not verified."""


@frozen(kw_only=True)
class TcpCheck:
    """A TCP connection to the task; it is a success if the task accepts it."""

    port: int


@frozen(kw_only=True)
class CommandCheck:
    """A command that runs beside the task; exit code 0 is a success."""

    argv: tuple[str, ...]


Check = HttpCheck | TcpCheck | CommandCheck
codec.register_union(Check)


@frozen(kw_only=True)
class Probe:
    """A check that is repeated. Several equal results in a row decide."""

    check: Check
    interval_s: float = field(default=10.0, validator=gt(0))
    timeout_s: float = field(default=1.0, validator=gt(0))
    failure_threshold: int = field(default=3, validator=ge(1))
    """After this many failures in a row the probe fails."""
    success_threshold: int = field(default=1, validator=ge(1))
    """After this many successes in a row the probe succeeds."""
    initial_delay_s: float = field(default=0.0, validator=ge(0))
    """Time before the first check. It counts from the startup probe's success, if there is such a
    probe."""
    start_period_s: float = field(default=0.0, validator=ge(0))
    """Failures within this time do not count, unless the probe has succeeded before."""
    start_interval_s: float = field(default=1.0, validator=gt(0))
    """Time between checks within the start period."""


@frozen(kw_only=True)
class Probes:
    """The probes of a task, beside Compose's `healthcheck`."""

    startup: Probe | None = None
    readiness: Probe | None = None
    liveness: Probe | None = None

    def of(self, kind: ProbeKind) -> Probe | None:
        """Return the probe of this kind."""
        match kind:
            case ProbeKind.STARTUP:
                return self.startup
            case ProbeKind.READINESS:
                return self.readiness
            case ProbeKind.LIVENESS:
                return self.liveness

    def __bool__(self) -> bool:
        """Return whether the task has a probe."""
        return self != Probes()
