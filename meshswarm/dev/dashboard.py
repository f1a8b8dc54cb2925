"""Give a dev cluster one address for its dashboard, which outlives the loss of any node."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from meshswarm.actions.clients import new_link
from meshswarm.api import sockets
from meshswarm.api.forwarding import Forwarder, link_at, listening
from meshswarm.client import Client
from meshswarm.contexts.connection import connect_by
from meshswarm.dev.layout import Layout
from meshswarm.errors import MeshswarmError
from meshswarm.model.credential import CredentialKind
from meshswarm.settings import HOST_SOCKET


@asynccontextmanager
async def forwarding(layout: Layout, tell: Callable[[str], None]) -> AsyncIterator[None]:
    """Forward a free port to the managers while the block runs, and note it in the layout."""
    failure: Exception | None = None
    with listening() as listener:
        layout.dashboard_port.write_text(f"{listener.getsockname()[1]}\n", encoding="ascii")
        async with asyncio.TaskGroup() as parts:
            task = parts.create_task(_forward(layout, listener, tell), name="dashboard")
            try:
                yield
            except Exception as error:  # noqa: BLE001 - raised again below, outside the group
                failure = error
            finally:
                task.cancel()
                layout.dashboard_port.unlink(missing_ok=True)
    if failure is not None:
        raise failure


async def _forward(layout: Layout, listener: socket.socket, tell: Callable[[str], None]) -> None:
    await sockets.readable(listener)  # connect only if somebody wants the dashboard
    try:
        async with connect_by(layout.client) as client:
            await Forwarder(client, tell).serve(listener)
    except MeshswarmError as error:
        tell(f"the dashboard is not available: {error.message}")
        listener.close()


async def entrances(client: Client, layout: Layout) -> list[str]:
    """Return a line with a link to the dashboard, and one with the socket for Docker's tools.

    The link can be opened many times. It replaces that of the cluster's last start.
    """
    port = int(layout.dashboard_port.read_text(encoding="ascii"))
    try:
        line = link_at(port, await new_link(client, CredentialKind.STANDING_LINK))
    except MeshswarmError as error:
        line = f"{error.message}; try `meshswarm dashboard`"
    path = layout.nodes()[0].state / HOST_SOCKET.name
    return [f"dashboard: {line}", f"docker -H unix://{path}"]
