"""The choice of a leader while hosts are upgraded."""

import pytest
from attrs import evolve

from meshswarm.cluster.members.leader_choice import takes_over
from meshswarm.model.node import Node
from tests.support.builders import node, view


def _manager(name: str, version: str) -> Node:
    made = node(name)
    return evolve(made, description=evolve(made.description, meshswarm_version=version))


OLD, NEW, OTHER = _manager("n1", "0.1.0"), _manager("n2", "0.2.0"), _manager("n3", "0.2.1")


@pytest.mark.parametrize(
    ("own", "leader", "expected"),
    [
        (NEW, OLD, True),
        (NEW, OTHER, False),
        (NEW, NEW, False),
        (NEW, None, False),
        (OLD, OLD, False),
        (OLD, NEW, False),
    ],
)
def test_a_manager_of_the_newest_release_leads(
    own: Node, leader: Node | None, expected: bool
) -> None:
    rows = view([OLD, NEW, OTHER])
    assert expected is takes_over(rows, own.id, leader.id if leader else None)


def test_a_leader_or_manager_that_is_not_known_yet_is_left_alone() -> None:
    assert not takes_over(view([NEW]), NEW.id, OLD.id)
    assert not takes_over(view([OLD]), NEW.id, OLD.id)
