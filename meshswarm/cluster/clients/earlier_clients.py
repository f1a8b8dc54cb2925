"""Show rows to clients of release 0.3, which cannot decode `DesiredState.FETCHED` and the
`LATER_KINDS` of alerts."""

from attrs import evolve

from meshswarm.model.alert import LATER_KINDS, Notification
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.feed import Delta
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View


def is_earlier_client(body: object) -> bool:
    """Return whether this request for rows lacks the mark that clients send from release 0.4 on."""
    return not (isinstance(body, dict) and body.get("knows_fetched") is True)


def earlier_view(view: View) -> View:
    """Return the view with tasks that such a client can read."""
    changed = {one.id: _known(one) for one in view.tasks.values() if _is_unknown(one)}
    return evolve(view, tasks=view.tasks.update(changed)) if changed else view


def earlier_alerts(view: View) -> View:
    """Return the view without the alerts that such a client cannot read."""
    alerts = {key: one for key, one in view.alerts.items() if one.kind not in LATER_KINDS}
    queued = {key: _known_changes(one) for key, one in view.notifications.items()}
    return evolve(view, alerts=Map(alerts), notifications=Map(queued))


def earlier_delta(delta: Delta) -> Delta:
    """Return the delta with tasks and alerts that such a client can read."""
    return evolve(
        delta,
        tasks=tuple(map(_known, delta.tasks)),
        alerts=tuple(one for one in delta.alerts if one.kind not in LATER_KINDS),
        notifications=tuple(map(_known_changes, delta.notifications)),
    )


def _known_changes(row: Notification) -> Notification:
    known = (one for one in row.changes if one.alert.kind not in LATER_KINDS)
    return evolve(row, changes=tuple(known))


def _is_unknown(task: Task) -> bool:
    return task.desired is DesiredState.FETCHED


def _known(task: Task) -> Task:
    return evolve(task, desired=DesiredState.READY) if _is_unknown(task) else task
