"""Find the alerts of services that a bad commit's alert replaces."""

from meshswarm.model.alert import Alert, AlertKind
from meshswarm.model.git import CLIENT_PREFIX
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.store.lookups.stack_revisions import last_succeeded, revisions_of
from meshswarm.store.view import View

_EFFECTS = (AlertKind.ROLLOUT_FAILED, AlertKind.CRASH_LOOP, AlertKind.JOB_FAILED)
_UNPROVEN = (RevisionOutcome.DEPLOYING, RevisionOutcome.FAILED, RevisionOutcome.ROLLED_BACK)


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
        return False  # the rollback has failed too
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
