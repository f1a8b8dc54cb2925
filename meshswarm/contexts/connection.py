"""Connect to the cluster of a client context."""

import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from pathlib import Path

from meshswarm.actions.user_folders import hosts_folder, state_home
from meshswarm.client import Client, connected
from meshswarm.contexts.files import (
    SYSTEM,
    USER,
    built_in_contexts,
    choice,
    current,
    existing,
    file_named,
)
from meshswarm.contexts.known_managers import connected_to_present
from meshswarm.contexts.line import context_in
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.mesh.peers import Peer, PeerRole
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
