"""Answer the DNS queries of tasks over UDP and TCP, as `network.dns` decides."""

import asyncio
import contextlib
import os
import random
import socket
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.agent.network import programs
from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.sockets import Acceptor, Sender, UdpReceiver
from meshswarm.formats.text_codes import IN_CONTAINER
from meshswarm.model.network import Protocol
from meshswarm.network import dns
from meshswarm.network.dns import AskEngine, Decision, Relay, Reply
from meshswarm.network.served import DNS_PORT, ENGINES_RESOLVER, OUTPOST, OpenNamespace, Served

HOLD_S = 3.0
"""How long an answer with virtual addresses waits for the asker's rules."""

IDLE_S = 10.0
"""How long a TCP client may take to send a query, or to read an answer."""

MAX_PENDING, MAX_PENDING_OF_TASK = 1_024, 256
"""How many waiting queries and TCP connections there may be, in all and from one address."""

HEAD_START_S = 0.5
"""How long a server may be silent before the next one is asked as well."""

TIMEOUT_S = 3.5
"""How long all servers together may take. Docker's embedded resolver waits 4 s for us."""

ENGINE = (ENGINES_RESOLVER, 53)


class Upstream:
    """The name servers of the host, and the way to ask any server."""

    def __init__(self, resolv_conf: Path = Path("/etc/resolv.conf"), port: int = 53) -> None:
        self._resolv_conf = resolv_conf
        self._port = port
        self._version: tuple[int, ...] = ()
        self._servers: tuple[str, ...] = ()

    def host_servers(self) -> tuple[str, ...]:
        """Return the servers in resolv.conf. Without any, that is this host, as in libc."""
        try:
            status = self._resolv_conf.stat()
            version = (status.st_ino, status.st_ctime_ns, status.st_size)
            if version != self._version:
                self._servers = dns.name_servers_in(self._resolv_conf.read_text(errors="replace"))
                self._version = version
        except OSError as error:
            sockets.warn("cannot read the host's name servers: %s", error)
        return self._servers or ("127.0.0.1",)

    async def ask(self, servers: Sequence[str], query: bytes, *, is_tcp: bool) -> bytes | None:
        """Return the first useful response of these servers; None if there is none in time."""
        ours = os.urandom(2) + query[2:]  # the asker's id may be easy to guess (RFC 5452)
        left = list(servers)
        response = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
                asking: set[asyncio.Task[bytes | None]] = set()
                while response is None and (left or asking):
                    if left:
                        one = self._ask_one(left.pop(0), ours, is_tcp)
                        asking.add(group.create_task(one, name="name server"))
                    done, asking = await asyncio.wait(
                        asking, timeout=HEAD_START_S, return_when=asyncio.FIRST_COMPLETED
                    )
                    response = next(filter(None, (task.result() for task in done)), None)
                for task in asking:
                    task.cancel()
        if response is None:
            sockets.warn("no answer from the name servers %s", ", ".join(servers))
            return None
        return query[:2] + response[2:]

    async def _ask_one(self, server: str, query: bytes, is_tcp: bool) -> bytes | None:
        kind = socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM
        try:
            with socket.socket(sockets.family_of(server), kind | socket.SOCK_NONBLOCK) as link:
                return await _exchange(link, (server, self._port), query)
        except (OSError, UnicodeError) as error:  # the latter for the zone of an IPv6 address
            sockets.warn("cannot ask the name server %s: %s", server, error)
            return None


async def _exchange(link: socket.socket, server: tuple[str, int], query: bytes) -> bytes | None:
    """Return the server's response; None if it says that it has failed. Raises `OSError`."""
    loop, is_tcp = asyncio.get_running_loop(), link.type == socket.SOCK_STREAM
    await loop.sock_connect(link, server)
    await loop.sock_sendall(link, framed(query) if is_tcp else query)
    while True:
        if is_tcp:
            response = await read_framed(link)
        else:
            response = await loop.sock_recv(link, sockets.DATAGRAM_BYTES)
        if dns.is_answer_to(query, response):
            return None if dns.is_failure(response) else response
        await asyncio.sleep(0)


