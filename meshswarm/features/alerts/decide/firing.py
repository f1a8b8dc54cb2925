"""List the alerts that fire now, and the commands that bring the stored ones up to date."""

from collections.abc import Container

from attrs import evolve

from meshswarm.control.nodes.events import SHUT_DOWN
from meshswarm.features.alerts.decide.conditions import troubles
from meshswarm.features.alerts.decide.git import is_of_commit
from meshswarm.model.alert import Alert, AlertKind
from meshswarm.model.node import Node, NodeState
from meshswarm.reports.problems import listing
from meshswarm.reports.problems.services import DOWN_MS
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.topics.alerts import ChangeAlerts
from meshswarm.store.view import Table, View

TABLES = (*listing.TABLES, Table.ALERTS)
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

_OF_REBOOTS = (AlertKind.SERVICE_DOWN, AlertKind.CRASH_LOOP, AlertKind.REQUESTS_FAILING)

_STEPS = (SHUT_DOWN, NodeState.READY.value, NodeState.DOWN.value)
"""The events that tell a reboot from an outage."""


def firing(view: View, now_ms: int) -> list[Alert]:
    """Return the present alerts, each with its cause, in order. This looks at every task."""
    rebooting = _rebooting_apps(view, now_ms)
    found = {
        alert.key: alert
        for alert in troubles(view, now_ms)
        if not (_awaits_rollout(view, alert) or _awaits_reboot(view, alert, rebooting))
    }
    for key in [key for key, alert in found.items() if is_of_commit(view, alert)]:
        del found[key]
        if key in view.alerts:  # it began before the commit, and is not over
            found[key] = view.alerts[key]
    alerts = (
        _continued(alert, view.alerts.get(key), found, now_ms) for key, alert in found.items()
    )
    return sorted(alerts, key=lambda alert: alert.order)


def alert_changes(view: View, now_ms: int) -> list[ChangeAlerts]:
    """Return the commands that make the stored alerts equal to the present ones."""
    if is_held(view):
        return []  # the troubles of a restore would be sent when the hold ends
    present = firing(view, now_ms)
    put = [alert for alert in present if _state(alert) != _state(view.alerts.get(alert.key))]
    ended = sorted(set(view.alerts) - {alert.key for alert in present})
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


def _rebooting_apps(view: View, now_ms: int) -> set[str]:
    """Return the stacks, and the services without one, that have had tasks on a rebooting host."""
    nodes = (node for node in view.nodes.values() if _reboots(node, now_ms))
    return {task.stack or task.service_name for node in nodes for task in view.tasks_on(node.id)}


def _reboots(node: Node, now_ms: int) -> bool:
    """Return whether the node has announced a shutdown and is not late, or has just returned."""
    if node.is_shutting_down:
        return node.state is not NodeState.DOWN
    steps = [event for event in node.events if event.event in _STEPS][-2:]
    is_back = [event.event for event in steps] == [SHUT_DOWN, NodeState.READY.value]
    return is_back and now_ms - steps[-1].at_ms < DOWN_MS


def _awaits_reboot(view: View, alert: Alert, rebooting: Container[str]) -> bool:
    """Return whether this is a new trouble of a service that a planned reboot explains."""
    if alert.kind not in _OF_REBOOTS or alert.key in view.alerts:
        return False
    service = view.service_named(alert.subject)
    return service is not None and (service.spec.stack or alert.subject) in rebooting


def _continued(alert: Alert, stored: Alert | None, present: Container[str], now_ms: int) -> Alert:
    """Return the alert with its cause, and with the time when it began."""
    if stored is not None and stored.occurrence == alert.occurrence:
        alert = evolve(alert, since_ms=stored.since_ms)
    if stored is not None and not stored.cause:
        return evolve(alert, cause="")  # the receivers know it already
    cause, until_ms = alert.cause if alert.cause in present else "", 0
    if not cause and stored is not None:
        until_ms = stored.held_until_ms or now_ms + RECOVERY_MS
        cause, until_ms = (stored.cause, until_ms) if now_ms < until_ms else ("", 0)
    return evolve(alert, cause=cause, held_until_ms=until_ms)


def _state(alert: Alert | None) -> tuple[str, str, int] | None:
    """Return the parts of an alert whose change is worth a log entry."""
    return None if alert is None else (alert.occurrence, alert.cause, alert.held_until_ms)
