"""Unknown keys while joiners are admitted: what they may do, and what ends their stay."""

import asyncio
import socket as tcp
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

import pytest
from attrs import evolve, frozen

from meshswarm.errors import Denied, KeyRefused, NotFound, Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.frames import Type
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import EVERYONE, NODES, Lane, PeerRole
from meshswarm.mesh.requests import Reply, Request
from tests.mesh.meeting import eventually, frames_of, name_of, peer_of, pull, push, stranger
from tests.support.patience import PATIENCE_S

LIMITS = MeshLimits(connect_timeout_s=5.0, redial_s=0.05, joiner_calls=5)


@frozen(eq=False)
class Host:
    """A manager that answers `join` to joiners, and a member whose heartbeats it counts."""

    endpoint: Endpoint
    pair: KeyPair
    member: KeyPair
    heartbeats: list[int]
    asked: list[Request]

    def count(self, name: str) -> int:
        return self.endpoint.dropped()[name]

    def link_of(self, endpoint: Endpoint) -> Link:
        return endpoint.link(peer_of(self.pair, "host", address=self.endpoint.address))

    async def hears_every_heartbeat(self) -> None:
        """Wait for further heartbeats, and check that none is missing."""
        heard = len(self.heartbeats)
        await eventually(lambda: heard + 5 < len(self.heartbeats))
        assert self.heartbeats == [
            *range(self.heartbeats[0], self.heartbeats[0] + len(self.heartbeats))
        ]


@asynccontextmanager
async def host(limits: MeshLimits = LIMITS, *, admits: bool = True) -> AsyncIterator[Host]:
    pair, member = keys.generate(), keys.generate()
    endpoint = Endpoint(
        pair,
        name="host",
        incarnation=1,
        listen="127.0.0.1:0",
        peers=[peer_of(member, "member")],
        limits=limits,
    )
    made = Host(endpoint, pair, member, [], [])

    async def join(request: Request) -> Reply:
        made.asked.append(request)
        return Reply("welcome")

    async def seven(_: Request) -> Reply:
        return Reply(7)

    endpoint.on_call("join", join, {PeerRole.JOINER})
    endpoint.on_call("seven", seven, EVERYONE)
    endpoint.on_notify("beat", lambda _, body, __: made.heartbeats.append(int(str(body))))
    endpoint.admit_joiners(admits)
    async with (
        endpoint.opened(),
        Endpoint(member, name="member", incarnation=1).opened() as other,
        asyncio.TaskGroup() as tasks,
    ):
        sender = tasks.create_task(_heartbeat(made.link_of(other)), name="heartbeats")
        await eventually(lambda: made.heartbeats)
        yield made
        await made.hears_every_heartbeat()
        sender.cancel()


async def _heartbeat(link: Link) -> None:
    number = 0
    while True:
        number += link.notify(Lane.CONTROL, "beat", number)
        await asyncio.sleep(0.01)


@asynccontextmanager
async def guest(pair: KeyPair | None = None) -> AsyncIterator[Endpoint]:
    async with Endpoint(
        pair or keys.generate(), name="guest", incarnation=1, limits=LIMITS
    ).opened() as endpoint:
        yield endpoint


async def test_a_joiner_may_use_only_what_names_its_role() -> None:
    async with host() as it, guest() as joiner:
        link = it.link_of(joiner)
        assert Reply("welcome") == await link.call(Lane.CONTROL, "join", {}, timeout_s=PATIENCE_S)
        assert (joiner.id, PeerRole.JOINER) == (it.asked[0].peer.id, it.asked[0].peer.role)
        with pytest.raises(KeyRefused, match="`seven` is for members"):
            await link.call(Lane.CONTROL, "seven", timeout_s=PATIENCE_S)
        with pytest.raises(NotFound):
            await link.call(Lane.CONTROL, "unknown", timeout_s=PATIENCE_S)
        link.notify(Lane.CONTROL, "beat", 0)
        await eventually(lambda: 2 == it.count("not_allowed"))
        assert it.endpoint.accepted(joiner.id) is None


@pytest.mark.parametrize("role", [PeerRole.WORKER, PeerRole.MANAGER])
async def test_a_joiner_that_is_added_goes_on_with_its_new_role(role: PeerRole) -> None:
    async with host() as it, guest() as joiner:

        async def welcome(request: Request) -> Reply:
            it.endpoint.set_peers(
                [
                    peer_of(it.member, "member"),
                    evolve(request.peer, name="newcomer", role=role),
                ]
            )
            return Reply("added")

        it.endpoint.on_call("add", welcome, {PeerRole.JOINER})
        link = it.link_of(joiner)
        assert Reply("added") == await link.call(Lane.CONTROL, "add", timeout_s=PATIENCE_S)
        for _ in range(2 * LIMITS.joiner_calls):
            assert Reply(7) == await link.call(Lane.CONTROL, "seven", timeout_s=PATIENCE_S)
        back = it.endpoint.accepted(joiner.id)
        assert back is not None
        assert ("newcomer", role) == (back.peer.name, back.peer.role)
        with pytest.raises(Denied, match="not for the"):
            await link.call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)


