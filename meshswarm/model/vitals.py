"""Define what managers observe of services from outside: their answers, curves and images."""

from attrs import frozen

from meshswarm.ids import ServiceId, Version

ANSWERS = "entry.answers"
"""A manager's call for the counters of a node's entry, by revision."""

NOW, WEEK = "vitals.now", "vitals.week"
"""A client's calls for the `Requests` of each service, and for the `Point`s of one subject."""

STEP_MS, WEEK_MS = 300_000, 7 * 86_400_000
"""The time that one point of a curve stands for, and how long points are kept."""

UPDATE, WINDOW, TIMEZONE = (f"meshswarm.image.{key}" for key in ("update", "window", "timezone"))
"""The labels of a service for the keys of `x-meshswarm.image`."""


@frozen(kw_only=True)
class Requests:
    """The requests that the entry has answered for one service in the last minute."""

    per_s: float
    error_share: float
    """The share with a status of 500 or more, or whose clients waited in vain, from 0 to 1."""
    p95_ms: float

    @property
    def trouble(self) -> str:
        """Return a clause if at least a tenth of at least ten requests have failed; else ""."""
        is_bad = self.error_share >= 0.1 and 60 * self.per_s >= 10
        return f"has failed {self.error_share:.0%} of the last minute's requests" if is_bad else ""

    def __str__(self) -> str:
        if not self.per_s:
            return "no requests"
        errors = f"{100 * self.error_share:.3g}% errors"
        latency = f", p95 {self.p95_ms:.0f} ms" if self.p95_ms else ""  # streams are not timed
        return f"{round(self.per_s, 2):g} requests/s, {errors}{latency}"


@frozen
class Point:
    """The means of a service or node over one step. Requests and errors are per second."""

    at_ms: int
    cores: float | None = 0.0
    """None if it could not be measured. The same holds for the memory."""
    memory_bytes: float | None = 0.0
    requests: float = 0.0
    errors: float = 0.0
    has_release: bool = False
    has_takeover: bool = False


@frozen(kw_only=True)
class Observation:
    """The leader's conclusions about one service, from its requests and its registry."""

    service_id: ServiceId
    is_busy: bool = False
    """Whether the service gets enough requests to judge a release by them."""
    failing_since_ms: int = 0
    """Since when most of its requests fail; 0 if they do not."""
    checked_at_ms: int = 0
    """When the leader last asked the registry for the digest of the service's tag."""
    checked_digest: str = ""
    """The digest that the service had at that time."""
    newest_digest: str = ""
    tried_digests: tuple[str, ...] = ()
    """The last digests that the cluster has released by itself. It never tries one again."""
    image_problem: str = ""
    """Why the last check or automatic release of the image has failed."""
    retry_at_ms: int = 0
    """When a failed check is repeated; 0 if the next check is the daily one."""
    version: Version = Version(0)
