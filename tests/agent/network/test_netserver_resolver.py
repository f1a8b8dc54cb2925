"""The resolver on real sockets, with name servers of the test's own."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from socket import SOCK_DGRAM, socket

import dns.message
import dns.rcode
import dns.rrset
import pytest

from meshswarm.agent.network.netserver import resolver
from meshswarm.agent.network.netserver import resolver as upstream
from meshswarm.agent.network.netserver.resolver import Upstream, framed, read_framed
from tests.agent.network.netserving import HERE, accept, dial, listening, read, replying, serving
from tests.support.names import MANY, SHOP, query, said, with_asker
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port


class Host:
    """The ports and the resolv.conf of one test."""

    def __init__(self, path: Path) -> None:
        self.port, self.upstream_port = free_port(), free_port()
        self.resolv_conf = path / "resolv.conf"
        self.upstream = Upstream(self.resolv_conf, self.upstream_port)

    async def ask(self, name: str) -> str:
        with await dial(self.port, SOCK_DGRAM) as client:
            return await ask(client, name)


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr(upstream, "TIMEOUT_S", PATIENCE_S)
    monkeypatch.setattr(upstream, "HEAD_START_S", 0.01)
    monkeypatch.setattr(resolver, "HOLD_S", 2 * PATIENCE_S)
    monkeypatch.setattr(resolver, "IDLE_S", PATIENCE_S)
    return Host(tmp_path)


async def ask(client: socket, name: str) -> str:
    client.send(query(name))
    return said(await read(client))


def answering(address: str | None) -> Callable[[bytes], list[bytes]]:
    """Return a name server that gives this address, or else SERVFAIL."""

    def reply(data: bytes) -> list[bytes]:
        response = dns.message.make_response(dns.message.from_wire(data))
        if address is None:
            response.set_rcode(dns.rcode.SERVFAIL)
        else:
            name = response.question[0].name
            response.answer.append(dns.rrset.from_text(name, 60, "IN", "A", address))
        return [response.to_wire()]

    return reply


async def test_the_answer_comes_from_the_address_that_was_asked(host: Host) -> None:
    async with serving(SHOP, host.port, host.upstream):
        with await dial(host.port, SOCK_DGRAM, "127.0.0.7", source=HERE) as client:
            client.send(b"")
            assert "10.0.15.1" == await ask(client, "web")


async def test_tcp_carries_several_queries_and_is_relayed_over_tcp(host: Host) -> None:
    async with serving(SHOP, host.port, host.upstream):
        with listening(port=host.upstream_port) as other, await dial(host.port) as client:
            client.send(framed(query("many")) + framed(query("example.org")))
            assert sorted(MANY) == said(await read_framed(client)).split()
            with await accept(other) as server:
                server.send(framed(*answering("192.0.2.1")(await read_framed(server))))
            assert "192.0.2.1" == said(await read_framed(client))


async def test_the_connection_of_a_stranger_is_reset(host: Host) -> None:
    async with serving(SHOP, host.port, host.upstream):
        with pytest.raises(ConnectionError), await dial(host.port, source="127.0.0.9") as client:
            await read(client)


async def test_an_answer_waits_for_the_rules_but_not_for_ever(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(with_asker(is_waiting=True), host.port, host.upstream) as ports:
        with await dial(host.port, SOCK_DGRAM) as client:
            client.send(query("web"))
            for _ in range(3):
                assert "10.0.1.9" == await ask(client, "me")
                ports.change(with_asker(is_waiting=True))
            ports.change(with_asker(is_balanced=False))
            assert "10.0.1.1 10.0.1.2" == said(await read(client))
        monkeypatch.setattr(resolver, "HOLD_S", 0.01)
        ports.change(with_asker(is_waiting=True))
        assert "10.0.15.1" == await host.ask("web")


async def test_other_names_go_to_the_present_servers_of_host_or_task(host: Host) -> None:
    async with serving(SHOP, host.port, host.upstream) as ports:
        with (
            replying(answering("192.0.2.1"), "127.0.0.2", host.upstream_port),
            replying(answering("192.0.2.2"), "127.0.0.22", host.upstream_port),
        ):
            host.resolv_conf.write_text("nameserver 127.0.0.2\n")
            assert "192.0.2.1" == await host.ask("example.org")
            host.resolv_conf.write_text("nameserver 127.0.0.22\n")
            assert "192.0.2.2" == await host.ask("example.org")
            ports.change(with_asker(name_servers=("127.0.0.2",)))
            assert "192.0.2.1" == await host.ask("example.org")
        assert "SERVFAIL" == await host.ask("example.org")


async def test_failures_and_answers_to_other_queries_are_passed_over(host: Host) -> None:
    def confused(data: bytes) -> list[bytes]:
        others = (bytes([data[0] ^ 1]) + data[1:], data[:2] + query("example.net")[2:])
        return [b"", data, *(answering("192.0.2.66")(other)[0] for other in others)]

    served = with_asker(name_servers=("127.0.0.2", "127.0.0.3", "127.0.0.4"))
    async with serving(served, host.port, host.upstream):
        with (
            replying(confused, "127.0.0.2", host.upstream_port),
            replying(answering(None), "127.0.0.3", host.upstream_port),
            replying(answering("192.0.2.1"), "127.0.0.4", host.upstream_port),
        ):
            assert "192.0.2.1" == await host.ask("example.org")


async def test_a_silent_server_does_not_hold_up_known_names(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "MAX_PENDING_OF_TASK", 1)
    async with serving(SHOP, host.port, host.upstream):
        with replying(lambda _: [], port=host.upstream_port):
            with monkeypatch.context() as patch:
                patch.setattr(upstream, "TIMEOUT_S", 0.01)
                assert "SERVFAIL" == await host.ask("example.org")
            await asyncio.sleep(0)
            with await dial(host.port, SOCK_DGRAM) as client:
                client.send(query("example.org"))
                assert "SERVFAIL" == await ask(client, "example.net")
                assert "10.0.15.1" == await ask(client, "web")
