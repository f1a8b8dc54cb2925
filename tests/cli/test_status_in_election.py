"""`meshswarm status` while the managers elect a leader, as they do after each start."""

from unittest import mock

import pytest
from attrs import evolve

from meshswarm.cli.cluster import summary
from meshswarm.cli.main import main
from meshswarm.errors import NO_QUORUM, Unavailable
from meshswarm.reports.managers import ALL_ANSWER, may_elect, without_leader
from tests.support.fake_cluster import FakeClient, cluster_of, managers


def reporting(answers, **fields):
    return [evolve(answer, status=evolve(answer.status, **fields)) for answer in answers]


NAMES = ("n1", "n2", "n3")
ELECTING = reporting(managers(*NAMES, leader=None), voters={f"id{name}": name for name in NAMES})
LED = managers(*NAMES, leader="n1")


def status_after(*answers):
    client = FakeClient(cluster_of(*NAMES))
    client.statuses = mock.AsyncMock(side_effect=answers)
    return main(["status"], client.connect)


def test_status_waits_for_the_election(capsys, monkeypatch):
    monkeypatch.setattr(summary, "ELECTION_S", 3_600)
    assert 0 == status_after(ELECTING, ELECTING, LED, LED)
    assert capsys.readouterr().out.startswith("all is well\n")


@pytest.mark.parametrize(("last", "hint"), [(LED, ""), (ELECTING, ALL_ANSWER)])
def test_status_has_a_verdict_after_a_long_election(capsys, monkeypatch, last, hint):
    monkeypatch.setattr(summary, "ELECTION_S", 0)
    assert 7 == status_after(ELECTING, last)
    said = capsys.readouterr()
    assert summary.UNREAD == said.out.splitlines()[0]
    assert hint in said.err


def test_a_first_start_with_all_managers_asks_for_no_more():
    assert ALL_ANSWER == without_leader(reporting(ELECTING, last_index=0))[1]


def test_a_minority_is_told_at_once_to_start_the_others():
    silent = (
        evolve(manager, status=None, error=Unavailable("no answer")) for manager in ELECTING[1:]
    )
    answers = [ELECTING[0], *silent]
    assert (False, NO_QUORUM) == (may_elect(answers), without_leader(answers)[1])


def test_managers_that_the_client_does_not_know_may_be_missing():
    assert NO_QUORUM == without_leader(ELECTING[:1])[1]
    assert NO_QUORUM == without_leader(reporting(ELECTING[:1], voters={}))[1]