async def test_a_removed_key_is_refused_even_where_joiners_are_admitted() -> None:
    async with host() as it, guest() as joiner:
        members = [peer_of(it.member, "member"), peer_of(joiner._keys, "gone")]
        it.endpoint.set_peers(members, removed=[joiner.id])
        with pytest.raises(Unavailable, match="refused"):
            await it.link_of(joiner).call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)
        it.endpoint.set_peers(members)
        assert 1 <= it.count("refused_key")
        assert joiner.id not in it.endpoint._site.allowed
        assert [] == it.asked


async def test_a_removed_node_may_connect_only_to_ask_whether_it_was_removed() -> None:
    async with host(admits=False) as it, guest() as gone:

        async def confirm(_: Request) -> Reply:
            return Reply("removed")

        it.endpoint.on_call("removal", confirm, {PeerRole.REMOVED})
        it.endpoint.set_peers([peer_of(it.member, "member")], [gone.id], [gone.id])
        link = it.link_of(gone)
        assert Reply("removed") == await link.call(Lane.CONTROL, "removal", timeout_s=PATIENCE_S)
        for method in ("join", "seven"):
            with pytest.raises(KeyRefused, match="is for members"):
                await link.call(Lane.CONTROL, method, timeout_s=PATIENCE_S)
        assert (1, 2, []) == (it.count("refused_key"), it.count("not_allowed"), it.asked)


async def test_no_joiner_stays_once_they_are_no_longer_admitted() -> None:
    async with host() as it, guest() as joiner:
        link = it.link_of(joiner)
        await link.call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)
        it.endpoint.admit_joiners(False)
        await eventually(lambda: link.last_error == "refused: our key is not in its list")
        assert 2 <= it.count("refused_key")


async def test_a_joiner_that_is_not_added_in_time_has_to_leave() -> None:
    async with host(evolve(LIMITS, joiner_stay_s=0.3)) as it, guest() as joiner:
        lost = []
        joiner.on_lost(lost.append)
        it.link_of(joiner).open(Lane.CONTROL)
        await eventually(lambda: lost)
        assert 1 <= it.count("refused_key")


async def test_only_so_many_join_at_once() -> None:
    async with host(evolve(LIMITS, joiners=1)) as it, guest() as first, guest() as second:
        await it.link_of(first).call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)
        link = it.link_of(second)
        with pytest.raises(Unavailable, match="refused"):
            await link.call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)
        it.endpoint.set_peers([peer_of(it.member, "member"), peer_of(first._keys, "first")])
        await eventually(lambda: link.is_up)  # its place is free now
        await link.call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)


async def test_a_joiner_may_make_only_so_many_calls() -> None:
    async with host() as it, guest() as joiner:
        link = it.link_of(joiner)
        for _ in range(LIMITS.joiner_calls):
            await link.call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)
        with pytest.raises(Unavailable, match="too many"):
            await link.call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)
        assert (LIMITS.joiner_calls, 1) == (len(it.asked), it.count("busy"))


@pytest.mark.parametrize(
    ("frames", "cause"),
    [
        ([b"x" * (LIMITS.joiner_message_bytes + 1)], "bad_frame"),
        ([b"x"] * (LIMITS.joiner_frames + 1), "bad_frame"),
        (frames_of(Type.PING), "busy"),
    ],
    ids=["large", "many frames", "many messages"],
)
async def test_a_joiner_that_sends_too_much_is_cut_off_and_refused(
    frames: list[bytes], cause: str
) -> None:
    async with host() as it:
        pair = keys.generate()
        with stranger(it.endpoint.address, it.pair.public, pair, name_of(pair)) as raw:
            await push(raw, frames_of(Type.HELLO))
            await pull(raw)
            for _ in range(LIMITS.joiner_messages if cause == "busy" else 1):
                await push(raw, frames)
            await eventually(lambda: it.count("refused_key"))  # libzmq dials once more
        assert 1 <= it.count(cause)


async def test_a_message_without_end_does_not_fill_the_memory() -> None:
    """ZeroMQ passes on nothing until a message is complete, so no other limit sees this one."""
    greeting = b"\xff" + b"\0" * 8 + b"\x7f\x03\x01" + b"CURVE".ljust(20, b"\0") + b"\0" * 32
    begun = b"\x06" + LIMITS.payload_bytes_max.to_bytes(8, "big")
    async with host() as it:
        address, _, port = str(it.endpoint.address).rpartition(":")
        with closing(tcp.create_connection((address, int(port)))) as raw:
            raw.sendall(greeting + begun + b"x" * (2 << 20))
            await eventually(lambda: it.count("overrun"))
            await eventually(lambda: _is_closed(raw))


def _is_closed(raw: tcp.socket) -> bool:
    try:
        return raw.recv(1 << 10, tcp.MSG_DONTWAIT) == b""
    except BlockingIOError:
        return False
    except ConnectionResetError:
        return True


async def test_a_silent_stranger_is_cut_off_in_time() -> None:
    limits = evolve(LIMITS, accept_timeout_s=0.2)
    async with host(limits) as it:
        pair = keys.generate()
        with stranger(it.endpoint.address, it.pair.public, pair, name_of(pair)):
            await eventually(lambda: it.count("failed_handshake"))


async def test_unknown_keys_are_refused_by_default() -> None:
    async with host(admits=False) as it, guest() as joiner:
        with pytest.raises(Unavailable, match="refused: our key is not in its list"):
            await it.link_of(joiner).call(Lane.CONTROL, "join", timeout_s=PATIENCE_S)


def test_everyone_means_members() -> None:
    assert NODES | {PeerRole.CLIENT} == EVERYONE
