"""Find the alerts of git sources, and the alerts of services that a bad commit's alert replaces."""

from collections.abc import Iterator

from meshswarm.model.alert import Alert, AlertKind, alert_key
from meshswarm.model.git import CLIENT_PREFIX, GitStack, SyncOutcome
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.reports.git import drift_line, outcome_remark, reason_line
from meshswarm.store.lookups.git import is_followed
from meshswarm.store.lookups.stack_revisions import last_succeeded, revisions_of
from meshswarm.store.view import View

PATIENCE_MS = 300_000
"""How long a source may be unreadable, a commit may wait, or drift may last, without an alert."""

_EFFECTS = (AlertKind.ROLLOUT_FAILED, AlertKind.CRASH_LOOP, AlertKind.JOB_FAILED)
_UNPROVEN = (RevisionOutcome.DEPLOYING, RevisionOutcome.FAILED, RevisionOutcome.ROLLED_BACK)


def git_troubles(view: View, now_ms: int) -> Iterator[Alert]:
    """Yield an alert for each bad commit, and for each other trouble that has lasted."""
    for row in view.git_stacks.values():
        stored = view.alerts.get(alert_key(AlertKind.COMMIT_FAILED, row.name))
        if row.outcome.is_bad:
            yield _of_commit(AlertKind.COMMIT_FAILED, row, occurrence=row.commit.id)
        elif row.outcome.is_open and stored is not None:
            yield stored  # the next commit has yet to succeed
    for alert in _lasting(view):
        if alert.key in view.alerts or now_ms - alert.since_ms >= PATIENCE_MS:
            yield alert


def _lasting(view: View) -> Iterator[Alert]:
    followed = {name: one for name, one in view.git_sources.items() if is_followed(view, one)}
    for name, source in followed.items():
        if source.trouble:
            yield Alert(
                kind=AlertKind.GIT_UNREADABLE,
                subject=name,
                message=f"git source {name} cannot be read: {reason_line(source.trouble)}",
                since_ms=source.trouble_since_ms,
            )
    for row in (one for one in view.git_stacks.values() if one.source in followed):
        is_stuck = row.reason and not followed[row.source].trouble
        is_known = alert_key(AlertKind.COMMIT_WAITS, row.name) in view.alerts
        if row.outcome is SyncOutcome.PENDING and (is_stuck or is_known):
            yield _of_commit(AlertKind.COMMIT_WAITS, row)
        if row.drift and not row.held_by:
            changes = "; ".join(drift_line(*one) for one in sorted(row.drift.items()))
            yield Alert(
                kind=AlertKind.DRIFT,
                subject=row.name,
                message=f"stack {row.name} differs from git source {row.source}: {changes}",
                since_ms=min(one.at_ms for one in row.drift.values()),
            )


def _of_commit(kind: AlertKind, row: GitStack, occurrence: str = "") -> Alert:
    text = f"stack {row.name}: {outcome_remark(row).summary}"
    return Alert(
        kind=kind, subject=row.name, message=text, since_ms=row.since_ms, occurrence=occurrence
    )


def is_of_commit(view: View, alert: Alert) -> bool:
    """Return whether a commit has caused this failure, and has or will get its own alert.

    The caller drops such an alert. To silence it only while `commit_failed` fires is not enough,
    because the failure begins before that alert and can end after it.
    """
    service = view.service_named(alert.subject) if alert.kind in _EFFECTS else None
    row = view.git_stacks.get(service.spec.stack or "") if service else None
    if service is None or row is None or f"service {alert.subject}" in row.drift:
        return False
    rollout, revisions = view.rollouts.get(service.id), revisions_of(view, row.name)
    has_worked = last_succeeded(revisions) is not None
    if has_worked and rollout is not None and rollout.phase.goes_back and rollout.phase.is_paused:
        return False  # the way back has failed too
    change = view.runs.get(service.id) or rollout
    began_ms = change.started_at_ms if change else service.created_at_ms
    for revision in reversed(revisions):
        is_doubted = revision.by.startswith(CLIENT_PREFIX) and revision.outcome in _UNPROVEN
        if is_doubted and revision.created_at_ms <= began_ms:
            return True
        # A rollout can turn back in the log entry that makes the next revision.
        if not is_doubted and (
            alert.kind is AlertKind.CRASH_LOOP or revision.created_at_ms < began_ms
        ):
            break
    return False
