"""Collect the events of a deploy into one value that says how the deploy ended."""

from collections.abc import Iterator
from enum import Enum

from attrs import evolve, frozen

from meshswarm.actions.events import (
    Accepted,
    Applied,
    Event,
    Progress,
    Proposing,
    Recorder,
    Result,
    Serving,
    Tell,
    ignore,
)
from meshswarm.actions.stacks.addresses import Address, addresses_of
from meshswarm.actions.stacks.spec_changes import SpecChange, changes_of
from meshswarm.actions.waiting.slots import SlotProgress
from meshswarm.actions.waiting.wait import LINES_MAX
from meshswarm.compose.load import Loaded
from meshswarm.errors import MeshswarmError, OutcomeUnknown, RolledBack, Unavailable, WaitTimedOut
from meshswarm.model.file import PATH_LABEL
from meshswarm.reports.verdict import Verdict
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.view import Table, View

APPLIED_TABLES = (Table.STACKS, Table.SERVICES, Table.JOBS)
"""The tables of `Applied.after`."""


class DeployOutcome(Enum):
    """How a deploy ended."""

    DEPLOYED = "deployed"
    """The stack runs as the file says."""
    ACCEPTED = "accepted"
    """The cluster has accepted the stack, and the deploy did not wait."""
    PAUSED = "paused"
    """A rollout that goes step by step has done its step, and waits for `service resume`."""
    REFUSED = "refused"
    """The deploy ended before it changed any service."""
    FAILED = "failed"
    ROLLED_BACK = "rolled_back"
    TIMEOUT = "timeout"
    """The wait timed out, and the cluster continues."""
    UNKNOWN = "unknown"
    """The contact with the cluster was lost after the stack was sent."""
    INTERRUPTED = "interrupted"

    @property
    def is_success(self) -> bool:
        """Return whether the command ends with exit code 0."""
        return self in (DeployOutcome.DEPLOYED, DeployOutcome.ACCEPTED, DeployOutcome.PAUSED)


@frozen(kw_only=True)
class ServiceReport:
    """The effect of a deploy on one service or job."""

    name: str
    effect: str | None = None
    """The cluster's answer, such as `updated`; None if the cluster has not accepted the stack."""
    changes: tuple[SpecChange, ...] = ()
    addresses: tuple[Address, ...] = ()
    """Where the service answers. Empty unless the deploy has waited for the stack with success."""
    reasons: tuple[str, ...] = ()
    """A sentence for each slot that was not as wanted when the deploy ended."""


@frozen(kw_only=True)
class DeployReport(Result):
    """The end of a deploy."""

    stack: str | None
    """The name of the stack; None if its file could not be read."""
    outcome: DeployOutcome
    revision: int | None
    """The stack's revision right after the cluster accepted the deploy; None if it has none."""
    services: tuple[ServiceReport, ...]
    error: MeshswarmError | None = None
    verdict: Verdict | None = None
    """Whether the stack survives the loss of a server; None unless the deploy has waited."""


class DeployRecorder(Recorder):
    """Passes on the events of a deploy, and makes its report.

    `deploy` raises its failures. A caller that wants a report of them too passes its own recorder
    as `tell`, and calls `report` with the error.
    """

    def __init__(self, loaded: Loaded | None, tell: Tell = ignore) -> None:
        super().__init__(tell)
        self._loaded = loaded
        self.is_sent = False
        """Whether the stack may have reached the cluster."""
        self._is_accepted = False
        self._applied = Applied(before=View(), after=View())
        self._slots: tuple[SlotProgress, ...] = ()
        self._end: View | None = None
        self._verdict: Verdict | None = None

    def __call__(self, event: Event) -> None:
        """Take an event."""
        match event:
            case Proposing():
                self.is_sent = True
            case Accepted():
                if self._is_accepted:  # moving in takes two deploys, and the first has the effects
                    self._tell(event)
                    return
                self._is_accepted = True
            case Applied():
                self._applied = event
            case Progress(slots):
                self._slots = slots
            case Serving(view, verdict):
                self._end, self._verdict = view, verdict
        super().__call__(event)

    def report(self, error: MeshswarmError | None = None) -> DeployReport:
        """Return the report of a deploy that has returned, or that has raised `error`."""
        name = None if self._loaded is None else self._loaded.spec.name
        stack = self._applied.after.stacks.get(name or "")
        return DeployReport(
            effects=self.result.effects,
            warnings=self.result.warnings,
            stack=name,
            outcome=self._success(name or "") if error is None else self._failure(error),
            revision=stack.revision if stack and stack.revision else None,
            services=() if self._loaded is None else tuple(self._services(self._loaded)),
            error=error,
            verdict=self._verdict,
        )

    def _success(self, stack: str) -> DeployOutcome:
        if self._end is None:
            return DeployOutcome.ACCEPTED
        rollouts = (self._end.rollouts.get(service.id) for service in self._end.services_of(stack))
        is_paused = any(rollout is not None and rollout.phase.is_paused for rollout in rollouts)
        return DeployOutcome.PAUSED if is_paused else DeployOutcome.DEPLOYED

    def _failure(self, error: MeshswarmError) -> DeployOutcome:
        if not self._is_accepted:
            is_open = self.is_sent and isinstance(error, OutcomeUnknown)
            return DeployOutcome.UNKNOWN if is_open else DeployOutcome.REFUSED
        for kind, outcome in (
            (RolledBack, DeployOutcome.ROLLED_BACK),
            (WaitTimedOut, DeployOutcome.TIMEOUT),
            (Unavailable, DeployOutcome.UNKNOWN),
        ):
            if isinstance(error, kind):
                return outcome
        return DeployOutcome.FAILED

    def _services(self, loaded: Loaded) -> Iterator[ServiceReport]:
        spec = loaded.spec
        if not self._is_accepted:
            names = {service.name for service in spec.services} | {job.name for job in spec.jobs}
            yield from (ServiceReport(name=name) for name in sorted(names))
            return
        changes = _changes(self._applied.before, self._applied.after, loaded)
        addresses = {} if self._end is None else addresses_of(self._end, spec.name)
        for name, effect in self.result.effects:
            missing = [slot for slot in self._slots if slot.service == name and not slot.is_done]
            yield ServiceReport(
                name=name,
                effect=effect,
                changes=changes.get(name, ()),
                addresses=addresses.get(name, ()),
                reasons=tuple(map(str, missing[:LINES_MAX])),
            )


def _changes(before: View, after: View, loaded: Loaded) -> dict[str, tuple[SpecChange, ...]]:
    """Return the changed values of each service and job of the stack that existed before."""
    name = loaded.spec.name
    paths = {
        content.name: content.labels[PATH_LABEL]
        for content in loaded.files
        if PATH_LABEL in content.labels
    }
    changes = {
        new.spec.name: changes_of(old.spec, new.spec, paths)
        for new in after.services_of(name)
        if (old := before.service_named(new.spec.name)) is not None
    }
    earlier = {job.spec.name: job.spec for job in jobs_of(before, name)}
    for job in (job.spec for job in jobs_of(after, name)):
        if (was := earlier.get(job.name)) is not None:
            own = changes_of(evolve(was, service=job.service), job, paths)
            changes[job.name] = changes_of(was.service, job.service, paths) + own
    return changes
