"""Define rollouts: how a new revision replaces the old one in a service's slots, and the
progress."""

from enum import Enum

from attrs import field, frozen
from attrs.validators import and_, ge, gt, le, optional

from meshswarm.formats.text_codes import USER_ROLLBACK
from meshswarm.ids import ServiceId, Version


class UpdateOrder(Enum):
    """Whether a slot's old task stops before the new one starts, or once the new one is healthy."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class FailureAction(Enum):
    """The reaction of a rollout to too many failures."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"
    """Return to the last revision that was rolled out completely. During a rollback the same as
    PAUSE."""


@frozen(kw_only=True)
class UpdatePolicy:
    """How a revision is rolled out (Compose `update_config`) or rolled back (`rollback_config`).

    A new task *counts as healthy* once it has been running and healthy for `min_healthy_s`.
    """

    parallelism: int = field(default=1, validator=ge(0))
    """How many slots the rollout may renew at a time; 0 for all. A slot is done once its new task
    counts as healthy."""
    delay_s: float = field(default=0.0, validator=ge(0))
    """Pause between the moment when a new task counts as healthy and the next slot."""
    order: UpdateOrder = UpdateOrder.STOP_FIRST
    prefers_start_first: bool = False
    """Whether `order` is only the fallback: a slot starts first if that is safe and a node has
    capacity for both tasks. A Compose file that names no order gets this (`model.host_data`)."""
    failure_action: FailureAction = FailureAction.PAUSE
    monitor_s: float = field(default=5.0, validator=ge(0))
    """A new task has failed if it ends within this time after its start, or before it was ever
    healthy."""
    max_failure_ratio: float = field(default=0.0, validator=and_(ge(0), le(1)))
    """The share of the slots that may fail before `failure_action` is taken."""
    min_healthy_s: float | None = field(default=None, validator=optional(ge(0)))
    """How long a new task must run and be healthy before the rollout goes on. The time doubles with
    each failed task before it in the slot. None means 2 s, or 0 s with a health check."""
    healthy_deadline_s: float = field(default=300.0, validator=gt(0))
    """A new task has failed if it does not count as healthy within this time after its creation. If
    the rollout continues anyway, the new task is stopped where a healthy old one runs beside it."""
    progress_deadline_s: float = field(default=600.0, validator=gt(0))
    """The rollout has failed if no further slot becomes healthy, or fails within the tolerated
    ratio, for this long."""
    step: bool = False
    """Pause after every `parallelism` slots until a user resumes the rollout."""
    trusts_health: bool = False
    """Whether nobody waits for the end of `monitor_s` once a health check has passed a slot's first
    task. It is set for a Compose file that names neither `monitor` nor `min_healthy`."""


class RolloutPhase(Enum):
    """The phase of a rollout."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLING_BACK = "rolling_back"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLED_BACK = "rolled_back"

    @property
    def is_active(self) -> bool:
        """Return whether slots are being renewed and failures are counted."""
        return self in (RolloutPhase.UPDATING, RolloutPhase.ROLLING_BACK)

    @property
    def is_paused(self) -> bool:
        """Return whether the rollout renews no slots for now."""
        return self in (RolloutPhase.PAUSED, RolloutPhase.ROLLBACK_PAUSED)

    @property
    def goes_back(self) -> bool:
        """Return whether the rollout returns, or has returned, to an earlier revision."""
        return self in (
            RolloutPhase.ROLLING_BACK,
            RolloutPhase.ROLLBACK_PAUSED,
            RolloutPhase.ROLLED_BACK,
        )


class RolloutReason(Enum):
    """Why a rollout is in its phase, for programs; `Rollout.message` is for people."""

    NONE = ""
    DEPLOYED = "deployed"
    RESTARTED = "restarted"
    RELOADED = "reloaded"
    """Only the content of files changed, and it changed in the running tasks."""
    BY_HAND = "by_hand"
    STEP_DONE = "step_done"
    TASKS_FAILED = "tasks_failed"
    NO_PROGRESS = "no_progress"
    DONE = "done"


@frozen(kw_only=True)
class Rollout:
    """The last rollout of a service, under way or ended. A new service has none.

    Users' commands start, pause, resume and reverse the rollout. Controllers write its progress,
    and name the `edition` on which they decided.
    """

    service_id: ServiceId
    edition: int
    """Grows by one with every change except for progress. Decisions on an older edition no longer
    count."""
    stable_revision: int
    """The last revision that was rolled out completely before this rollout. A failed rollout
    returns to it."""
    revision: int
    """The revision that is being rolled out."""
    phase: RolloutPhase
    reason: RolloutReason = RolloutReason.NONE
    message: str = ""
    """One sentence for people; at most 1,000 characters."""
    since_ms: int
    """When the phase began. Tasks from before do not count as failures."""
    started_at_ms: int
    well: int = 0
    """How many slots had a healthy task of this revision at the last look (see `UpdatePolicy`)."""
    progressed_at_ms: int
    """The time of the latest progress, from which the progress deadline counts. Progress is another
    healthy slot, or a failed slot that `max_failure_ratio` allows."""
    not_before_ms: int = 0
    """No slot is renewed before this instant (`UpdatePolicy.delay_s`)."""
    failed: tuple[str, ...] = ()
    """Slots that failed in this phase, sorted: their numbers, or the nodes of a global service."""
    slots_left: int | None = None
    """How many slots may still be renewed before a step-by-step rollout pauses; None for all."""
    is_stable: bool = False
    """Whether `revision` counts as stable before this rollback has ended, since a user chose it."""
    awaits_answers: bool = False
    """Whether the new tasks have yet to show that they answer requests as well as the old ones."""
    rejection: str = ""
    """How the new tasks fail requests, for people; empty unless the leader has found that."""
    rolls_back: bool = False
    """Whether a failure undoes this rollout, although the service's policy would pause it."""
    version: Version = Version(0)

    @property
    def is_under_way(self) -> bool:
        """Return whether the rollout has not ended: it is active or paused."""
        return self.phase.is_active or self.phase.is_paused

    def is_undone_by_failure(self, policy: UpdatePolicy) -> bool:
        """Return whether a failure under this policy leads to a rollback."""
        is_asked = self.rolls_back or policy.failure_action is FailureAction.ROLLBACK
        return is_asked and not self.phase.goes_back

    @property
    def cause(self) -> str:
        """Return the message without the service's own revisions, which people need not know."""
        return "a user has asked for it" if self.message.startswith(USER_ROLLBACK) else self.message

    @property
    def has_failed(self) -> bool:
        """Return whether the rollout is paused for failed tasks or for a lack of progress."""
        failures = (RolloutReason.TASKS_FAILED, RolloutReason.NO_PROGRESS)
        return self.phase.is_paused and self.reason in failures
