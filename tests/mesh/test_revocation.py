"""A peer that is removed from the allow list: what it was doing ends at once, on both sides."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from attrs import evolve

from meshswarm.errors import Denied, KeyRefused, Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.peers import EVERYONE, Lane, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.access import Access, AccessRole
from tests.mesh.meeting import Way, eventually, meet, peer_of

HOUR_S = 3600.0


class Slow:
    """Handlers that never end by themselves."""

    def __init__(self) -> None:
        self.open = 0

    async def call(self, _: Request) -> Reply:
        self.open += 1
        try:
            await asyncio.Event().wait()
        finally:
            self.open -= 1
        raise AssertionError("an event that nobody sets")

    async def stream(self, _: Request) -> AsyncIterator[Chunk]:
        self.open += 1
        try:
            yield Chunk("begun")
            await asyncio.Event().wait()
        finally:
            self.open -= 1


@pytest.mark.parametrize("role", [PeerRole.CLIENT, PeerRole.WORKER, PeerRole.MANAGER])
async def test_what_a_removed_peer_waits_for_ends_with_the_reason(role: PeerRole) -> None:
    slow = Slow()
    async with meet(role=role) as meeting, asyncio.TaskGroup() as tasks:
        meeting.server.on_call("slow", slow.call, EVERYONE)
        meeting.server.on_stream("slow", slow.stream, EVERYONE)
        link = meeting.link
        call = tasks.create_task(_error_of(link.call(Lane.CONTROL, "slow", timeout_s=HOUR_S)))
        async with link.stream(Lane.BULK, "slow") as chunks:
            assert Chunk("begun") == await anext(chunks)
            await eventually(lambda: 2 == slow.open)
            meeting.server.set_peers([])
            with pytest.raises(Denied, match="the key of asker was removed from the cluster"):
                await anext(chunks)
        assert isinstance(await call, Denied)
        await eventually(lambda: 0 == slow.open)
        await eventually(lambda: not link.is_up)
        with pytest.raises(KeyRefused):
            await link.call(Lane.CONTROL, "slow", timeout_s=HOUR_S)


async def test_a_connection_that_we_dialed_to_a_removed_peer_ends_too() -> None:
    slow = Slow()
    async with meet(Way.ACCEPTED) as meeting, asyncio.TaskGroup() as tasks:
        meeting.server.on_call("slow", slow.call, EVERYONE)
        call = tasks.create_task(
            _error_of(meeting.link.call(Lane.CONTROL, "slow", timeout_s=HOUR_S))
        )
        await eventually(lambda: 1 == slow.open)
        meeting.server.set_peers([])
        assert isinstance(await call, Denied)
        await eventually(lambda: 0 == slow.open)


async def test_a_stream_ends_when_its_client_may_do_less() -> None:
    slow = Slow()
    async with meet(role=PeerRole.CLIENT) as meeting, asyncio.TaskGroup() as tasks:
        meeting.server.on_call("slow", slow.call, EVERYONE)
        meeting.server.on_stream("slow", slow.stream, EVERYONE)
        link = meeting.link
        work = link.call(Lane.CONTROL, "slow", timeout_s=HOUR_S)
        call = tasks.create_task(_error_of(work), name="call")
        async with link.stream(Lane.BULK, "slow") as chunks:
            await anext(chunks)
            await eventually(lambda: 2 == slow.open)
            (peer,) = meeting.server._site.allowed.values()
            meeting.server.set_peers([peer])
            meeting.server.set_peers([evolve(peer, access=Access(role=AccessRole.VIEW))])
            with pytest.raises(Unavailable, match="the role or the stacks of asker were changed"):
                await anext(chunks)
        await eventually(lambda: 1 == slow.open)
        with pytest.raises(Denied, match="`slow` needs the role admin, and asker has the role"):
            await link.call(Lane.CONTROL, "slow", timeout_s=HOUR_S)
        call.cancel()


async def test_only_the_removed_peer_is_cut_off() -> None:
    slow = Slow()
    async with meet() as meeting, meet() as other:
        meeting.server.on_stream("slow", slow.stream, EVERYONE)
        stays = other.server._site.allowed[other.asker.id]
        leaves = meeting.server._site.allowed[meeting.asker.id]
        meeting.server.set_peers([evolve(stays, name="stays"), leaves])
        here = evolve(meeting.link.peer, address=meeting.server.address)
        async with other.asker.link(here).stream(Lane.BULK, "slow") as chunks:
            await anext(chunks)
            meeting.link.open(Lane.CONTROL)
            await eventually(lambda: meeting.link.is_up)
            meeting.server.set_peers([evolve(stays, name="stays")])
            await eventually(lambda: meeting.link.last_error)
            assert other.asker.link(here).is_up
            assert 1 == slow.open


async def _error_of(call: object) -> Exception | None:
    try:
        await call  # type: ignore[misc]
    except (Denied, Unavailable) as error:
        return error
    return None


async def test_a_worker_cuts_off_a_former_manager() -> None:
    async with meet(role=PeerRole.MANAGER) as meeting:
        await meeting.link.ready(HOUR_S)
        meeting.server.set_managers([peer_of(keys.generate(), "successor")])
        await eventually(lambda: not meeting.link.is_up)
        with pytest.raises(KeyRefused):
            await meeting.link.call(Lane.CONTROL, "slow", timeout_s=HOUR_S)


async def test_a_worker_keeps_its_link_to_a_manager_that_it_dialed_at_another_address() -> None:
    async with meet(role=PeerRole.WORKER) as meeting:
        await meeting.link.ready(HOUR_S)
        manager = meeting.link.peer
        meeting.asker.set_managers([evolve(manager, address="127.0.0.1:1")])
        assert meeting.asker.link(manager) is meeting.link
        assert meeting.link.is_up
