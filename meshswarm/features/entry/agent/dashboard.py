"""Pass the entry's requests for the dashboard on to a manager, through a tunnel in the mesh.

The entry shares networks with other containers. So Traefik and its agent speak TLS, and both show a
certificate of an authority that exists only in the agent's memory.

*Invariant:* A connection gets a tunnel only after it has shown the certificate in Traefik's file.
"""

import asyncio
import errno
import logging
import secrets
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, suppress

from meshswarm.agent.task_record import Held
from meshswarm.cluster.clients.http_access import BUSY_PAUSE_S, INPUT, OPEN, PIECE_BYTES
from meshswarm.entry.labels import Tree
from meshswarm.entry.routing import TO_HTTPS
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.features.entry.agent.document import CHALLENGES
from meshswarm.features.entry.agent.holds import LOOPBACK, own_address_for
from meshswarm.features.entry.decide.traefik import AGENT_HOST, PING, file_text, own_router
from meshswarm.formats.linux_calls import memfd_create
from meshswarm.ids import TaskId
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Chunk
from meshswarm.model.entry import DASHBOARD_PORT
lazy from meshswarm.cluster.clients.http_authority import (
    Authority,
    new_key,
    private_pem,
    public_pem,
)

log = logging.getLogger(__name__)

TRY_S = 3.0
"""How long a manager has to open a tunnel or to take input, and Traefik for its handshake."""

MAX_REQUESTS_OF_ONE_ADDRESS = 100
"""How many requests of one caller an entry passes on at a time. Each needs a tunnel."""

RATE, BURST = 50, 200
"""How many requests of one caller an entry passes on in a second, and how many more at once."""

_UNREACHED = b"No manager answers. Your services may run all the same. Reload to try again.\n"

_REFUSAL = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nRetry-After: 5\r\n"
    b"Content-Length: %d\r\nConnection: close\r\n\r\n%b" % (len(_UNREACHED), _UNREACHED)
)


class Hop:
    """The keys for the way from Traefik to its agent: a `context` and Traefik's `transport`."""

    def __init__(self) -> None:
        authority, key = Authority(secrets.token_bytes(32)), new_key()
        self.name = f"dashboard-{secrets.token_hex(16)}"
        """The name of the transport. It is secret, since any label can name a transport."""
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        self.context.verify_mode = ssl.CERT_REQUIRED
        self.context.load_verify_locations(cadata=authority.pem.decode())
        with open(memfd_create("key"), "wb", buffering=0) as file:  # `ssl` reads only files
            file.write(authority.for_server("agent", [AGENT_HOST], now=None))
            self.context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
        certificate = authority.for_client("entry", public_pem(key)).decode()
        self.transport: Tree = {
            "servername": AGENT_HOST,
            "rootcas": [authority.pem.decode()],
            "certificates": [{"certfile": certificate, "keyfile": private_pem(key).decode()}],
            "disablehttp2": "true",
            "maxidleconnsperhost": "8",
            "forwardingtimeouts": {"dialtimeout": "3s", "idleconntimeout": "30s"},
        }


def dashboard_file(host: str, url: str, hop: Hop) -> bytes:
    """Return Traefik's file for the dashboard. Without the agent's URL, the entry answers 503.

    Its routers win over those of all services, so no stack can get a request for this host.
    """
    rule = f"Host(`{host}`)"
    plain = own_router(f"{rule} && !PathPrefix(`{CHALLENGES}`) && !Path(`{PING}`)", "noop@internal")
    secure = own_router(rule, "dashboard") | {"entrypoints": "https", "tls": "true"}
    by_address = {"ipstrategy": {"depth": "0"}}
    limit = {"amount": str(MAX_REQUESTS_OF_ONE_ADDRESS), "sourcecriterion": by_address}
    rate = {"average": str(RATE), "burst": str(BURST), "sourcecriterion": by_address}
    middlewares = {
        "dashboard-rate": {"ratelimit": rate},
        "dashboard-limit": {"inflightreq": limit},
        "dashboard-hsts": {"headers": {"stsseconds": str(180 * 86_400)}},
    }
    balancer: Tree = {"passhostheader": "true", "serverstransport": hop.name}
    http = {
        "routers": {
            "dashboard": secure | {"middlewares": [*middlewares, "retry"]},
            "dashboard-plain": plain | {"middlewares": [TO_HTTPS]},
        },
        "middlewares": middlewares,
        "services": {
            "dashboard": {"loadbalancer": balancer | ({"servers": [{"url": url}]} if url else {})}
        },
        "serverstransports": {hop.name: hop.transport},
    }
    return file_text({"http": http})


