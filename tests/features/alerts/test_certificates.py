"""Certificates that cannot be renewed, or are about to expire, are alerts."""

import pytest
from attrs import evolve

from meshswarm.cli.alerts import status_rows
from meshswarm.features.alerts.decide.firing import TABLES, firing
from meshswarm.features.alerts.leader.documents import notification_json
from meshswarm.features.entry.decide.orders import DAY_MS
from meshswarm.model.entry import ENTRY, Certificate, EntrySettings, HttpEntry, Issued, SealedKey
from meshswarm.model.node import NodeRole
from meshswarm.store.commands import PutService
from meshswarm.store.persistent_map import Map
from tests.features.alerts.test_decide import Cluster
from tests.support.builders import NOW_MS, node, only, service, view
from tests.support.fake_cluster import then
from tests.support.routed import spec

NAME, KEY = "a.test", "certificate/a.test"
ROUTE = (f"routers.r.rule=Host(`{NAME}`)", "routers.r.tls.certresolver=le")


def state(days_left, failures=0, labels=ROUTE):
    """A cluster with an entry, and a certificate for 90 days."""
    end_ms = NOW_MS + (days_left or 0) * DAY_MS
    times = {"not_before_ms": end_ms - 90 * DAY_MS, "not_after_ms": end_ms}
    issued = Issued(chain="", key=SealedKey(sealed=b"", key_id="k"), authority="", **times)
    error = "port 80 is closed" if failures else ""
    row = Certificate(
        name=NAME, issued=issued if days_left else None, failures=failures, error=error
    )
    manager = node("a", role=NodeRole.MANAGER)
    made = then(view([manager], [service(ENTRY)]), PutService(spec=spec("web", *labels)))
    entries = Map({ENTRY: HttpEntry(settings=EntrySettings())})
    return evolve(made, http_entries=entries, certificates=Map({NAME: row}))


@pytest.mark.parametrize(
    ("days_left", "failures", "words"),
    [
        (29, 2, None),
        (None, 2, None),
        (None, 3, "cannot be obtained: port 80 is closed"),
        (29, 3, "cannot be renewed (valid until 20"),
        (14, 0, "expires soon (valid until 20"),
        (-1, 9, "has expired"),
    ],
)
def test_the_trouble_is_named(days_left, failures, words):
    alerts = firing(only(state(days_left, failures), frozenset(TABLES)), NOW_MS)
    assert [True] * bool(words) == [f"for {NAME} {words}" in alert.message for alert in alerts]


def test_each_stage_is_a_message_and_a_renewal_ends_the_alert():
    cluster = Cluster()
    stages = ((29, 3), (20, 9), (14, 9), (-1, 9), (90, 0))
    starts, ends = [f"+{KEY}"], [f"-{KEY}"]
    assert [starts, [], starts, starts, ends] == [
        cluster.reported(state(*stage)) for stage in stages
    ]


def test_a_certificate_that_no_route_needs_may_expire():
    assert [] == firing(state(-1, labels=ROUTE[:1]), NOW_MS)


def test_the_notification_names_the_command_that_helps():
    cluster = Cluster()
    cluster.look(state(14))
    (row,) = cluster.view.notifications.values()
    assert b"try `meshswarm entry ls`" in notification_json("prod", row)


def test_an_alert_that_is_not_stored_claims_no_beginning():
    (row,) = status_rows(state(14), NOW_MS).rows
    assert row["since"] is None
