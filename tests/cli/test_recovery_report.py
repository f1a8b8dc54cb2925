"""A recovery is refused where it would do harm, and its consequences are said before."""

from typing import Any

import pytest
from attrs import evolve

from meshswarm.answers import Answer
from meshswarm.cli.cluster.recover import Outlook, document, lines, refuse_needless
from meshswarm.cluster.members.recovery import Survivor
from meshswarm.errors import Conflict, Unavailable
from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft.types import ConfState, HardState
from meshswarm.store.view import View
from tests.support.fake_cluster import cluster_of, managers

NOW_MS = 1_700_000_000_000
STATE = evolve(cluster_of("n1", "n2", "n3"), index=Index(100), term=Term(7), clock_ms=NOW_MS)


def answer(name: str, leader: str | None = None, **fields: Any) -> Answer:
    """This manager's answer; it has fewer entries than `n1` unless `fields` say otherwise."""
    (one,) = managers(name, leader=leader)
    assert one.status is not None
    return evolve(one, status=evolve(one.status, **fields))


def silent(name: str) -> Answer:
    return Answer(name=name, address=f"{name}:4747", error=Unavailable("nobody answers"))


def outlook(*answers: Answer, commit: int = 99, view: View = STATE, **fields: Any) -> Outlook:
    others = tuple(sorted(answer.name for answer in answers))
    survivor = Survivor(
        view=view,
        conf=ConfState((NodeId("n1"),)),
        hard_state=HardState(Term(7), None, Index(commit)),
        others=others,
    )
    return Outlook(manager="n1", survivor=survivor, answers=answers, **fields)


@pytest.mark.parametrize(
    ("answers", "said"),
    [
        ((answer("n2", leader="n2"), answer("n3")), "the cluster works: n2 leads"),
        ((), "n1 is the only manager that votes, and has its data"),
        ((answer("n2"), silent("n3")), "n1 and n2 have their data, and are a majority"),
        (
            (answer("n2", last_index=Index(101)), *map(silent, ("n3", "n4", "n5"))),
            "n2 has newer data: entry 101, and n1 only has 100",
        ),
    ],
)
def test_a_needless_recovery_is_refused(answers: tuple[Answer, ...], said: str) -> None:
    with pytest.raises(Conflict, match=said):
        refuse_needless(outlook(*answers))


@pytest.mark.parametrize(
    "answers",
    [
        (silent("n2"), silent("n3")),
        (answer("n2", last_index=Index(0)), silent("n3")),
        (answer("n2", recovering=True), silent("n3")),
        (answer("n2"), *map(silent, ("n3", "n4", "n5"))),
        (silent("n2"),),
    ],
)
def test_a_lost_majority_can_be_replaced(answers: tuple[Answer, ...]) -> None:
    refuse_needless(outlook(*answers))


def test_a_damaged_log_makes_no_majority() -> None:
    refuse_needless(outlook(answer("n2"), silent("n3"), damage="a part is unreadable"))


def test_people_read_what_is_there_what_may_be_missing_and_what_will_happen() -> None:
    said = "\n".join(lines(outlook(silent("n2"), silent("n3")), NOW_MS + 60_000))
    for part in (
        "last entry    100, of term 7",
        "1m ago",
        "committed     up to entry 99, as far as n1 knows",
        "lost          n2 and n3",
        "changes that n2 and n3 stored before n1 got them",
        "never confirmed, take effect: 1 at the most",
        "their containers keep running",
        "Do this only if they are lost for good",
    ):
        assert part in said


def test_programs_read_the_same() -> None:
    reported = document(outlook(silent("n2"), answer("n3", last_index=Index(3))), is_done=False)
    assert {
        "manager": "n1",
        "index": 100,
        "commit_index": 99,
        "voters": ["n1", "n2", "n3"],
        "lost": ["n2"],
        "recovered": False,
    }.items() <= reported.items()
