"""Which certificates are ordered, and when."""

import pytest
from attrs import evolve

from meshswarm.entry.routing import route, wanted_names
from meshswarm.errors import Conflict
from meshswarm.features.entry.decide import orders
from meshswarm.features.entry.decide.orders import DAY_MS
from meshswarm.model.entry import Certificate, EntrySettings, Issued, SealedKey
from meshswarm.store.apply import apply_command
from meshswarm.store.topics.entry import ConfigureEntry, PutCertificate
from tests.support.fake_cluster import cluster_of, then
from tests.support.routed import host, source

SETTINGS = EntrySettings(authority="https://ca.test")
NEW = Certificate(name="a.test")


def issued(days: int) -> Issued:
    key, url = SealedKey(sealed=b"", key_id=""), SETTINGS.authority
    return Issued(chain="", key=key, authority=url, not_before_ms=0, not_after_ms=days * DAY_MS)


@pytest.mark.parametrize(("life", "day"), [(90, 60), (6, 3)])
def test_a_certificate_is_renewed_well_before_its_end(life: int, day: int) -> None:
    row = orders.succeeded(NEW, issued(life), 0)
    rows = {row.name: row}
    assert [] == orders.due(rows, rows, SETTINGS, day * DAY_MS - 1)
    assert [row] == orders.due(rows, rows, SETTINGS, day * DAY_MS)
    assert [row] == orders.due(rows, rows, evolve(SETTINGS, authority="https://other.test"), 0)


def test_a_certificate_is_valid_for_three_years_although_orders_fail_for_weeks() -> None:
    row, obtained = orders.succeeded(NEW, issued(90), 0), 0
    for now_ms in range(0, 3 * 365 * DAY_MS, DAY_MS // 4):
        assert now_ms < row.issued.not_after_ms
        if orders.due([row.name], {row.name: row}, SETTINGS, now_ms):
            row = orders.begun(row, now_ms)
            if now_ms // DAY_MS % 28 < 25:
                row = orders.failed(row, "the authority is away", now_ms)
            else:
                new = evolve(issued(90), not_before_ms=now_ms, not_after_ms=now_ms + 90 * DAY_MS)
                row, obtained = orders.succeeded(row, new, now_ms), obtained + 1
    assert 13 == obtained


def test_failures_back_off_and_keep_the_old_certificate() -> None:
    row, minutes = evolve(NEW, issued=issued(30)), []
    for _ in range(5):
        row = orders.failed(row, "no", 0)
        minutes.append(row.next_try_ms // 60_000)
    assert ([1, 10, 100, 1_440, 1_440], issued(30)) == (minutes, row.issued)
    assert 29.5 * DAY_MS == orders.failed(row, "no", 29 * DAY_MS).next_try_ms
    assert 3 * DAY_MS == orders.failed(NEW, "limit", 0, retry_at_ms=3 * DAY_MS).next_try_ms


def test_a_wrong_clock_does_not_cause_one_order_after_the_other() -> None:
    row = orders.succeeded(NEW, issued(90), 100 * DAY_MS)
    assert orders.order_at_ms(row, SETTINGS) > 100 * DAY_MS


def test_a_wildcard_stands_in_for_its_hosts_if_it_can_be_ordered() -> None:
    auto, domain = "routers.r.tls.certresolver=le", "routers.r.tls.domains[0].main=*.test"
    parts = route([source("a", host("a.test"), auto), source("b", host("b.test"), auto, domain)])
    assert {"*.test"} == wanted_names(parts, evolve(SETTINGS, dns_command="/x"))
    assert [NEW] == orders.due(wanted_names(parts, SETTINGS), {}, SETTINGS, 0)


def test_an_unused_certificate_is_kept_until_it_expires() -> None:
    rows = [evolve(NEW, issued=issued(2))]
    assert [[], ["a.test"]] == [orders.useless((), rows, day * DAY_MS) for day in (1, 2)]


def test_only_one_leader_begins_an_order_and_new_settings_end_the_backoff() -> None:
    begin = PutCertificate(certificate=orders.failed(NEW, "no", 0))
    view = then(cluster_of("n1"), begin)
    assert isinstance(apply_command(view, begin).outcome.error, Conflict)
    assert 0 == then(view, ConfigureEntry(settings=SETTINGS)).certificates["a.test"].next_try_ms
