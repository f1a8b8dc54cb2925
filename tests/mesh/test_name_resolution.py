"""Peers that are given by host name: resolved outside of ZeroMQ, and followed where they go."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from meshswarm.errors import Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.links import Link
from meshswarm.mesh.name_resolution import AddressCache, Host, LookupResult, look_up
from meshswarm.mesh.peers import NODES, Lane
from meshswarm.mesh.requests import Reply, Request
from tests.mesh.meeting import eventually, peer_of
from tests.support.patience import PATIENCE_S

OWN, SERVER = keys.generate(), keys.generate()


async def pong(_: Request) -> Reply:
    return Reply("pong")


@asynccontextmanager
async def server(listen: str, pair: KeyPair = SERVER, incarnation: int = 1) -> AsyncIterator[str]:
    """A peer that answers `ping`; gives its port."""
    client = peer_of(OWN, "client")
    own = Endpoint(pair, name="server", incarnation=incarnation, listen=listen, peers=[client])
    own.on_call("ping", pong, NODES)
    async with own.opened():
        assert own.address is not None
        yield own.address.rpartition(":")[2]


def client(look_up: Callable[[str], LookupResult], file: Path | None = None) -> Endpoint:
    return Endpoint(OWN, name="client", incarnation=1, look_up=look_up, addresses_file=file)


async def answers(link: Link) -> None:
    """Return once the peer answers; each call may find no connection yet."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                assert Reply("pong") == await link.call(Lane.CONTROL, "ping", timeout_s=5)
            except Unavailable:  # maybe at once: without a pause the loop would never connect
                await asyncio.sleep(0.005)
            else:
                return


async def test_a_silent_name_server_costs_only_the_peers_that_it_should_name() -> None:
    release = threading.Event()

    def silent(_: str) -> LookupResult:
        release.wait(15)
        return LookupResult(("127.0.0.1",))

    async with server("127.0.0.1:0") as port, client(silent).opened() as own:
        by_name = own.link(peer_of(SERVER, "named", address=f"n1.example:{port}"))
        with pytest.raises(Unavailable, match=r"`n1\.example` does not resolve: .* not answered"):
            await by_name.call(Lane.CONTROL, "ping", timeout_s=0.1)
        other_keys = keys.generate()
        async with server("127.0.0.1:0", other_keys) as other_port:
            address = f"127.0.0.1:{other_port}"
            await answers(own.link(peer_of(other_keys, "other", address=address)))
        release.set()
        await answers(by_name)


async def test_a_wait_for_a_name_is_as_long_as_its_first_lookup_or_the_time_limit() -> None:
    release = threading.Event()

    def late(_: str) -> LookupResult:
        release.wait(15)
        return LookupResult(("fd00::1",))

    async with client(late).opened() as own:
        assert await own.resolved("10.0.0.1:4747", 0) == "10.0.0.1:4747"
        assert await own.resolved("n1.example:4747", 0) is None
        release.set()
        assert await own.resolved("n1.example:4747", 10) == "[fd00::1]:4747"


async def test_a_peer_is_followed_to_its_new_address() -> None:
    found = [LookupResult(("127.0.0.1",))]
    async with client(lambda _: found[-1]).opened() as own:
        async with server("127.0.0.1:0") as port:
            link = own.link(peer_of(SERVER, "server", address=f"n1.example:{port}"))
            await answers(link)
        found.append(LookupResult(("127.0.0.2",)))
        async with server(f"127.0.0.2:{port}", incarnation=2):
            await answers(link)


async def test_the_last_address_is_kept_while_the_name_does_not_resolve() -> None:
    found = [LookupResult(("127.0.0.1",))]
    asked = []

    def resolve(host: str) -> LookupResult:
        asked.append(host)
        return found[-1]

    async with client(resolve).opened() as own:
        async with server("127.0.0.1:0") as port:
            link = own.link(peer_of(SERVER, "server", address=f"n1.example:{port}"))
            await answers(link)
        found.append(LookupResult(error="Temporary failure in name resolution"))
        times = len(asked)
        await eventually(lambda: len(asked) > times)
        async with server(f"127.0.0.1:{port}", incarnation=2):
            await answers(link)


async def test_a_name_with_only_an_ipv6_address_is_enough() -> None:
    async with server("[::1]:0") as port, client(lambda _: LookupResult(("::1",))).opened() as own:
        await answers(own.link(peer_of(SERVER, "server", address=f"n1.example:{port}")))


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_a_peer_that_listens_everywhere_is_reached_by_ipv4_and_ipv6(host: str) -> None:
    async with server("*:0") as port, client(lambda _: LookupResult((host,))).opened() as own:
        await answers(own.link(peer_of(SERVER, "server", address=f"n1.example:{port}")))


async def test_each_address_of_a_name_is_tried() -> None:
    found = LookupResult(("127.0.0.1", "127.0.0.2", "::1"))
    async with server("[::1]:0") as port, client(lambda _: found).opened() as own:
        await answers(own.link(peer_of(SERVER, "server", address=f"n1.example:{port}")))


async def test_a_node_that_starts_while_the_name_server_is_silent_uses_what_it_knew(
    tmp_path: Path,
) -> None:
    file = tmp_path / "new" / "addresses"
    async with server("127.0.0.1:0") as port:
        peer = peer_of(SERVER, "server", address=f"n1.example:{port}")
        async with client(lambda _: LookupResult(("127.0.0.1",)), file).opened() as own:
            await answers(own.link(peer))
            await eventually(file.exists)
        async with client(lambda _: LookupResult(error="no answer"), file).opened() as own:
            await answers(own.link(peer))


def test_new_addresses_are_tried_first_and_failed_ones_last() -> None:
    host = Host(["a", "b"])
    host.failed("a")
    assert host.addresses == ["b", "a"]
    host.answered(["a", "c", "b"])
    assert host.addresses == ["c", "b", "a"]
    host.worked("a")
    assert host.addresses == ["a", "c", "b"]
    host.answered(["b"])
    assert host.addresses == ["b"]


def test_the_system_resolver_answers_or_says_why_not() -> None:
    assert "127.0.0.1" in look_up("localhost").addresses
    assert look_up("a..b").error


def test_a_damaged_file_of_addresses_is_used_as_far_as_it_can_be_read(tmp_path: Path) -> None:
    file = tmp_path / "addresses"
    file.write_bytes(b"n1 10.0.0.1 fd00::1\n\nn2 \xff\xfe\nn3 10.0.0.3\nn4 10.0.")
    remembered = AddressCache(file)
    known = {name: tuple(remembered.addresses(name)) for name in ("n1", "n2", "n3", "n4")}
    assert known == {"n1": ("10.0.0.1", "fd00::1"), "n2": (), "n3": ("10.0.0.3",), "n4": ()}


def test_a_file_of_addresses_that_cannot_be_written_is_done_without(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    remembered = AddressCache(tmp_path / "file" / "addresses")
    remembered.put("n1", ("10.0.0.1",))
    assert remembered.addresses("n1") == ("10.0.0.1",)
