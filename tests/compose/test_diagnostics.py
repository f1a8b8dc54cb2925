"""Faults read well: one line for each kind, the likeliest cause first."""

import pytest

from meshswarm.compose.diagnostics import MAX_LINES, Report
from meshswarm.errors import Invalid


def details(report):
    with pytest.raises(Invalid) as reported:
        report.raise_faults()
    return list(reported.value.details)


def test_a_fault_that_repeats_is_told_once_with_all_its_places():
    report = Report("compose.yml")
    for line, service in ((14, "db"), (3, "web"), (9, "app")):
        report.fault(line, f"services.{service}.foo", "unknown key")
    report.fault(4, "services.web.ports[0]", "not a port")
    report.fault(5, "services.web.ports[1]", "not a port")
    assert details(report) == [
        "compose.yml:3, 9, 14: services.*.foo: unknown key",
        "compose.yml:4, 5: services.web.ports[*]: not a port",
    ]


def test_equal_words_about_different_keys_are_different_kinds():
    report = Report("compose.yml")
    report.fault(3, "services.web.image", "must be a string")
    report.fault(4, "services.web.user", "must be a string")
    assert len(details(report)) == 2


def test_what_others_may_come_of_is_told_first():
    report = Report("compose.yml")
    report.fault(2, "services.web", "needs an `image`")
    report.fault(3, "services.web.imge", "unknown key", is_cause=True)
    report.fault(1, "", "the value never ends", file=".env")
    assert details(report) == [
        "compose.yml:3: services.web.imge: unknown key",
        ".env:1: the value never ends",
        "compose.yml:2: services.web: needs an `image`",
    ]


def test_very_many_places_are_counted():
    report = Report("compose.yml")
    for line in range(1, MAX_LINES + 6):
        report.fault(line, "services.web.foo", "unknown key")
    (reported,) = details(report)
    assert f"{MAX_LINES} and 5 more: services.web.foo" in reported


def test_services_that_share_an_anchor_have_one_error_together():
    report = Report("compose.yml")
    for service in ("a", "b"):
        report.fault(2, f"services.{service}.foo", "unknown key")
    with pytest.raises(Invalid) as reported:
        report.raise_faults()
    assert reported.value.message == "compose.yml has an error"
    assert len(reported.value.details) == 1