def framed(message: bytes) -> bytes:
    """Return a message as it is sent over TCP (RFC 1035 section 4.2.2)."""
    return len(message).to_bytes(2) + message


async def read_framed(connection: socket.socket) -> bytes:
    """Read one message from a TCP connection."""
    length = int.from_bytes(await sockets.read_exactly(connection, 2))
    return await sockets.read_exactly(connection, length)


class Resolver:
    """Answers queries from the latest `Served`."""

    def __init__(self, group: asyncio.TaskGroup, upstream: Upstream | None = None) -> None:
        self._group = group
        self._upstream = upstream or Upstream()
        self._served = Served()
        self._changed = asyncio.Event()
        self._pending: Counter[str] = Counter()
        self._namespaces: dict[str, OpenNamespace] = {}
        self._outposts: dict[str, Outpost] = {}
        """By `Asker.first_address`, like the namespaces that should have one."""
        self._at_engines: set[bytes] = set()
        """The signatures of our open queries. An engine may pass them on, which leads back here."""

    def change(self, served: Served) -> None:
        """Take new names, and decide again about the answers that are held."""
        self._served = served = self._with_unseen(served)
        self._changed.set()
        self._changed = asyncio.Event()
        self._namespaces = {x.first_address: x.outpost for x in served.askers.values() if x.outpost}
        for address, outpost in list(self._outposts.items()):
            if (wanted := self._namespaces.get(address)) is None or wanted.inode != outpost.inode:
                self._outposts.pop(address).close()
        self.open_outposts()

    def _with_unseen(self, served: Served) -> Served:
        """Keep the outposts in containers that a new agent has not found yet.

        That of an ended `pre_start` step stays until the task's next container has one.
        """
        kept = {}
        for address, known in self._served.askers.items():
            if known.outpost and not known.copy_at and known.first_address in self._outposts:
                new = served.askers.get(address)
                if new and not new.outpost and (new.is_waiting or not new.is_balanced):
                    kept[address] = new.walled(known.outpost)
        return evolve(served, askers={**served.askers, **kept}) if kept else served

    def open_outposts(self) -> str:
        """Open the outposts that are missing. Return why one cannot be opened, or ""."""
        failure = ""
        for address in sorted(self._namespaces.keys() - self._outposts.keys()):
            try:
                self._outposts[address] = Outpost(
                    self._namespaces[address],
                    partial(self.take_datagram, source=address),
                    partial(self.take_connection, source=address),
                )
            except OSError as error:
                failure = f"{error.strerror or error}, {IN_CONTAINER} {address}"
        return failure

    def take_datagram(
        self, receiver: UdpReceiver, query: bytes, sender: Sender, source: str = ""
    ) -> None:
        """Answer a query over UDP. Known names are answered even while too many queries wait."""
        source = source or sender.source[0]
        decision = self._decide(source, query, is_tcp=False)
        if decision is None:
            return
        if (not isinstance(decision, Reply) or decision.is_early) and self._admits(source):
            self._begin(source, self._reply_later(receiver, query, sender, source))
        else:
            data = decision.data if isinstance(decision, Reply) else decision.failure
            receiver.reply(data, sender)

    def take_connection(
        self, connection: socket.socket, address: tuple[str, int], source: str = ""
    ) -> None:
        """Answer the queries on a new TCP connection."""
        source = source or address[0]
        if dns.asker_at(self._served, source) is not None and self._admits(source):
            self._begin(source, self._converse(connection, source))
        else:
            sockets.reset(connection)

    def _admits(self, source: str) -> bool:
        if self._pending[source] < MAX_PENDING_OF_TASK and self._pending.total() < MAX_PENDING:
            return True
        sockets.warn("too many queries wait, %d of them from %s", self._pending[source], source)
        return False

    def _begin(self, source: str, work: Coroutine[None, None, None]) -> None:
        def release(_: object) -> None:
            self._pending[source] -= 1
            if not self._pending[source]:
                del self._pending[source]

        self._pending[source] += 1
        self._group.create_task(work, name="query").add_done_callback(release)

    async def _reply_later(
        self, receiver: UdpReceiver, query: bytes, sender: Sender, source: str
    ) -> None:
        if response := await self._respond(source, query, is_tcp=False):
            receiver.reply(response, sender)

    async def _converse(self, connection: socket.socket, source: str) -> None:
        with connection, contextlib.suppress(OSError):  # the client has left, or is idle
            while True:
                async with asyncio.timeout(IDLE_S):
                    query = await read_framed(connection)
                response = await self._respond(source, query, is_tcp=True)
                if response is None:
                    return
                async with asyncio.timeout(IDLE_S):
                    await asyncio.get_running_loop().sock_sendall(connection, framed(response))
                await asyncio.sleep(0)  # none of the above waits if the client is fast

    async def _respond(self, source: str, query: bytes, *, is_tcp: bool) -> bytes | None:
        decision = self._decide(source, query, is_tcp=is_tcp)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while isinstance(decision, Reply) and decision.is_early:
                    await self._changed.wait()
                    decision = self._decide(source, query, is_tcp=is_tcp)
        if isinstance(decision, Relay):
            servers = decision.name_servers or self._upstream.host_servers()
            return await self._upstream.ask(servers, query, is_tcp=is_tcp) or decision.failure
        if isinstance(decision, AskEngine):
            return await self._ask_engine(decision, query, is_tcp=is_tcp)
        return None if decision is None else decision.data

    async def _ask_engine(self, decision: AskEngine, query: bytes, *, is_tcp: bool) -> bytes:
        if dns.signature_of(query) in self._at_engines:
            return decision.unknown
        if (outpost := self._outposts.get(decision.container)) is None:
            return decision.failure
        ours = dns.marked(os.urandom(2) + query[2:])
        self._at_engines.add(signature := dns.signature_of(ours))
        try:
            with outpost.link(socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM) as link:
                async with asyncio.timeout(TIMEOUT_S):
                    response = await _exchange(link, ENGINE, ours)
        except OSError as error:
            sockets.warn("cannot ask the engine's resolver in %s: %r", decision.container, error)
            return decision.failure
        finally:
            self._at_engines.discard(signature)
        return query[:2] + response[2:] if response else decision.unknown

    def _decide(self, source: str, query: bytes, *, is_tcp: bool) -> Decision | None:
        try:
            return dns.answer(self._served, source, query, is_tcp=is_tcp, shuffle=random.shuffle)
        except Exception as error:  # noqa: BLE001 - one query must not end all connections
            sockets.warn("cannot answer the query %s: %r", query[:300].hex(), error)
            return None


