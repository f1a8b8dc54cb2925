"""Which builds a manager passes on, and which ones a node accepts."""

from contextlib import AsyncExitStack, aclosing
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.disk_space import Disk, DiskSpace
from meshswarm.agent.settings import AgentSettings
from meshswarm.cluster.agents.node_method import NodeCall
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.features.builds.agent import server
from meshswarm.features.builds.agent.server import BuildServer
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.mesh.requests import Request
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.build import MAX_BUILDS, MAX_CONTEXT_BYTES, PUT, RUN, BuildRequest, Recipe
from meshswarm.model.service import RuntimeKind
from meshswarm.node.leader_features import METHODS
from meshswarm.store.view import View

ACCESS = Access(role=AccessRole.DEPLOY, stacks=("shop",))
PEER = Peer(name="ci", public_key=b"a" * 40, role=PeerRole.CLIENT, access=ACCESS)


def request(stack: str = "shop", network: str = "", size: int = 4) -> Request:
    recipe = Recipe(names=("app",), network=network)
    asked = BuildRequest(stack=stack, recipe=recipe, context_bytes=size)
    return Request(PEER, RUN, codec.unstructure(asked))


@pytest.fixture
def node(tmp_path: Path) -> BuildServer:
    host, runtimes = f"unix://{tmp_path}/none", (RuntimeKind.DOCKER,)
    settings = AgentSettings(runtimes=runtimes, docker_host=host, forbid=("network_mode",))
    disk = Disk(path=tmp_path, device=1, free_bytes=MAX_CONTEXT_BYTES, total_bytes=4 << 30)
    return BuildServer(settings, tmp_path, DiskSpace(settings, "n", tmp_path, lambda _: disk))


def test_only_clients_that_may_deploy_the_stack_build():
    call = NodeCall(peer=PEER, node_id=NodeId("n"), method=RUN, body=request().body)
    METHODS[RUN].check(View(), call)
    for other in (
        evolve(call, body=request("bank").body),
        evolve(call, body=request(network="host").body),
        evolve(call, peer=evolve(PEER, access=Access(role=AccessRole.VIEW))),
        evolve(call, peer=evolve(PEER, role=PeerRole.WORKER)),
    ):
        with pytest.raises(Denied):
            METHODS[RUN].check(View(), other)


async def test_a_node_refuses_what_it_forbids_or_has_no_space_for(node):
    for asked, words in (
        (request(network="host"), "forbids network_mode"),
        (request(size=MAX_CONTEXT_BYTES + 1), "at most 2 GiB"),
        (request(size=MAX_CONTEXT_BYTES), "too little disk space"),
    ):
        with pytest.raises(MeshswarmError, match=words):
            await anext(node.run(asked))


async def test_builds_are_limited_and_leave_nothing(node, tmp_path, monkeypatch):
    monkeypatch.setattr(server, "IDLE_S", 0)
    async with AsyncExitStack() as streams:
        for _ in range(MAX_BUILDS):
            stream = await streams.enter_async_context(aclosing(node.run(request())))
            piece = Request(PEER, PUT, (await anext(stream)).body | {"offset": 0}, (b"12345",))
        with pytest.raises(Unavailable, match="busy"):
            await anext(node.run(request()))
        with pytest.raises(Invalid, match="larger than announced"):
            await node.put(piece)
        with pytest.raises(Unavailable, match="nothing of the context came"):
            await anext(stream)
    with pytest.raises(NotFound):
        await node.put(piece)
    with pytest.raises(MeshswarmError, match="engine does not answer"):
        _ = [chunk async for chunk in node.run(request(size=0))]
    assert not list(tmp_path.iterdir())
