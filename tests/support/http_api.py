"""The HTTP server of a real manager, in the test's process. There are no agents."""

import asyncio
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
from tests.support.managers import Manager, until
from tests.support.patience import PATIENCE_S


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
        agent=settings.AgentSection(),
        http=settings.HttpSection(**http),
        store=settings.StoreSection(),
        log=settings.LogSection(),
        peers=(row,),
    )


@asynccontextmanager
async def serving(manager: Manager, **http: Any) -> AsyncIterator[Backend]:
    """Run the HTTP server of this manager. Its socket is `backend.settings.http_socket`."""
    await until(lambda: manager.seat is not None)
    with tempfile.TemporaryDirectory(prefix="http-") as folder:  # a socket's path must be short
        own = settings_of(manager, Path(folder), **http)
        backend = Backend(own, manager.seat, manager.endpoint)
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
