"""Times are printed and read in UTC, whatever the zone of this machine."""

import time
from datetime import datetime

import pytest

from meshswarm.cli.backup.data_restore import until_of
from meshswarm.cli.events import EventLines
from meshswarm.cli.terminal.arguments import instant_of
from meshswarm.formats.wording import utc_time
from meshswarm.reports.event_history import Event
from meshswarm.reports.wording import instant


def ms(text):
    return round(1_000 * datetime.fromisoformat(f"{text}Z").timestamp())


NOW_MS, AT_MS = ms("2030-01-31T18:00"), ms("2030-01-31T14:31:07.250")


@pytest.fixture(autouse=True, params=["CET-1", "EST5"])
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "end"),
    [
        (instant(AT_MS), "2030-01-31T14:31:07.250"),
        (utc_time(AT_MS, with_seconds=True), "2030-01-31T14:31:07.999"),
        (utc_time(AT_MS), "2030-01-31T14:31:59.999"),
        ("2030-01-31 14:31", "2030-01-31T14:31:59.999"),
        ("20300131T143107Z", "2030-01-31T14:31:07.999"),
        ("14:31:07.250", "2030-01-31T14:31:07.250"),
        ("14:31:07Z", "2030-01-31T14:31:07.999"),
        ("19:00", "2030-01-30T19:00:59.999"),
        ("9:30 utc", "2030-01-31T09:30:59.999"),
        ("yesterday", "2030-01-30T23:59:59.999"),
        ("2030-01-02", "2030-01-02T23:59:59.999"),
        ("yesterday 14:00+01:00", "2030-01-30T13:00:59.999"),
        ("today 01:00+09:00", "2030-01-31T16:00:59.999"),
    ],
)
def test_at_reads_each_printed_time_up_to_its_end(text, end):
    assert ms(end) == until_of(text, NOW_MS)


@pytest.mark.parametrize("age_ms", [0, 3 * 86_400_000])
def test_the_time_of_an_event_can_be_pasted(age_ms):
    event = Event(at_ms=AT_MS - age_ms, kind="node", name="n1", event="down")
    [line] = EventLines(100, NOW_MS).of([event])
    assert event.at_ms - 250 == instant_of(line.plain.split("  ")[0], NOW_MS, "--since")


def test_a_time_without_a_zone_is_named_in_both_zones(capsys):
    instant_of("14:00Z", NOW_MS, "--at")
    assert "" == capsys.readouterr().err
    instant_of("14:00", NOW_MS, "--at")
    assert capsys.readouterr().err in (
        "--at means 2030-01-31 14:00:00 UTC, which is 15:00 CET here\n",
        "--at means 2030-01-31 14:00:00 UTC, which is 09:00 EST here\n",
    )
