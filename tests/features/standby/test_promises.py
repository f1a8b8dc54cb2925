"""The promises of standbys renew a lease, and bind them for longer than it lasts."""

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve

from meshswarm.features.standby.agent.promises import BINDING_MS, LEASE_MS, Promises
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import Standby, Takeover, TakeoverKind, VolumeGroup

A, B, C = map(NodeId, "abc")
ROW = VolumeGroup(
    id="s", names=("data",), primary=A, standbys=(Standby(node_id=B), Standby(node_id=C))
)


class Side:
    """One process, with its saved rows, its clock and the messages that it has sent."""

    def __init__(self, me: NodeId, *rows: VolumeGroup, incarnation: int = 1) -> None:
        self.me, self.now_ms = me, 1_000
        self.sent: list[tuple[NodeId, bytes]] = []
        self.on_message: Callable[[NodeId, bytes], None] = lambda sender, data: None
        saved = {row.id: row for row in rows}
        self.promises = Promises(me, incarnation, lambda: saved, lambda: self.now_ms, self)

    def send(self, node_id: NodeId, data: bytes) -> None:
        self.sent.append((node_id, data))

    def tell(self, other: Side) -> None:
        """Deliver all messages that this process has ever sent to the other node."""
        for data in [data for to, data in self.sent if to == other.me]:
            other.on_message(self.me, data)


def _exchange(primary: Side, standby: Side) -> None:
    primary.tell(standby)
    standby.tell(primary)


def test_the_lease_begins_with_the_last_question_that_all_standbys_have_answered() -> None:
    a, b, c = (Side(me, ROW) for me in (A, B, C))
    a.promises.ask()
    a.tell(c)
    a.now_ms = 2_000
    a.promises.ask()
    a.now_ms = 5_000
    _exchange(a, b)
    assert {} == a.promises.renewed_ms
    c.tell(a)
    assert {"s": 1_000} == a.promises.renewed_ms


def test_a_promise_binds_for_longer_than_the_lease_and_so_does_a_restart() -> None:
    a, b = Side(A, ROW), Side(B, ROW)
    assert b.promises.binding_ms("s") == BINDING_MS > 1.01 * LEASE_MS
    b.now_ms += BINDING_MS
    assert 0 == b.promises.binding_ms("s")
    a.promises.ask()
    a.tell(b)
    assert BINDING_MS == b.promises.binding_ms("s")


@pytest.mark.parametrize(
    "saved",
    [
        {"takeover": Takeover(number=1, kind=TakeoverKind.LOST)},
        {"epoch": 2},
        {"primary": C},
        {"standbys": ()},
    ],
    ids=lambda saved: min(saved),
)
def test_a_standby_promises_only_what_its_own_row_allows(saved: dict[str, Any]) -> None:
    a, b = Side(A, ROW), Side(B, evolve(ROW, **saved))
    a.promises.ask()
    a.tell(b)
    assert [] == b.sent


def test_an_answer_to_an_earlier_process_renews_nothing() -> None:
    row = evolve(ROW, standbys=ROW.standbys[:1])
    a, b, later = Side(A, row), Side(B, row), Side(A, row, incarnation=2)
    a.promises.ask()
    _exchange(a, b)
    b.tell(later)
    assert ({"s": 1_000}, {}) == (a.promises.renewed_ms, later.promises.renewed_ms)


def test_a_primary_without_a_standby_renews_its_lease_itself() -> None:
    a = Side(A, evolve(ROW, standbys=()))
    a.promises.ask()
    assert ({"s": 1_000}, []) == (a.promises.renewed_ms, a.sent)


def test_many_volume_groups_are_asked_for_in_messages_that_fit_a_packet() -> None:
    rows = [evolve(ROW, id=f"{number:013}", standbys=ROW.standbys[:1]) for number in range(60)]
    a, b = Side(A, *rows), Side(B, *rows)
    a.promises.ask()
    _exchange(a, b)
    assert 60 == len(a.promises.renewed_ms)
    assert max(len(data) for _, data in a.sent + b.sent) < 1_000