class DashboardRelay:
    """Listens only while the dashboard has an address. `links` returns those to the managers, the
    preferred one first."""

    def __init__(self, links: Callable[[], Sequence[Link]]) -> None:
        self.obstacle = ""
        """Why the agent cannot listen; empty if it can."""
        self._links = links
        self._hop: Hop | None = None
        self._servers: dict[str, asyncio.Server] = {}

    async def files(self, host: str, entries: Sequence[Held]) -> dict[TaskId, bytes]:
        """Listen for these tasks of the entry, and return the file of each. Without a host name,
        stop listening."""
        if not (host and entries):
            self.close()
            return {}
        hop = self._hop = self._hop or await asyncio.to_thread(Hop)
        urls: dict[TaskId, str] = {}
        try:
            addresses = {
                held.task_id: own_address_for(held.address or LOOPBACK) for held in entries
            }
            for address in self._servers.keys() - addresses.values():
                self._servers.pop(address).close()
            for task_id, address in addresses.items():
                urls[task_id] = await self._url_at(address, hop)
        except OSError as error:
            if not self.obstacle:
                log.warning("cannot listen for the dashboard's requests: %s", error)
            self.obstacle = f"its agent cannot listen for the dashboard's requests: {error}"
        else:
            self.obstacle = ""
        return {x.task_id: dashboard_file(host, urls.get(x.task_id, ""), hop) for x in entries}

    def close(self) -> None:
        """Stop listening, and end all connections."""
        self.obstacle = ""
        while self._servers:
            _, server = self._servers.popitem()
            server.close()
            server.abort_clients()

    async def _url_at(self, address: str, hop: Hop) -> str:
        async def listening(port: int) -> asyncio.Server:
            return await asyncio.start_server(
                self._serve, address, port, ssl=hop.context, ssl_handshake_timeout=TRY_S
            )

        if address not in self._servers:
            try:
                self._servers[address] = await listening(
                    0 if address == LOOPBACK else DASHBOARD_PORT
                )
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                self._servers[address] = await listening(0)  # another node has the port
        return f"https://{address}:{self._servers[address].sockets[0].getsockname()[1]}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass bytes on until one end closes. Traefik then opens a new connection by itself."""
        name = secrets.token_hex(16)
        async with AsyncExitStack() as stack:
            stack.callback(writer.close)
            try:
                link, chunks = await self._opened(name, stack)
            except Unavailable as error:
                log.debug("%s: %s", error.message, "; ".join(error.details))
                await _refuse(reader, writer)
                return
            async with asyncio.TaskGroup() as both:
                down = both.create_task(_pass_down(chunks, writer), name="from the manager")
                up = both.create_task(_pass_up(reader, link, name, down), name="to the manager")
                down.add_done_callback(lambda _: up.cancel())

    async def _opened(self, name: str, stack: AsyncExitStack) -> tuple[Link, AsyncIterator[Chunk]]:
        """Open a tunnel to the first manager that takes it. Raises `Unavailable`."""
        reasons = []
        for link in sorted(self._links(), key=lambda link: not link.is_up):
            try:
                async with AsyncExitStack() as attempt, asyncio.timeout(TRY_S):
                    chunks = await attempt.enter_async_context(link.stream(Lane.BULK, OPEN, name))
                    await anext(chunks)
                    stack.push_async_exit(attempt.pop_all())
            except (MeshswarmError, TimeoutError, StopAsyncIteration) as error:
                reasons.append(f"{link.peer.name}: {error!r}")
            else:
                return link, chunks
        raise Unavailable("no manager opens a tunnel for the dashboard", details=reasons)


async def _refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer once the request has come. Traefik would discard an earlier answer."""
    with suppress(OSError):
        async with asyncio.timeout(TRY_S):
            await reader.read(PIECE_BYTES)
            writer.write(_REFUSAL)


async def _pass_up(
    reader: asyncio.StreamReader, link: Link, name: str, down: asyncio.Task[None]
) -> None:
    with suppress(OSError, MeshswarmError):  # either end is gone, so the connection ends
        try:
            while data := await reader.read(PIECE_BYTES):
                while data:
                    reply = await link.call(Lane.BULK, INPUT, name, (data,), timeout_s=TRY_S)
                    if data := data[int(str(reply.body)) :]:
                        await asyncio.sleep(BUSY_PAUSE_S)
        except NotFound:
            return  # the server reads no more, and its last answer is still on the way
    down.cancel()


async def _pass_down(chunks: AsyncIterator[Chunk], writer: asyncio.StreamWriter) -> None:
    with suppress(OSError, MeshswarmError):  # either end is gone, so the connection ends
        async for chunk in chunks:
            writer.write(b"".join(chunk.payloads))
            await writer.drain()
