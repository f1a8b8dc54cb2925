"""A planned reboot raises no alert, unless the host or an app stays away."""

from attrs import evolve

from meshswarm.control.nodes.events import SHUT_DOWN
from meshswarm.features.alerts.decide.firing import firing
from meshswarm.model.node import NodeEvent
from meshswarm.model.task import Reason, TaskState
from meshswarm.reports.problems.services import DOWN_MS
from meshswarm.store.topics.nodes import AnnounceRestart, AnnounceShutdown
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.standby_world import A, StandbyWorld


def kinds(state, now_ms):
    return {alert.kind.value for alert in firing(state, now_ms)} & {"service_down", "node_lost"}


def test_a_database_that_stays_with_its_host_raises_no_alert_until_the_host_is_late():
    world = StandbyWorld.with_db()
    world.do(AnnounceShutdown(node_id=A.id, incarnation=1))
    world.wait(60_000)
    world.do(AnnounceRestart(node_id=A.id, incarnation=1, restart_ms=100_000))
    world.kill(A)
    world.wait(90_000)
    assert set() == kinds(world.view, world.now_ms)
    world.wait(20_000)
    assert "node_lost" in kinds(world.view, world.now_ms)


def test_only_the_apps_of_a_rebooted_host_get_time_to_start():
    def failing(of, on):
        row = task(of, 1, on, TaskState.PREPARING)
        since_ms = NOW_MS - 3 * DOWN_MS
        status = evolve(row.status, reason=Reason.RUNTIME_UNAVAILABLE, since_ms=since_ms)
        return evolve(row, status=status)

    events = (NodeEvent(at_ms=NOW_MS, event=name) for name in (SHUT_DOWN, "ready"))
    back, other = evolve(node("a"), events=tuple(events)), node("b")
    db, web = service("db"), service("web")
    state = view([back, other], [db, web], [failing(db, back), failing(web, other)])
    assert ["web"] == [alert.subject for alert in firing(state, NOW_MS + DOWN_MS - 1)]
    assert ["db", "web"] == [alert.subject for alert in firing(state, NOW_MS + DOWN_MS)]
