"""List the alerts that fire now, and the commands that bring the stored ones up to date."""

from attrs import evolve

from meshswarm.control.explain import outages
from meshswarm.features.alerts.decide.causes import Causes
from meshswarm.features.alerts.decide.conditions import troubles
from meshswarm.features.alerts.decide.git import is_of_commit
from meshswarm.model.alert import LATER_KINDS, Alert, AlertKind
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.topics.alerts import ChangeAlerts
from meshswarm.store.versions import WITH_CERTIFICATE_ALERTS, managers_know
from meshswarm.store.view import Table, View

_OF_GIT = (Table.GIT_SOURCES, Table.GIT_STACKS, Table.STACKS, Table.STACK_REVISIONS)
TABLES = (
    *outages.TABLES,
    Table.ROLLOUTS,
    Table.ALERTS,
    Table.HTTP_ENTRIES,
    Table.CERTIFICATES,
    *_OF_GIT,
)
"""The tables that `firing` reads."""

GATHER_MS = 10_000
"""How long a notification waits for further changes, so that they arrive in one message."""

PAUSE_MS = 60_000
"""The least time between two notifications of a receiver."""

RECOVERY_MS = 360_000
"""How long an effect may outlast its cause before it is reported. This covers the longest default
pause between restarts, and the time that ends a crash loop."""

AT_ONCE = 200
"""How many alerts one command writes, and how many it deletes."""


def firing(view: View, now_ms: int) -> list[Alert]:
    """Return the present alerts, each with its cause, in order. This looks at every task."""
    found = {one.key: one for one in troubles(view, now_ms) if not _awaits_rollout(view, one)}
    for key in [key for key, one in found.items() if is_of_commit(view, one)]:
        del found[key]
        if key in view.alerts:  # it began before the commit, and is not over
            found[key] = view.alerts[key]
    causes = Causes(view, found, now_ms)
    alerts = (_continued(one, view.alerts.get(key), causes, now_ms) for key, one in found.items())
    return sorted(alerts, key=lambda one: one.order)


def alert_changes(view: View, now_ms: int) -> list[ChangeAlerts]:
    """Return the commands that make the stored alerts equal to the present ones."""
    if is_held(view):
        return []  # the troubles of a restore would be sent when the hold ends
    present = firing(view, now_ms)
    if not managers_know(view, WITH_CERTIFICATE_ALERTS):
        present = [one for one in present if one.kind not in LATER_KINDS]
    put = [one for one in present if _state(one) != _state(view.alerts.get(one.key))]
    ended = sorted(set(view.alerts) - {one.key for one in present})
    return [
        ChangeAlerts(
            put=tuple(put[at : at + AT_ONCE]),
            ended=tuple(ended[at : at + AT_ONCE]),
            gather_ms=GATHER_MS,
            pause_ms=PAUSE_MS,
        )
        for at in range(0, max(len(put), len(ended)), AT_ONCE)
    ]


def _awaits_rollout(view: View, alert: Alert) -> bool:
    """Return whether this is a new crash loop that a rollout under way will judge."""
    if alert.kind is not AlertKind.CRASH_LOOP or alert.key in view.alerts:
        return False
    rollout = view.rollouts.get(view.service_ids[alert.subject])
    return rollout is not None and rollout.phase.is_active


def _continued(alert: Alert, stored: Alert | None, causes: Causes, now_ms: int) -> Alert:
    """Return the alert with its cause, and with the time when it began."""
    if stored is not None and stored.occurrence == alert.occurrence:
        alert = evolve(alert, since_ms=stored.since_ms)
    if stored is not None and not stored.cause:
        return alert  # the receivers know it already
    cause, until_ms = causes.cause_of(alert), 0
    if not cause and stored is not None:
        until_ms = stored.held_until_ms or now_ms + RECOVERY_MS
        cause, until_ms = (stored.cause, until_ms) if now_ms < until_ms else ("", 0)
    return evolve(alert, cause=cause, held_until_ms=until_ms)


def _state(alert: Alert | None) -> tuple[str, str, int] | None:
    """Return the parts of an alert whose change is worth a log entry."""
    return None if alert is None else (alert.occurrence, alert.cause, alert.held_until_ms)
