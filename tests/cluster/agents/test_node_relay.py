"""Managers pass calls and streams on to agents, for those who may ask."""

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.cluster.agents.relay import NodeRelay, Relay
from meshswarm.errors import Conflict, Denied, NotFound, Unavailable
from meshswarm.features.disks import access as disks
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import reach, serve_call, serve_stream
from meshswarm.mesh.peers import Lane, PeerRole
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.disk_use import REMOVE_METHOD
from meshswarm.store.view import View, build_view
from tests.mesh.meeting import accepted_in_full, peer_of
from tests.support.builders import node, service, task
from tests.support.builders import view as view_of


def only_own(_view, call):
    if call.body != call.peer.name:
        raise Denied("not yours")


def only_after_entry_1(view, call):
    if view.index < 1:
        refusals = {"denied": Denied, "unavailable": Unavailable, "conflict": Conflict}
        raise refusals[call.body]("it is not under way")


def only_before_entry_1(view, _call):
    if view.index >= 1:
        raise Conflict("it is in use")


METHODS = {
    "remove": evolve(disks.METHODS[REMOVE_METHOD], check_worker=only_before_entry_1),
    "ordered": NodeMethod(check_worker=only_after_entry_1),
    "echo": NodeMethod(check_worker=only_own),
    "for_clients": NodeMethod(need=Need(AccessRole.ADMIN)),
}


async def echo(request):
    return Reply(request.body, request.payloads)


async def count(_request):
    for number in range(200):
        yield Chunk(number)


@asynccontextmanager
async def cluster(*, has_restarted=False, has_leader=True):
    """Yield the links of worker w1 to m1 and m2, and the id of worker w2, which m2 serves.

    A manager that `has_restarted` has not applied its log yet.
    """
    pairs = {name: keys.generate() for name in ("m1", "m2", "w1", "w2")}
    roles = {"m": PeerRole.MANAGER, "w": PeerRole.WORKER}
    peers = {name: peer_of(pair, name, roles[name[0]]) for name, pair in pairs.items()}
    view = build_view(View(), nodes=[evolve(node("w2"), id=peers["w2"].id)])
    views = dict.fromkeys(("m1", "m2"), View() if has_restarted else view)

    async def catch_up(name):
        if not has_leader:
            raise Unavailable("no leader")
        views[name] = evolve(view, index=1)

    m1, m2, w1, w2 = ends = [
        Endpoint(pair, name=name, incarnation=1, listen="127.0.0.1:0", peers=[*peers.values()])
        for name, pair in pairs.items()
    ]
    async with AsyncExitStack() as stack:
        for end in ends:
            await stack.enter_async_context(end.opened())
        first = evolve(peers["m1"], address=m1.address)
        second = evolve(peers["m2"], address=m2.address)
        for name, manager in (("m1", m1), ("m2", m2)):
            relay = NodeRelay(
                manager,
                partial(views.get, name),
                manager.accepted,
                lambda _: second,
                partial(catch_up, name),
            )
            relay.methods.update(METHODS)
        serve_call(w2, "echo", echo)
        serve_call(w2, "ordered", echo)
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


async def test_a_manager_that_has_just_started_does_not_deny_that_a_node_exists():
    async with cluster(has_restarted=True) as (managers, other):
        link = await reach(managers, other)
        assert await link.call("echo", "w1", timeout_s=30) == Reply("w1", ())
        with pytest.raises(NotFound, match="there is no node"):
            await reach(managers, "unknown")


@pytest.mark.parametrize("refusal", ["denied", "unavailable", "conflict"])
async def test_a_manager_that_lags_catches_up_before_it_refuses(refusal):
    async with cluster() as (managers, other):
        link = await reach(managers, other)
        assert await link.call("ordered", refusal, timeout_s=30) == Reply(refusal, ())


async def test_a_manager_that_lags_lets_nothing_be_removed_that_is_in_use_by_now():
    async with cluster() as (managers, other):
        link = await reach(managers, other)
        with pytest.raises(Conflict, match="in use"):
            await link.call("remove", None, timeout_s=30)


async def test_without_a_leader_a_manager_passes_calls_on_but_refuses_none_for_good():
    async with cluster(has_leader=False) as (managers, other):
        link = await reach(managers, other)
        assert await link.call("echo", "w1", timeout_s=30) == Reply("w1", ())
        with pytest.raises(Unavailable, match="no leader"):
            await link.call("ordered", "denied", timeout_s=30)


@pytest.mark.parametrize("method", ["logs", "pipe", "stats"])
async def test_a_manager_that_lags_finds_a_new_task_and_its_node(method):
    pairs = {name: keys.generate() for name in ("m1", "m2")}
    peers = [peer_of(pair, name, PeerRole.MANAGER) for name, pair in pairs.items()]
    m1, m2 = [
        Endpoint(pair, name=name, incarnation=1, listen="127.0.0.1:0", peers=peers)
        for name, pair in pairs.items()
    ]
    n1, web, feed = node("n1"), service("web"), SimpleNamespace(view=View())
    new = task(web, 1, n1)

    async def catch_up():
        feed.view = view_of([n1], [web], [new])

    async with m1.opened(), m2.opened():
        link = m1.link(evolve(peers[1], address=m2.address))
        to_agent = m2.link(evolve(peers[0], address=m1.address))  # m1 also plays the agent
        sessions = SimpleNamespace(link_to={n1.id: to_agent}.get)
        Relay(SimpleNamespace(feed=feed), sessions, None, m2, lambda _: None, catch_up)
        body = {"task": new.id, "node": n1.id, "pipe": "p"}
        if method == "stats":
            m1.on_call("task.stats", echo, roles={PeerRole.MANAGER})
            assert (await link.call(Lane.BULK, method, body, timeout_s=30)).body == body
        else:
            m1.on_stream(f"task.{method}", count, roles={PeerRole.MANAGER})
            async with link.stream(Lane.BULK, method, body) as chunks:
                assert [chunk.body async for chunk in chunks] == list(range(200))


async def test_an_unknown_node_is_not_found():
    async with cluster() as (managers, _):
        with pytest.raises(NotFound, match="there is no node"):
            await reach(managers, "unknown")
