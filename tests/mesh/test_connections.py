"""The connections behind the listener's socket: why one has ended, and that none is kept."""

import os
import socket
from contextlib import ExitStack

import pytest

from meshswarm.mesh import connections, keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.frames import Type
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.peers import Lane
from tests.mesh.meeting import eventually, frames_of, meet, name_of, peer_of, pull, push, stranger

LIMITS = MeshLimits(payload_bytes_max=1 << 20)


def known_to(endpoint: Endpoint) -> dict[int, connections.Connection]:
    assert endpoint._listener is not None
    return endpoint._listener._connections.known


@pytest.mark.parametrize("excess", [1, 15 << 20])
async def test_each_frame_that_is_too_large_is_counted(excess: int) -> None:
    async with meet(limits=LIMITS) as meeting:
        server, pair = meeting.server, meeting.asker._keys
        for count in (1, 2):
            with stranger(server.address, server._keys.public, pair, name_of(pair)) as raw:
                await push(raw, [b"x" * (LIMITS.payload_bytes_max + excess)])
                await eventually(lambda past=count: past == server.dropped()["bad_frame"])
        assert 2 == server.dropped()["bad_frame"]


async def test_a_connection_that_its_peer_ends_is_no_fault() -> None:
    pair = keys.generate()
    async with meet() as meeting:
        server = meeting.server
        server.set_peers([peer_of(pair, "guest")])
        for incarnation in range(1, 6):
            async with Endpoint(pair, name="guest", incarnation=incarnation).opened() as guest:
                link = guest.link(meeting.link.peer)
                link.open(*Lane)
                await eventually(
                    lambda bound=link: len(Lane) == len(known_to(server)) and bound.is_up
                )
            await eventually(lambda: not known_to(server))
        assert 0 == server.dropped()["bad_frame"]


async def test_a_connection_that_was_replaced_is_forgotten_at_its_end() -> None:
    async with meet() as meeting:
        server, pair = meeting.server, meeting.asker._keys
        with ExitStack() as older, ExitStack() as newer:
            for sequence, stack in enumerate((older, newer), start=1):
                dialed = stranger(server.address, server._keys.public, pair, name_of(pair))
                raw = stack.enter_context(dialed)
                await push(raw, frames_of(Type.HELLO, sequence=sequence))
                await pull(raw)
            assert 2 == len(known_to(server))
            older.close()
            await eventually(lambda: 1 == len(known_to(server)))
        assert 0 == server.dropped()["bad_frame"]


@pytest.mark.parametrize(
    "make_ends", [os.pipe, lambda: map(socket.socket.detach, socket.socketpair())]
)
def test_a_file_that_has_got_the_descriptor_of_an_ended_connection_is_not_kept_open(make_ends):
    """`subprocess` waits for the end of such a pipe without a limit."""
    reader, writer = make_ends()
    known = connections.Connections()
    with open(reader, "rb", buffering=0) as far_end:
        os.set_blocking(reader, False)
        known.accepted(writer, now=0.0)
        os.close(writer)
        assert b"" == far_end.read()
    assert {} == known.known
