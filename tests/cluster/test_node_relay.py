"""Managers pass calls and streams on to agents, for those who may ask."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from attrs import evolve

from meshswarm import __version__
from meshswarm.cluster.node_methods.method import NodeMethod
from meshswarm.cluster.node_methods.table import METHODS
from meshswarm.cluster.node_relay import NodeRelay
from meshswarm.errors import Denied, NotFound, Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import reach, serve_call, serve_stream
from meshswarm.mesh.peers import Lane, PeerRole
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.node import NodeDescription
from meshswarm.store.view import View, build_view
from tests.mesh.meeting import accepted_in_full, peer_of
from tests.support.builders import node


def only_own(_view, call):
    if call.body != call.peer.name:
        raise Denied("not yours")


@pytest.fixture(autouse=True)
def methods(monkeypatch):
    monkeypatch.setitem(METHODS, "echo", NodeMethod(check_worker=only_own))
    monkeypatch.setitem(METHODS, "for_clients", NodeMethod(need=Need(AccessRole.ADMIN)))


async def echo(request):
    return Reply(request.body, request.payloads)


async def count(_request):
    for number in range(200):
        yield Chunk(number)


@asynccontextmanager
async def cluster(version=__version__):
    """Yield the links of worker w1 to m1 and m2, and the id of worker w2, which m2 serves."""
    pairs = {name: keys.generate() for name in ("m1", "m2", "w1", "w2")}
    roles = {"m": PeerRole.MANAGER, "w": PeerRole.WORKER}
    peers = {name: peer_of(pair, name, roles[name[0]]) for name, pair in pairs.items()}
    described = NodeDescription(meshswarm_version=version)
    view = build_view(View(), nodes=[evolve(node("w2"), id=peers["w2"].id, description=described)])
    m1, m2, w1, w2 = ends = [
        Endpoint(pair, name=name, incarnation=1, listen="127.0.0.1:0", peers=[*peers.values()])
        for name, pair in pairs.items()
    ]
    async with AsyncExitStack() as stack:
        for end in ends:
            await stack.enter_async_context(end.opened())
        first = evolve(peers["m1"], address=m1.address)
        second = evolve(peers["m2"], address=m2.address)
        for manager in (m1, m2):
            NodeRelay(manager, lambda: view, manager.accepted, lambda _: second)
        serve_call(w2, "echo", echo)
        serve_stream(w2, "echo", count)
        w2.link(second).open(*Lane)
        await accepted_in_full(m2, w2)
        links = [w1.link(first), w1.link(second)]
        for link in links:
            await link.ready(30)
        yield links, w2.id


@pytest.mark.parametrize(("known", "through"), [(2, "m2"), (1, "m1")])
async def test_a_worker_reaches_another_on_the_shortest_way_that_it_has(known, through):
    async with cluster() as (managers, other):
        link = await reach(managers[:known], other)
        assert link.manager.peer.name == through
        assert await link.call("echo", "w1", [b"x"], timeout_s=30) == Reply("w1", (b"x",))
        async with link.stream("echo", "w1") as chunks:
            assert [chunk.body async for chunk in chunks] == list(range(200))


@pytest.mark.parametrize(
    ("method", "error"), [("echo", Denied), ("for_clients", Denied), ("unknown", NotFound)]
)
async def test_the_first_manager_refuses_what_the_caller_may_not_ask(method, error):
    async with cluster() as (managers, other):
        link = await reach(managers[:1], other)
        with pytest.raises(error):
            await link.call(method, "w9", timeout_s=30)


async def test_a_node_of_an_earlier_release_is_named():
    async with cluster("0.2.0") as (managers, other):
        with pytest.raises(Unavailable, match=r"w2 still runs meshswarm 0\.2\.0"):
            await reach(managers, other)