# --- outposts: listeners inside containers whose engine may pass no query on ----------------------
# Programs such as nginx are often given the engine's address as their only name server. The rules
# of such a container lead that address here. Only our own queries still reach the engine.


class Outpost:
    """Our sockets in the network namespace of one container. Raises `OSError`."""

    def __init__(
        self,
        namespace: OpenNamespace,
        take_datagram: Callable[[UdpReceiver, bytes, Sender], None],
        take_connection: Callable[[socket.socket, tuple[str, int]], None],
    ) -> None:
        self.inode = namespace.inode
        with ExitStack() as stack:
            self._descriptor = programs.open_namespace(namespace)
            stack.callback(os.close, self._descriptor)
            stack.callback(UdpReceiver(self._listen(Protocol.UDP), take_datagram).close)
            stack.callback(Acceptor(self._listen(Protocol.TCP), take_connection).close)
            self.close = stack.pop_all().close

    def _listen(self, protocol: Protocol) -> socket.socket:
        listen = partial(sockets.listen_at, ENGINES_RESOLVER, DNS_PORT, protocol)
        return programs.inside(self._descriptor, listen)

    def link(self, kind: int) -> socket.socket:
        """Return a new socket that can reach the engine's resolver. Raises `OSError`."""

        def bound() -> socket.socket:
            with sockets.closed_on_error(socket.AF_INET, kind) as link:
                link.bind((OUTPOST, 0))
                return link

        return programs.inside(self._descriptor, bound)
