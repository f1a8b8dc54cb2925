"""The netserver forwards TCP and UDP."""

import asyncio
import contextlib
import random
import socket
import time
from socket import SOCK_DGRAM

import pytest
from attrs import evolve

from meshswarm.agent.network.netserver import forwarding as forwarder
from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.forwarding import AVOID_S, Dialer, Targets
from meshswarm.model.network import Protocol
from meshswarm.network.served import Dialing, Forward, Served
from tests.agent.network.netserving import (
    HERE,
    accept,
    bound,
    carries,
    dial,
    forwarding,
    leads,
    listening,
    read,
    replying,
    serving,
)
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port

UDP = Protocol.UDP


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> int:
    for name in ("ATTEMPT_S", "CONNECT_S", "LAST_WORDS_S"):
        monkeypatch.setattr(forwarder, name, PATIENCE_S)
    return free_port()


async def expect_reset(port: int) -> None:
    with pytest.raises(ConnectionResetError), await dial(port) as client:
        await read(client)


async def exchange(client: socket.socket, data: bytes = b"") -> bytes:
    client.send(data)
    return await read(client)


@pytest.mark.parametrize(
    ("client", "target", "source"),
    [
        ("2001:db8::1", HERE, "127.7.230.128"),
        ("2001:db8::2:1", HERE, "127.7.230.128"),
        ("2001:db8:0:1::1", HERE, "127.7.214.22"),
        ("fe80::1%lo", HERE, "127.7.51.227"),
        ("::ffff:203.0.113.9", HERE, "127.7.70.8"),
        ("::ffff:192.168.1.9", HERE, "0.0.0.0"),
        ("::1", HERE, "0.0.0.0"),
        ("2001:db8::1", "127.0.0.2", "0.0.0.0"),
    ],
)
def test_an_outside_client_gets_a_substitute_if_the_target_can_answer_it(client, target, source):
    dialer = Dialer()
    dialer.change(Dialing(substitutes="127.7.0.0/16", outsiders=("127.0.0.2",)))
    with dialer.calling(client, (target, 80), socket.SOCK_STREAM) as (server, address), server:
        assert (source, (target, 80)) == (server.getsockname()[0], address)


def test_a_silent_target_comes_last_for_a_while_and_the_port_itself_never() -> None:
    near, far = (HERE, 1), (HERE, 2)
    targets = Targets(Forward(port=80, protocol=UDP, near=((HERE, 80), near), far=(far,)))
    targets.avoid(near, 0)
    assert [far, near, None] == [targets.choose(0, tried) for tried in ([], [far], [far, near])]
    assert near == targets.choose(AVOID_S)


async def test_near_targets_take_turns_and_far_ones_stand_in(port: int) -> None:
    with listening() as one, listening() as two, listening() as far, bound() as refusing:
        async with serving(forwarding(port, one, two, far=(far,))) as ports:
            for target in (one, two, one):
                assert await leads(port, target)
            ports.change(forwarding(port, refusing, far=(far,)))
            assert await leads(port, far)
            for served in (forwarding(port, refusing), forwarding(port)):
                ports.change(served)
                await expect_reset(port)


async def test_a_target_that_hangs_is_passed_over(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarder, "ATTEMPT_S", 0.05)
    with bound() as full, listening() as far:
        full.listen(0)
        with await dial(full.getsockname()[1]):
            async with serving(forwarding(port, full, far=(far,))):
                assert await leads(port, far)


async def test_a_connection_outlives_its_port_and_closes_by_halves(port: int) -> None:
    with listening() as target:
        async with serving(forwarding(port, target)) as ports:
            with await dial(port) as client, await accept(target) as server:
                ports.change(Served())
                with pytest.raises(ConnectionRefusedError):
                    await dial(port)
                assert await carries(client, server)
                client.shutdown(socket.SHUT_WR)
                assert b"" == await read(server)
                server.send(b"late")
                server.close()
                assert [b"late", b""] == [await read(client), await read(client)]


@pytest.mark.parametrize("upload", [b"", b"more"])
async def test_a_reset_is_passed_on_after_the_last_data(port: int, upload: bytes) -> None:
    with listening() as target:
        async with serving(forwarding(port, target)):
            with await dial(port) as client, await accept(target) as server:
                server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
                assert await carries(client, server)
                client.send(upload)
                server.send(b"too large")
                sockets.reset(server)
                assert b"too large" == await read(client)
                with pytest.raises(ConnectionResetError):
                    await read(client)


async def test_a_slow_reader_holds_the_writer_back_and_misses_nothing(port: int) -> None:
    chunk, sent, refusals = random.Random(0).randbytes(100_003), bytearray(), 0
    with listening() as target:
        async with serving(forwarding(port, target)):
            with await dial(port) as client, await accept(target) as server:
                while refusals < 300:
                    assert len(sent) < 200_000_000, "more than the kernel's buffers hold"
                    refusals += 1
                    with contextlib.suppress(BlockingIOError):
                        sent += chunk[: client.send(chunk)]
                        refusals = 0
                    await asyncio.sleep(0)
                client.close()
                is_same = sent == await sockets.read_exactly(server, len(sent))
                assert (True, b"") == (is_same, await read(server))


