"""Datagrams between nodes, with addresses on loopback in place of the overlay."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from meshswarm.features.standby.agent.deputy import OverlayDatagrams
from meshswarm.ids import NodeId
from meshswarm.mesh.keys import KeyPair, generate
from meshswarm.model.volume_group import GroupPeer, VolumeGroup
from meshswarm.store.assignments import GroupAssignment
from tests.support.patience import PATIENCE_S

A, B, STRANGER = generate(), generate(), generate()
ADDRESSES = {A: "127.0.0.2", B: "127.0.0.3", STRANGER: "127.0.0.4"}


def volume_groups_of(*nodes: KeyPair) -> list[GroupAssignment]:
    peers = tuple(GroupPeer(public_key=node.public, address=ADDRESSES[node]) for node in nodes)
    return [GroupAssignment(row=VolumeGroup(id="s", names=("v",), primary=A.id), peers=peers)]


class End:
    """A node's datagrams, with all that they have received."""

    def __init__(self, keys: KeyPair, folder: Path, port: int) -> None:
        self.needs: list[bool] = []
        self.got: list[tuple[NodeId, bytes]] = []
        self.datagrams = OverlayDatagrams(keys, folder / keys.id, self.needs.append, port)
        self.datagrams.on_message = lambda sender, data: self.got.append((sender, data))


def bound(keys: KeyPair) -> socket.socket:
    made = socket.socket(type=socket.SOCK_DGRAM)
    made.bind((ADDRESSES[keys], 0))
    made.setblocking(False)
    return made


@asynccontextmanager
async def running(*ends: End) -> AsyncIterator[None]:
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        tasks = [group.create_task(end.datagrams.run()) for end in ends]
        await asyncio.sleep(0)
        yield
        for task in tasks:
            task.cancel()


async def deliver(sender: End, to: KeyPair, receiver: End) -> None:
    while not receiver.got:
        sender.datagrams.send(to.id, b"hello")
        await asyncio.sleep(0.01)


async def test_peers_reach_each_other_also_after_a_start_without_a_manager(tmp_path: Path) -> None:
    with bound(A) as trial:
        port = trial.getsockname()[1]
    a, b = End(A, tmp_path, port), End(B, tmp_path, port)
    async with running(a, b):
        for end in (a, b):
            end.datagrams.take(volume_groups_of(A, B))
        await deliver(a, B, b)
        while not all((tmp_path / keys.id).exists() for keys in (A, B)):  # noqa: ASYNC110 -- no event
            await asyncio.sleep(0.01)
    assert ({(A.id, b"hello")}, [False, True]) == (set(b.got), b.needs)
    a, b = End(A, tmp_path, port), End(B, tmp_path, port)
    async with running(a, b):
        await deliver(b, A, a)
    assert ({(B.id, b"hello")}, [True]) == (set(a.got), a.needs)


async def test_only_a_peers_own_message_is_taken(tmp_path: Path) -> None:
    with bound(B) as wire:
        port = wire.getsockname()[1]
        a, stranger = End(A, tmp_path, port), End(STRANGER, tmp_path, port)
        a.datagrams.take(volume_groups_of(A, B))
        stranger.datagrams.take(volume_groups_of(A, STRANGER))
        b = End(B, tmp_path, port)
        b.datagrams.take(volume_groups_of(A, B))
        async with running(a, stranger):
            a.datagrams.send(B.id, b"from a")
            while not (sent := await asyncio.get_running_loop().sock_recv(wire, 4_096)):
                pass
            assert b"from a" not in sent
            stranger.datagrams.send(A.id, b"from a stranger")
            for bad in (b"x", B.public, sent, B.public + sent[len(A.public) :]):
                wire.sendto(bad, (ADDRESSES[A], port))
            wire.close()
            async with running(b):
                await deliver(b, A, a)
    assert {(B.id, b"hello")} == set(a.got)
