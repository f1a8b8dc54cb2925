"""The resolver asks a container's engine for the names that it does not know itself."""

import asyncio
from socket import SOCK_DGRAM
from unittest import mock

import pytest
from attrs import evolve

from meshswarm.agent.network.netserver import resolver
from meshswarm.model.network import Protocol, about_closed_port
from meshswarm.network.served import Asker, OpenNamespace
from tests.agent.network.netserving import HERE, bound, dial, read, replying, serving
from tests.agent.network.test_netserver_resolver import answering
from tests.support.names import SHOP, query, said
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port


def served(**fields):
    return evolve(SHOP, askers={HERE: Asker(addresses={"back": HERE}, **fields)})


WALLED = served(outpost=OpenNamespace(path="/dev/null", inode=0))


@pytest.fixture
def outpost(monkeypatch):
    made = mock.Mock(inode=0, link=bound)
    monkeypatch.setattr(resolver, "Outpost", lambda *_: made)
    return made


@pytest.fixture
def engine(monkeypatch, outpost):
    with bound(SOCK_DGRAM) as listener:
        monkeypatch.setattr(resolver, "ENGINE", listener.getsockname())
        monkeypatch.setattr(resolver, "TIMEOUT_S", PATIENCE_S)
        yield listener


async def test_a_query_that_the_engine_passes_back_goes_no_further(engine):
    async with serving(WALLED, port := free_port()):
        with await dial(port, SOCK_DGRAM) as client, await dial(port, SOCK_DGRAM) as onward:
            client.send(query("manual"))
            asked, source = await asyncio.get_running_loop().sock_recvfrom(engine, 512)
            onward.send(asked)
            engine.sendto(await read(onward), source)
            assert "NXDOMAIN" == said(await read(client))


@pytest.mark.parametrize("open_kind", ["A", "AAAA"])
async def test_a_query_with_the_id_of_an_open_one_is_not_denied(outpost, monkeypatch, open_kind):
    """musl sends four queries for a name at once, and any of them may have the id that we chose."""
    asked = asyncio.Queue()
    monkeypatch.setattr(resolver, "TIMEOUT_S", PATIENCE_S)
    with replying(lambda data: asked.put_nowait(data) or []) as slow:
        monkeypatch.setattr(resolver, "ENGINE", slow.getsockname())
        async with serving(WALLED, port := free_port()):
            with await dial(port, SOCK_DGRAM) as client, replying(answering("172.30.0.2")) as quick:
                client.send(query("cache", open_kind))
                same_id = (await asked.get())[:2]
                monkeypatch.setattr(resolver, "ENGINE", quick.getsockname())
                client.send(same_id + query("cache")[2:])
                response = await read(client)
                assert same_id == response[:2]
                assert "172.30.0.2" == said(query("cache")[:2] + response[2:])


async def test_an_engine_that_hangs_costs_only_its_own_names(engine, monkeypatch):
    monkeypatch.setattr(resolver, "TIMEOUT_S", 0.01)
    async with serving(WALLED, port := free_port()):
        with await dial(port, SOCK_DGRAM) as client:
            for name, expected in (("manual", "SERVFAIL"), ("db.shop", "10.0.31.1")):
                client.send(query(name))
                assert expected == said(await read(client))


async def test_an_outpost_outlasts_an_agent_that_does_not_see_the_container(outpost):
    async with serving(WALLED, free_port()) as ports:
        ports.change(served(is_waiting=True))
        assert not outpost.close.called
        ports.change(evolve(SHOP, askers={}))
        assert 1 == outpost.close.call_count


async def test_an_outpost_that_cannot_be_opened_is_reported():
    async with serving(SHOP, free_port()) as ports:
        ports.change(WALLED)
        (reason,) = (await ports.listen()).values()
        assert HERE in reason
        assert "`meshswarm restart`" in about_closed_port(4753, Protocol.UDP, "names", reason)


async def test_the_outpost_of_a_step_stays_until_the_next_container_has_one(outpost):
    step = served(outpost=WALLED.askers[HERE].outpost, is_balanced=False)
    async with serving(step, free_port()) as ports:
        ports.change(served(is_waiting=True))
        ports.change(served(is_balanced=False))
        assert not outpost.close.called
        ports.change(served(is_waiting=True, outpost=OpenNamespace(path="/dev/null", inode=1)))
        assert 1 == outpost.close.call_count
