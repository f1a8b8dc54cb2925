"""Nodes and clients before release 0.6 are refused, and clients of 0.6 keep working."""

import asyncio

import pytest
from attrs import evolve

from meshswarm.client import connected
from meshswarm.cluster.agents.sessions import BEAT
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.errors import Conflict, Denied, Unavailable
from meshswarm.formats import codec
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Reply
from meshswarm.model.network import Wire
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.model.roster import JoinRequest
from meshswarm.node import joining
from meshswarm.node.start import refuse_old_managers
from meshswarm.store.assignments import SessionHello
from meshswarm.store.commands import RegisterNode, encode_command
from meshswarm.store.view import Table
from tests.support.managers import managers
from tests.support.patience import PATIENCE_S

WORKER_KEYS, CLIENT_KEYS = keys.generate(), keys.generate()
WORKER = Peer(name="w1", role=PeerRole.WORKER, public_key=WORKER_KEYS.public)
CLIENT = Peer(name="ops", role=PeerRole.CLIENT, public_key=CLIENT_KEYS.public)


def registration(version):
    return RegisterNode(
        node_id=WORKER.id,
        name="w1",
        role=NodeRole.WORKER,
        address="",
        incarnation=1,
        labels={},
        description=NodeDescription(meshswarm_version=version),
    )


def worker_of(cluster):
    return Endpoint(WORKER_KEYS, name="w1", incarnation=1, peers=cluster.peers()).opened()


async def open_session(link, version):
    hello = codec.unstructure(SessionHello(registration=registration(version)))
    async with link.stream(Lane.DATA, "session.open", hello) as chunks:
        await anext(chunks)


async def test_a_node_registers_only_from_release_0_6_on(tmp_path):
    refusal = r"w1 runs meshswarm 0\.5\.13.*`meshswarm cluster upgrade`"
    async with managers(tmp_path, 1, clients=(WORKER,)) as cluster:
        leader = await cluster.leads()
        async with worker_of(cluster) as endpoint:
            link = endpoint.link(leader.peer)
            with pytest.raises(Denied, match=refusal):
                await open_session(link, "0.5.13")
            proposal = [encode_command(registration("0.5.13")), None]
            with pytest.raises(Denied, match=refusal):
                await link.call(Lane.DATA, "propose", proposal, timeout_s=PATIENCE_S)
            assert WORKER.id not in (await leader.read()).nodes
            await open_session(link, "0.6.0")
            assert WORKER.id in (await leader.read()).nodes


@pytest.mark.parametrize(
    ("versions", "is_refused"),
    [(["0.5.13", "0.4.0"], True), (["0.5.13", "0.6.0"], False), (["0.6.0", "0.6.0"], False)],
)
async def test_a_node_does_not_start_if_all_managers_are_too_old(
    tmp_path, monkeypatch, versions, is_refused
):
    async with managers(tmp_path, 2, clients=(WORKER,)) as cluster:
        await cluster.leads()
        answers = iter(versions)

        def with_version(body):
            return body | {"version": next(answers)} if isinstance(body, dict) else body

        monkeypatch.setattr(
            "meshswarm.cluster.clients.rpc_handlers.Reply",
            lambda body, *payloads: Reply(with_version(body), *payloads),
        )
        async with worker_of(cluster) as endpoint:
            if is_refused:
                with pytest.raises(Conflict, match=r"runs meshswarm 0\.[45].*go-back"):
                    await refuse_old_managers(endpoint, cluster.peers())
            else:
                await refuse_old_managers(endpoint, cluster.peers())
        assert [] == list(answers)


async def test_a_node_starts_if_no_manager_answers(tmp_path, monkeypatch):
    monkeypatch.setattr("meshswarm.node.start.STATUS_S", 0.01)
    async with managers(tmp_path, 1, clients=(WORKER,)) as cluster:
        await (await cluster.leads()).stop()
        async with worker_of(cluster) as endpoint:
            assert await refuse_old_managers(endpoint, cluster.peers()) is None


