"""Connect to the cluster of a client context."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.actions.user_folders import hosts_folder, state_home
from meshswarm.client import Client, connected, manager_peers
from meshswarm.contexts.files import (
    SYSTEM,
    USER,
    built_in_contexts,
    choice,
    current,
    existing,
    file_named,
)
from meshswarm.contexts.line import context_in
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.ids import ClusterId
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.model.roster import KnownManager, Roster
lazy from meshswarm.actions.hosts.known import route_to


def context_for(cluster_id: str, named: Path | None) -> Path | None:
    """Return a context of this cluster, for commands about the node of this host; None if there is
    none. The one that other commands use comes first, then those that `cluster init` writes."""
    files = [file for name, file in built_in_contexts().items() if name in (USER, SYSTEM)]
    if (chosen := choice()) is not None:  # a dev cluster may hide it
        files.insert(0, file_named(chosen))
    with suppress(NotFound):
        files.insert(0, named or current().file)
    for file in files:
        with suppress(MeshswarmError):  # a context that cannot be used is of no cluster
            if context_in(file).cluster.id == cluster_id:
                return file
    return None


@asynccontextmanager
async def connect_by(
    file: Path, on_wait: Callable[[str], None] = lambda why: None
) -> AsyncIterator[Client]:
    """Yield a client of the cluster of this context file. `on_wait` gets the reasons of delays."""
    context = context_in(existing(file))
    managers = [
        Peer(
            name=manager.name,
            role=PeerRole.MANAGER,
            public_key=manager.public_key,
            address=manager.address,
        )
        for manager in context.managers
    ]

    def connect(peers: Sequence[Peer]) -> AbstractAsyncContextManager[Client]:
        return connected(
            context.keys,
            name=context.client,
            managers=peers,
            on_wait=on_wait,
            addresses_file=state_home() / "addresses",
        )

    with _route_to(context.cluster.id) as route:
        async with connected_to_present(context.cluster.id, connect, managers, route) as client:
            yield client


def _route_to(cluster_id: str) -> AbstractContextManager[Callable[[str], str]]:
    """Return the way to the addresses of managers, which may be a tunnel through ssh."""
    if not os.path.exists(hosts_folder() / cluster_id):
        return nullcontext(str)
    return route_to(cluster_id)


# --- the present managers, which may differ from those in a context -------------------------------
# Managers come and go, and nobody edits the contexts of all users. So a command asks one manager
# for the others, and keeps the answer for some time. If no manager answers, the context counts.

FRESH_S = 60.0
"""How long the managers of a cluster are not asked for again."""

ASK_S = 0.5
"""How long one manager may take to name the others."""

Connect = Callable[[Sequence[Peer]], AbstractAsyncContextManager[Client]]

Route = Callable[[str], str]
"""Turns the address of a manager into the one at which this machine reaches it."""


@frozen
class Known:
    """The content of a cluster's file."""

    managers: tuple[KnownManager, ...]


class _Clients:
    """Keeps one client open, so that a command goes on with the connections of its question."""

    def __init__(self, connect: Connect, stack: AsyncExitStack) -> None:
        self._connect, self._stack = connect, stack
        self._last: tuple[Sequence[Peer], Client] | None = None

    async def of(self, managers: Sequence[Peer]) -> Client:
        """Return a client of these managers. A client of other managers is closed first."""
        if self._last is None or self._last[0] != managers:
            await self._stack.aclose()
            self._last = managers, await self._stack.enter_async_context(self._connect(managers))
        return self._last[1]


@asynccontextmanager
async def connected_to_present(
    cluster_id: ClusterId, connect: Connect, managers: Sequence[Peer], route: Route = str
) -> AsyncIterator[Client]:
    """Yield a client of the cluster's present managers. Those of the context come first."""
    async with AsyncExitStack() as stack:
        clients = _Clients(connect, stack)
        yield await clients.of(await _present(cluster_id, clients, managers, route))


async def _present(
    cluster_id: ClusterId, clients: _Clients, managers: Sequence[Peer], route: Route
) -> list[Peer]:
    def routed(peers: Iterable[Peer]) -> list[Peer]:
        return [evolve(peer, address=peer.address and route(peer.address)) for peer in peers]

    file = state_home() / "managers" / cluster_id
    known = _load(file)
    if known is None or time.time_ns() - file.stat().st_mtime_ns > 1e9 * FRESH_S:
        first = managers if known is None else merged(managers, known)
        asked = await _ask(clients, routed(first))
        # In its first moment, a restored manager still names the managers of its backup.
        if asked is None and (others := [manager for manager in managers if manager not in first]):
            asked = await _ask(clients, routed(others))
        if asked is not None:
            _save(file, asked)
            known = asked
    return routed(managers if known is None else merged(managers, known))


def doubt_managers() -> None:
    """Have the next command ask for the managers, because they may have changed."""
    for file in (state_home() / "managers").glob("*"):
        with suppress(OSError):
            os.utime(file, (0, 0))


def merged(managers: Sequence[Peer], known: Known) -> list[Peer]:
    """Return the known managers, first those that the context names.

    If none are known, return those of the context.
    """
    peers = {peer.id: peer for peer in manager_peers(known.managers)}
    first = [peers.pop(manager.id) for manager in managers if manager.id in peers]
    return [*first, *peers.values()] or list(managers)


async def _ask(clients: _Clients, managers: Sequence[Peer]) -> Known | None:
    """Ask these managers at the same time for all managers, and return the first answer. Return
    None if none of them answers: the first one may be gone for good."""
    answers: asyncio.Queue[Known | None] = asyncio.Queue()

    async def ask(link: Link) -> None:
        try:
            # On the lane of reads, so that the command needs no further handshake.
            reply = await link.call(Lane.DATA, "managers", None, timeout_s=ASK_S)
            roster = codec.decode(b"".join(reply.payloads), Roster, lenient=True)
            answers.put_nowait(Known(roster.managers))
        except MeshswarmError:
            answers.put_nowait(None)

    client = await clients.of(managers)
    async with asyncio.TaskGroup() as group:
        asked = [group.create_task(ask(link), name=link.peer.name) for link in client.links]
        try:
            async with asyncio.timeout(ASK_S):
                for _ in asked:
                    if (known := await answers.get()) is not None:
                        return known
        except TimeoutError:
            return None
        finally:
            for task in asked:
                task.cancel()
    return None


def _load(file: Path) -> Known | None:
    try:
        return codec.decode(file.read_bytes(), Known, lenient=True)
    except OSError, codec.Undecodable:
        return None


def _save(file: Path, known: Known) -> None:
    """Save the managers for the next command. If that fails, the next command asks again."""
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        temporary = file.with_suffix(f".{os.getpid()}")
        temporary.write_bytes(codec.encode(known))
        temporary.replace(file)
    except OSError:
        return
