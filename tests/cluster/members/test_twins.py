"""Two processes of one worker, each with another manager."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from attrs import evolve

from meshswarm.cluster.agents import sessions
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.errors import Conflict, Unavailable
from meshswarm.formats import codec
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk
from meshswarm.mesh.shared_state import DropCause
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.store.assignments import SessionHello
from meshswarm.store.commands import RegisterNode
from tests.mesh.meeting import eventually
from tests.support.lag import PATIENT, leader_and_laggard
from tests.support.managers import Manager, managers
from tests.support.patience import PATIENCE_S

PAIR = keys.generate()
WORKER = Peer(name="w1", role=PeerRole.WORKER, public_key=PAIR.public)


@pytest.fixture(autouse=True)
def _patience(monkeypatch):
    monkeypatch.setattr(sessions, "LIVES_S", PATIENCE_S)
    monkeypatch.setattr(sessions, "UNREPORTED_S", PATIENCE_S)


@asynccontextmanager
async def _process(
    incarnation: int, manager: Manager, reported: list[Conflict], known: Manager | None = None
) -> AsyncIterator[AsyncIterator[Chunk]]:
    """A worker process that asks this manager for a session. `reported` is why it must end.

    It is connected to the manager `known` before.
    """
    registration = RegisterNode(
        node_id=PAIR.id,
        name="w1",
        role=NodeRole.WORKER,
        address="",
        incarnation=incarnation,
        labels={},
        description=NodeDescription(),
    )
    hello = codec.unstructure(SessionHello(registration=registration))
    endpoint = Endpoint(PAIR, name="w1", incarnation=incarnation, peers=[manager.peer])
    endpoint.on_fenced(reported.append)
    async with endpoint.opened():
        if known is not None:
            before = endpoint.link(known.peer)
            before.open(Lane.CONTROL)
            await eventually(lambda: before.is_up)
        link = endpoint.link(manager.peer)
        async with link.stream(Lane.DATA, "session.open", hello) as chunks:
            yield chunks


@pytest.mark.parametrize("is_reported", [True, False])
async def test_a_copy_of_a_worker_that_lives_is_refused_by_a_manager_that_lags(
    tmp_path, is_reported
):
    async with managers(tmp_path, settings=PATIENT, clients=(WORKER,)) as cluster:
        first, second = await leader_and_laggard(cluster)
        real, copied, later = list[Conflict](), list[Conflict](), list[Conflict]()
        async with _process(1, first, real) as session:
            await anext(session)
            await eventually(lambda: _server(second) == first.keys.id)
            if not is_reported:
                second.manager_node.sessions._heard.server_of = lambda _: None
            async with _process(2, second, copied) as copy:
                with pytest.raises(Unavailable):
                    await anext(copy)
                await eventually(lambda: copied)
            assert copied[0].message.startswith("node `w1` runs already, elsewhere")
            manager_node = first.manager_node
            assert manager_node is not None
            assert 1 == manager_node.driver.feed.view.nodes[PAIR.id].incarnation
        async with _process(3, second, later) as session:
            await anext(session)
        assert [] == [*real, *later]


async def test_a_worker_that_restarts_is_not_taken_for_its_own_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its earlier manager knows the new process already, and the next one still the old session."""
    async with managers(tmp_path, clients=(WORKER,)) as cluster:
        await eventually(lambda: cluster.leader)
        first, second, _ = cluster.members
        reported = list[Conflict]()
        async with _process(1, first, reported) as session:
            await anext(session)
        assert second.manager_node is not None
        heard = second.manager_node.sessions._heard  # the news of the session's end is on its way
        monkeypatch.setattr(heard, "server_of", lambda _: first.keys.id)
        async with _process(2, second, reported, known=first) as session:
            await anext(session)
        assert [] == reported


async def test_a_manager_that_lags_serves_no_process_that_was_replaced(tmp_path):
    async with managers(tmp_path, settings=PATIENT, clients=(WORKER,)) as cluster:
        first, second = await leader_and_laggard(cluster)
        for incarnation in (1, 2):
            await second.read()
            async with _process(incarnation, first, []) as session:
                await anext(session)
        async with _process(1, second, []) as session:
            with pytest.raises(Conflict, match="a newer process of node w1 has registered"):
                await anext(session)


