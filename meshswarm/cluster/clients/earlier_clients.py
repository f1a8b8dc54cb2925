"""Show rows to clients of earlier releases, which cannot decode later states and alerts."""

from attrs import evolve

from meshswarm.model.alert import LATER_KINDS, LISTED_KINDS, OBSERVED_KINDS, AlertKind, Notification
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.feed import Delta
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View


def is_earlier_client(body: object) -> bool:
    """Return whether this request for rows lacks the mark that clients send from release 0.4 on."""
    return not (isinstance(body, dict) and body.get("knows_fetched") is True)


def unknown_alerts(body: object) -> frozenset[AlertKind]:
    """Return the kinds of alerts that the sender of this request cannot decode."""
    if is_earlier_client(body):
        return LATER_KINDS
    marks = body if isinstance(body, dict) else {}
    if "knows_vitals" not in marks:
        return OBSERVED_KINDS | LISTED_KINDS
    return frozenset() if "knows_problems" in marks else LISTED_KINDS


def earlier_view(view: View) -> View:
    """Return the view with tasks that such a client can read."""
    changed = {one.id: _known(one) for one in view.tasks.values() if _is_unknown(one)}
    return evolve(view, tasks=view.tasks.update(changed)) if changed else view


def earlier_alerts(view: View, kinds: frozenset[AlertKind] = LATER_KINDS) -> View:
    """Return the view without the alerts that such a client cannot read."""
    alerts = {key: one for key, one in view.alerts.items() if one.kind not in kinds}
    queued = {key: _known_changes(one, kinds) for key, one in view.notifications.items()}
    return evolve(view, alerts=Map(alerts), notifications=Map(queued))


def earlier_delta(delta: Delta, kinds: frozenset[AlertKind] = LATER_KINDS) -> Delta:
    """Return the delta with tasks and alerts that such a client can read."""
    return evolve(
        delta,
        tasks=tuple(map(_known, delta.tasks)) if kinds == LATER_KINDS else delta.tasks,
        alerts=tuple(one for one in delta.alerts if one.kind not in kinds),
        notifications=tuple(_known_changes(one, kinds) for one in delta.notifications),
    )


def _known_changes(row: Notification, kinds: frozenset[AlertKind]) -> Notification:
    known = (one for one in row.changes if one.alert.kind not in kinds)
    return evolve(row, changes=tuple(known))


def _is_unknown(task: Task) -> bool:
    return task.desired is DesiredState.FETCHED


def _known(task: Task) -> Task:
    return evolve(task, desired=DesiredState.READY) if _is_unknown(task) else task