@pytest.mark.parametrize(("call", "body"), [("read", {"tables": []}), ("rows", {"keys": []})])
async def test_a_client_before_0_6_is_told_to_upgrade(tmp_path, call, body):
    of_0_5 = body | {"knows_fetched": True, "knows_vitals": True}
    async with managers(tmp_path, 1, clients=(CLIENT,)) as cluster:
        await cluster.leads()
        async with connected(CLIENT_KEYS, name="ops", managers=cluster.peers()) as client:
            with pytest.raises(Denied, match="upgrade meshswarm on this machine"):
                await client.call(Lane.DATA, call, of_0_5)
            assert (await client.call(Lane.DATA, call, of_0_5 | {"knows_problems": True})).payloads


async def test_a_client_of_0_6_gets_rows_without_the_attributes_that_it_lacks(tmp_path):
    of_0_6 = {"knows_fetched": True, "knows_vitals": True, "knows_problems": True}
    bodies = {"read": {"tables": ["nodes"]}, "rows": {"keys": [["nodes", WORKER.id]]}}
    described = NodeDescription(meshswarm_version="0.7.0", wire=Wire(lacks_wireguard=True))
    async with managers(tmp_path, 1, clients=(CLIENT, WORKER)) as cluster:
        leader = await cluster.leads()
        await leader.propose(evolve(registration("0.7.0"), description=described))
        async with connected(CLIENT_KEYS, name="ops", managers=[leader.peer]) as client:
            assert (await client.read(Table.NODES)).nodes[WORKER.id].description == described
            for call, body in bodies.items():
                reply = await client.call(Lane.DATA, call, body | of_0_6)
                assert b"0.7.0" in b"".join(reply.payloads)
                assert b"lacks_wireguard" not in b"".join(reply.payloads)


async def test_a_node_registers_its_new_fields_once_the_last_manager_is_upgraded(tmp_path):
    described = NodeDescription(meshswarm_version="0.7.0", wire=Wire(lacks_wireguard=True))
    hello = SessionHello(registration=evolve(registration("0.7.0"), description=described))
    async with managers(tmp_path, 1, clients=(WORKER,)) as cluster, worker_of(cluster) as endpoint:
        leader = await cluster.leads()
        link = endpoint.link(leader.peer)
        own = {"node_id": leader.peer.id, "name": leader.name, "role": NodeRole.MANAGER}
        await leader.propose(evolve(registration("0.6.0"), **own))
        async with link.stream(Lane.DATA, "session.open", codec.unstructure(hello)) as chunks:
            await anext(chunks)
            assert (await leader.read()).nodes[WORKER.id].description != described
            await leader.propose(evolve(registration("0.7.0"), **own, incarnation=2))
            async with asyncio.timeout(PATIENCE_S):
                while not link.notify(Lane.CONTROL, BEAT, [1, 1]):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                with pytest.raises(Unavailable, match="registers again"):
                    await anext(chunks)
        async with link.stream(Lane.DATA, "session.open", codec.unstructure(hello)) as chunks:
            await anext(chunks)
        assert (await leader.read()).nodes[WORKER.id].description == described


async def test_a_host_of_an_earlier_release_joins_only_as_a_worker(tmp_path):
    async with managers(tmp_path, 1) as cluster:
        leader = await cluster.leads()

        async def join(role):
            token = TokenContent.new([leader.peer])
            await leader.propose(token.command(role))
            request = JoinRequest(
                token_id=token.id, secret=token.secret, name="new", address="127.0.0.1:1"
            )
            return await joining._ask(token, keys.generate(), request, PATIENCE_S)

        with pytest.raises(Denied, match="new runs an earlier release"):
            await join(NodeRole.MANAGER)
        assert (await join(NodeRole.WORKER)).roster.role is NodeRole.WORKER