@asynccontextmanager
async def _connected(incarnation, manager, reported):
    """Yield the link of a worker process that has dialed this manager, but has no session."""
    endpoint = Endpoint(PAIR, name="w1", incarnation=incarnation, peers=[manager.peer])
    endpoint.on_fenced(reported.append)
    async with endpoint.opened():
        link = endpoint.link(manager.peer)
        link.open(Lane.CONTROL)
        yield link


async def test_a_copy_that_reaches_a_manager_first_does_not_end_the_original(tmp_path):
    async with managers(tmp_path, 1, PATIENT, clients=(WORKER,)) as cluster:
        manager, ended = await cluster.leads(), []
        site = manager.endpoint._site
        copy_ends = asyncio.Event()

        async def copy():
            async with _connected(2, manager, []):
                await copy_ends.wait()

        cluster.tasks.create_task(copy())
        await eventually(lambda: manager.endpoint.accepted(PAIR.id))
        async with _connected(1, manager, ended) as link:
            await eventually(lambda: site.faults.counts[DropCause.FENCED])
            copy_ends.set()
            await eventually(lambda: not site.has_dialed(PAIR.id))
            assert [] == ended
            await link.call(Lane.DATA, "applied", None, timeout_s=PATIENCE_S)
        assert [] == ended


async def test_a_copy_is_refused_while_the_original_is_between_sessions(tmp_path):
    async with managers(tmp_path, settings=PATIENT, clients=(WORKER,)) as cluster:
        first, second = await leader_and_laggard(cluster)
        async with _process(1, second, []) as session:
            await anext(session)
        async with _connected(1, first, []):
            await eventually(lambda: first.endpoint.accepted(PAIR.id))
            async with _process(2, second, refused := []) as copy:
                with pytest.raises(Unavailable):
                    await anext(copy)
                await eventually(lambda: refused)
        assert "runs already" in refused[0].message


async def test_a_manager_that_has_just_started_waits_for_the_original(tmp_path, monkeypatch):
    monkeypatch.setattr(sessions, "REDIAL_S", PATIENCE_S)
    settings = evolve(PATIENT, liveness=LivenessPolicy(suspect_ms=600_000, down_ms=900_000))
    async with managers(tmp_path, 1, settings, clients=(WORKER,)) as cluster:
        manager, ended, refused = await cluster.leads(), [], []
        async with _process(1, manager, ended) as session:
            await anext(session)
        await eventually(lambda: not manager.endpoint._site.has_dialed(PAIR.id))
        async with _process(2, manager, refused, known=manager):
            await asyncio.sleep(0.2)  # long enough to register
            async with _process(1, manager, ended) as session:
                await anext(session)
                await eventually(lambda: refused)
        assert ([], 1) == (ended, (await manager.read()).nodes[PAIR.id].incarnation)


async def test_a_process_that_was_replaced_in_its_absence_ends(tmp_path):
    async with managers(tmp_path, settings=PATIENT, clients=(WORKER,)) as cluster:
        first, second = await leader_and_laggard(cluster)
        first.endpoint.lives, ended = AsyncMock(return_value=False), []
        async with _process(1, first, []) as old:
            await anext(old)
            async with _process(2, second, []) as new:
                await anext(new)
                await first.read()
                first.manager_node.sessions._on_heartbeat(WORKER, [1, 1], ())
                await eventually(lambda: PAIR.id not in first.manager_node.sessions.serving)
        async with _connected(1, second, ended):
            await eventually(lambda: ended)
        assert ended[0].message.endswith("runs, and is newer")


async def test_a_manager_that_stalls_does_not_take_a_process_for_dead(tmp_path):
    async with managers(tmp_path, 1, PATIENT, clients=(WORKER,)) as cluster:
        manager = await cluster.leads()
        async with _process(1, manager, []) as session:
            await anext(session)
            asyncio.get_running_loop().call_soon(time.sleep, 3.1)
            assert await manager.endpoint.lives(PAIR.id, 3.0)


def _server(manager: Manager) -> object:
    assert manager.manager_node is not None
    return manager.manager_node.sessions._heard.server_of(PAIR.id)
