"""The HTTP server of a real manager, in the test's process. There are no agents."""

import asyncio
import secrets
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx2

from meshswarm import settings
from meshswarm.api.backend import Backend
from meshswarm.api.server import HttpServer
from meshswarm.ids import ClusterId
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access
from meshswarm.model.credential import CredentialKind, digest_of
from meshswarm.store.topics.credentials import PutCredential
from meshswarm.store.topics.members import PutClientKey
from tests.support.managers import Manager, until
from tests.support.patience import PATIENCE_S

ADMIN = Access()

ENGINE_SOCKET = "engine.sock"
"""Where in its data directory the manager looks for its engine. A test may serve one there."""


def settings_of(manager: Manager, data_dir: Path, **http: Any) -> settings.Settings:
    """The settings of a manager of `tests.support.managers`, with these keys in `[http]`."""
    row = settings.PeerRow(
        name=manager.name, public_key=manager.keys.public, address=manager.address or ""
    )
    return settings.Settings(
        cluster=settings.ClusterSection(id=ClusterId("test")),
        node=settings.NodeSection(name=manager.name, data_dir=data_dir),
        mesh=settings.MeshSection(),
        raft=settings.RaftSection(),
        liveness=settings.LivenessSection(),
        scheduling=settings.SchedulingSection(),
        agent=settings.AgentSection(docker_host=f"unix://{data_dir}/{ENGINE_SOCKET}"),
        http=settings.HttpSection(**http),
        store=settings.StoreSection(),
        log=settings.LogSection(),
        peers=(row,),
    )


@asynccontextmanager
async def serving(manager: Manager, **http: Any) -> AsyncIterator[Backend]:
    """Run the HTTP server of this manager. Its socket is `backend.settings.http_socket`."""
    await until(manager.has_members)
    with tempfile.TemporaryDirectory(prefix="http-") as folder:  # a socket's path must be short
        own = settings_of(manager, Path(folder), **http)
        backend = Backend(own, manager.manager_node, manager.endpoint)
        async with asyncio.TaskGroup() as tasks:
            server = tasks.create_task(HttpServer(backend).run())
            await asyncio.sleep(0)
            await asyncio.sleep(0)  # the server starts its listeners, then they open their sockets
            try:
                yield backend
            finally:
                server.cancel()


def on_socket(backend: Backend) -> httpx2.AsyncClient:
    """An HTTP client for the manager's Unix socket."""
    transport = httpx2.AsyncHTTPTransport(uds=str(backend.settings.http_socket))
    return httpx2.AsyncClient(transport=transport, base_url="http://manager", timeout=PATIENCE_S)


def free_address() -> str:
    """An address on loopback for `serving(manager, listen=...)`."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


async def new_client(manager: Manager, name: str, access: Access = ADMIN) -> Peer:
    """Add a client to the cluster."""
    public_key = keys.generate().public
    await manager.propose(PutClientKey(name=name, public_key=public_key, access=access))
    return Peer(name=name, role=PeerRole.CLIENT, public_key=public_key, access=access)


async def new_secret(manager: Manager, client: Peer, kind: CredentialKind) -> str:
    """Give the client a token or a link. A browser logs in at `/login/SECRET` with a link."""
    secret = secrets.token_urlsafe()
    digest = digest_of(secret.encode())
    await manager.propose(PutCredential(member_id=client.id, kind=kind, digest=digest))
    return secret


async def login_path(manager: Manager, name: str, access: Access = ADMIN) -> str:
    """Add a client, and return the path at which one browser logs in as that client."""
    client = await new_client(manager, name, access)
    return f"/login/{await new_secret(manager, client, CredentialKind.LINK)}"
