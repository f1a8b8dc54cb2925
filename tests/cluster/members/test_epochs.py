"""Messages of another epoch reach nobody, and the smaller epoch gives way."""

from typing import Any, cast

import pytest

from meshswarm.cluster.members.epochs import EPOCH, Epochs
from meshswarm.errors import Unavailable
from meshswarm.formats.codec import Undecodable
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.mesh.requests import Reply, Request


def manager(name: str) -> Peer:
    public = keys.generate().public
    return Peer(name=name, role=PeerRole.MANAGER, public_key=public, address=f"{name}:4747")


B, C = manager("b"), manager("c")


class Here:
    """A manager between `B` and `C`, without a network."""

    def __init__(self, epoch: int, *, is_empty: bool = False) -> None:
        self.handlers: dict[str, Any] = {}
        self.reported: list[tuple[str, object]] = []
        self.taken: list[object] = []
        self.gave_way_to: list[Peer] = []
        self.epochs = Epochs(
            cast(Endpoint, self),
            epoch,
            {"raft": lambda peer, body, payloads: self.taken.append(body)},
            {"raft.snapshot": self._answer},
            lambda: (B, C),
            lambda: is_empty,
            self.gave_way_to.append,
        )

    async def _answer(self, request: Request) -> Reply:
        return Reply("taken")

    def on_notify(self, kind: str, handler: object, roles: object) -> None:
        assert kind not in self.handlers
        self.handlers[kind] = handler

    on_call = on_notify

    def link(self, peer: Peer) -> Any:
        here = self

        class Link:
            def notify(self, lane: object, kind: str, body: object) -> None:
                assert kind == EPOCH
                here.reported.append((peer.name, body))

        return Link()

    def hears(self, kind: str, body: object) -> None:
        self.handlers[kind](B, body, ())


def test_only_messages_of_its_own_epoch_are_taken_and_others_are_answered() -> None:
    here = Here(7)
    here.hears("raft.7", "new")
    assert (["new"], []) == (here.taken, here.reported)
    here.hears("raft", "old")
    assert (["new"], [("b", [7])]) == (here.taken, here.reported)


def test_a_manager_with_data_gives_way_and_passes_the_news_on() -> None:
    here = Here(0)
    here.hears("raft", "its own")
    here.hears(EPOCH, [7])
    assert ["its own"] == here.taken
    assert [("b", [7]), ("c", [7])] == here.reported
    assert [B] == here.gave_way_to


async def test_a_manager_without_data_takes_part_in_the_largest_epoch() -> None:
    here = Here(0, is_empty=True)
    for number in (7, 9, 8):
        here.hears(EPOCH, [number])
    assert (9, []) == (here.epochs.number, here.gave_way_to)
    for kind in ("raft", "raft.7", "raft.9"):
        here.hears(kind, kind)
    assert ["raft.9"] == here.taken
    request = Request(B, "raft.snapshot")
    assert Reply("taken") == await here.handlers["raft.snapshot.9"](request)
    with pytest.raises(Unavailable):
        await here.handlers["raft.snapshot"](request)


@pytest.mark.parametrize("body", [None, [], [0], [-1], ["7"], [1 << 63], [7, 7]])
def test_what_is_no_epoch_is_refused(body: object) -> None:
    here = Here(0)
    with pytest.raises(Undecodable):
        here.hears(EPOCH, body)
    assert [] == here.gave_way_to