async def test_a_crowded_port_leaves_space_for_others(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarder, "MAX_CONNECTIONS", 4)
    other = free_port()
    with listening() as target, contextlib.ExitStack() as held:
        forwards = forwarding(port, target).forwards + forwarding(other, target).forwards
        async with serving(Served(forwards=forwards)):
            for number, count in ((port, 3), (other, 1)):
                for _ in range(count):
                    client = held.enter_context(await dial(number))
                    server = held.enter_context(await accept(target))
                await expect_reset(number)
            sockets.reset(client)
            with pytest.raises(ConnectionResetError):
                await read(server)
            assert await leads(other, target)


@pytest.mark.parametrize("host", ["127.0.0.7", "::1"])
async def test_every_address_of_the_host_answers(port: int, host: str) -> None:
    try:
        bound(host=host).close()
    except OSError:
        pytest.skip("this host has no IPv6")
    with listening() as target, replying(lambda data: [data]) as echo:
        async with serving(forwarding(port, target)), serving(forwarding(port, echo, protocol=UDP)):
            assert await leads(port, target, host)
            with await dial(port, SOCK_DGRAM, host) as client:
                for data in (b"", bytes(60_000)):
                    assert data == await exchange(client, data)


async def test_a_flow_keeps_its_target_until_that_is_removed(port: int) -> None:
    with replying(lambda _: [b"a"]) as a, replying(lambda _: [b"b"]) as b:
        async with serving(forwarding(port, a, protocol=UDP)) as ports:
            with await dial(port, SOCK_DGRAM) as client:
                assert b"a" == await exchange(client)
                ports.change(forwarding(port, a, b, protocol=UDP))
                assert [b"a", b"a"] == [await exchange(client), await exchange(client)]
                ports.change(forwarding(port, b, protocol=UDP))
                assert b"b" == await exchange(client)


async def test_flows_end_when_idle_or_too_many(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarder, "MAX_FLOWS", 1)
    with replying(lambda _: [b"a"]) as a, replying(lambda _: [b"b"]) as b:
        async with serving(forwarding(port, a, b, protocol=UDP)) as ports:
            with await dial(port, SOCK_DGRAM) as first, await dial(port, SOCK_DGRAM) as second:
                assert b"a" == await exchange(first)
                ports.flows.expire(time.monotonic() + forwarder.IDLE_S + 1)
                assert [b"b", b"a"] == [await exchange(first), await exchange(second)]
                ports.change(forwarding(port, a, far=(b,), protocol=UDP))
                assert b"a" == await exchange(first)


async def test_a_flow_leaves_a_target_that_refuses(port: int) -> None:
    with bound(SOCK_DGRAM, port=free_port()) as gone, replying(lambda _: [b"far"]) as far:
        async with serving(forwarding(port, gone, far=(far,), protocol=UDP)):
            gone.close()
            with await dial(port, SOCK_DGRAM) as client:
                for _ in range(5):
                    client.send(b"")
                assert b"far" == await read(client)


@pytest.mark.parametrize("protocol", [Protocol.TCP, UDP])
async def test_only_nodes_of_one_cluster_share_a_port(port: int, protocol: Protocol) -> None:
    alone = forwarding(port, protocol=protocol)
    ours = evolve(alone, shares_ports=True, cluster_id="ours")
    taken = {(port, protocol): "Address already in use"}
    async with serving(Served()) as ports:
        async with serving(ours), serving(ours):
            for served in (alone, evolve(ours, cluster_id="theirs")):
                ports.change(served)
                assert taken == await ports.listen()
        with sockets.listen(port, protocol, is_shared=True):
            ports.change(ours)
            assert taken == await ports.listen()
        assert {} == await ports.listen()


@pytest.mark.parametrize("protocol", [Protocol.TCP, UDP])
async def test_a_private_port_serves_only_the_admitted_clients(port: int, protocol) -> None:
    heard = []
    with listening() as target, replying(lambda data: heard.append(data) or [data]) as echo:
        (forward,) = forwarding(
            port, echo if protocol is UDP else target, protocol=protocol
        ).forwards
        async with serving(Served(forwards=(evolve(forward, admitted=("127.0.0.7/32",)),))):
            if protocol is UDP:
                with await dial(port, SOCK_DGRAM) as stranger:
                    stranger.send(b"stranger")
                with await dial(port, SOCK_DGRAM, source="127.0.0.7") as client:
                    assert [await exchange(client, b"own")] == heard
            else:
                await expect_reset(port)
                with await dial(port, source="127.0.0.7") as client, await accept(target) as server:
                    assert await carries(client, server)
