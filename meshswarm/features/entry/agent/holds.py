"""Let requests wait in Traefik until their service has a ready task, and answer ACME's challenges.

Traefik's `forwardAuth` asks the agent before it passes a request on, and the agent delays its
answer. The request stays with Traefik, and the agent discards the copy of a small body.

A request that has left for a task cannot come back. So it waits until the task listens: if the
task or its host fails before that, the request is still here for the replacement.
"""

import asyncio
import errno
import re
import socket
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.features.entry.agent.document import CHALLENGES, HOLD, HOLD_S, ROUND_S, ROUNDS
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.entry import CHALLENGE_PORT
from meshswarm.network.routes import Routes
from meshswarm.store.view import Table

MAX_HELD = 1_000
"""How many requests may wait for one service on one node."""

MAX_HELD_IN_ALL = 4_000
"""How many requests may wait on one node."""

FOR_OTHERS_S = HOLD_S - 10
"""How long a replacement holds the requests of other services, which may work without it."""

CLOSE_S = 5.0
"""How long Traefik has to read an answer."""

_REQUEST = re.compile(rf"GET {HOLD}([\w-]+)/([\w-]+)/([0-9]{{1,2}}) HTTP/1\.".encode())

_GO_ON = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"

CONNECT_S = 1.0
"""How long a task has to accept or refuse a connection."""

PAUSE_S = 0.1
"""The time between two attempts."""


def is_hold(line: bytes) -> bool:
    """Return whether this is the first line of Traefik's question about a request."""
    return _REQUEST.match(line) is not None


def _refusal(why: str) -> bytes:
    head = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nRetry-After: 5\r\n"
    return f"{head}Content-Length: {len(why) + 1}\r\nConnection: close\r\n\r\n{why}\n".encode()


class Holds:
    """The waiting requests of one node. `news` is set when the first one waits for a service."""

    def __init__(self) -> None:
        self.waiting: Counter[ServiceId] = Counter()
        self.news = asyncio.Event()
        self._ready: dict[TaskId, Mapping[str, bool]] = {}
        self._places: dict[TaskId, Mapping[str, Sequence[str]]] = {}
        self._unheard: dict[tuple[TaskId, str], Listening] = {}
        """The balancers that requests have waited for, until one of their tasks listens."""
        self._changed = asyncio.Event()
        self._since_s: dict[ServiceId, float] = {}
        """When the replacement of each service began."""

    def limited(self, routes: Routes, now_s: float) -> Routes:
        """Return the routes in which no replacement holds others beyond `FOR_OTHERS_S`."""
        replaced = [route for route in routes.services.values() if route.holds]
        self._since_s = {route.id: self._since_s.get(route.id, now_s) for route in replaced}
        late = [
            ((Table.SERVICES, route.id), evolve(route, holds=tuple({route.id} & {*route.holds})))
            for route in replaced
            if now_s >= self._since_s[route.id] + FOR_OTHERS_S
        ]
        return routes.changed(routes.index, late) if late else routes

    def put_places(self, entry: TaskId, places: Mapping[str, Sequence[str]]) -> None:
        """Note where this Traefik sends the requests of each balancer."""
        self._places[entry] = places
        self._unheard = {
            k: listening for k, listening in self._unheard.items() if self._is_known(*k)
        }

    def put(self, entry: TaskId, ready: Mapping[str, bool]) -> None:
        """Note for each balancer whether this Traefik passes its requests on."""
        if ready != self._ready.get(entry):
            self._ready[entry] = ready
            self._changed.set()
            self._changed = asyncio.Event()

    def keep(self, entries: Collection[TaskId]) -> None:
        """Forget all other tasks of the entry."""
        self._ready = {key: tasks for key, tasks in self._ready.items() if key in entries}
        self._places = {key: place for key, place in self._places.items() if key in entries}
        self._unheard = {
            key: listening for key, listening in self._unheard.items() if key[0] in entries
        }

    def _is_known(self, entry: TaskId, balancer: str) -> bool:
        return entry not in self._places or balancer in self._places[entry]

    async def serve(
        self, line: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Answer a question for which `is_hold` is true.

        Traefik hangs up if its client does, unless it has yet to read the body (see `by_size`).
        """
        found = _REQUEST.match(line)
        assert found is not None
        entry, balancer = TaskId(found[1].decode()), found[2].decode()

        async def answer() -> None:
            writer.write(await self.answer(entry, balancer, int(found[3])))

        async with asyncio.timeout(ROUND_S + CLOSE_S), asyncio.TaskGroup() as group:
            answering = group.create_task(answer(), name="held request")
            await _until_closed(reader)
            answering.cancel()

    async def answer(self, entry: TaskId, balancer: str, round_: int) -> bytes:
        """Wait for one of `ROUNDS` rounds at most, and return the response for Traefik."""
        if self._is_held(entry, balancer):
            service = ServiceId(balancer.rpartition("-")[2])  # see `full_name`
            is_full = self.waiting[service] >= MAX_HELD or self.waiting.total() >= MAX_HELD_IN_ALL
            if is_full and round_ == 1:
                return _refusal("The service is starting, and too many requests wait for it.")
            await self._wait(entry, balancer, service)
        state = self._state(entry, balancer)
        if state is None:
            return _refusal("The service was changed or removed while it was starting.")
        if not state and round_ >= ROUNDS:
            return _refusal(f"The service has not started within {HOLD_S:g} s.")
        return _GO_ON

    def _state(self, entry: TaskId, balancer: str) -> bool | None:
        """Return whether the balancer is ready; None if its requests are no longer held. An agent
        that has just started does not know yet, and lets the request wait."""
        return self._ready[entry].get(balancer) if entry in self._ready else False

    def _is_held(self, entry: TaskId, balancer: str) -> bool:
        state = self._state(entry, balancer)
        return state is False or (state is True and (entry, balancer) in self._unheard)

    async def _wait(self, entry: TaskId, balancer: str, service: ServiceId) -> None:
        if not self.waiting[service]:
            self.news.set()
        self.waiting[service] += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(ROUND_S):
                    while self._is_held(entry, balancer):
                        await self._next_change(entry, balancer)
        finally:
            self.waiting -= Counter([service])

    async def _next_change(self, entry: TaskId, balancer: str) -> None:
        """Wait for news of the balancer's tasks or, if it has a ready one, try to connect to it."""
        key = (entry, balancer)
        if not self._state(entry, balancer):
            if entry in self._ready:  # names that only a request knows must not fill the table
                self._unheard.setdefault(key, Listening())
            await self._changed.wait()
            return
        listening = self._unheard[key]
        async with listening.turn:
            if self._unheard.get(key) is listening and self._state(entry, balancer):
                places = self._places.get(entry, {}).get(balancer, ())
                if await listening.is_heard(places):
                    self._unheard.pop(key, None)


async def _until_closed(reader: asyncio.StreamReader) -> None:
    with suppress(OSError):
        while await reader.read(1 << 16):
            pass


class Listening:
    """The attempts for one start of a service. Only the holder of `turn` may call `is_heard`."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self._refused: set[str] = set()

    async def is_heard(self, places: Sequence[str]) -> bool:
        """Return whether requests should go to these places, each an address with a port.

        A place that falls silent after a refusal has lost its host. One that was always silent may
        be reachable for Traefik alone, so it counts as listening.
        """
        self._refused &= set(places)
        async with asyncio.TaskGroup() as group:
            tries = [group.create_task(self._may_listen(place), name="listens") for place in places]
        if not tries or any(attempt.result() for attempt in tries):
            return True
        await asyncio.sleep(PAUSE_S)
        return False

    async def _may_listen(self, place: str) -> bool:
        address, _, port = place.rpartition(":")
        try:
            async with asyncio.timeout(CONNECT_S):
                _, writer = await asyncio.open_connection(address, int(port))
        except ConnectionRefusedError:
            self._refused.add(place)
            return False
        except OSError:
            return place not in self._refused
        writer.close()
        return True


# --- the HTTP-01 challenges that Traefik passes on (RFC 8555, section 8.3) ------------------------
# The answer is the token with the account's thumbprint. So every node can answer for any order, and
# no token has to travel. The same port takes Traefik's questions about waiting requests.

MAX_CONNECTIONS = 2 * MAX_HELD_IN_ALL
MAX_REQUEST_BYTES = 16 << 10
REQUEST_S = 5.0

LOOPBACK = "127.0.0.1"

_CHALLENGE_REQUEST = re.compile(rf"GET {re.escape(CHALLENGES)}([\w-]{{1,256}}) HTTP/1\.".encode())


def answer_to(request: bytes, thumbprint: str) -> bytes:
    """Return the response to a request."""
    found = _CHALLENGE_REQUEST.match(request)
    status, body = (
        ("200 OK", f"{found[1].decode()}.{thumbprint}") if found else ("404 Not Found", "")
    )
    head = f"HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}\r\n"
    return f"{head}Connection: close\r\n\r\n{body}".encode()


def own_address_for(address: str) -> str:
    """Return the address at which a container with this address reaches its host."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((address, CHALLENGE_PORT))  # sends nothing
        return str(probe.getsockname()[0])


class Challenges:
    """Listens on the addresses at which this node's entries reach their host."""

    def __init__(self, holds: Holds | None = None) -> None:
        self._holds = holds
        self.thumbprint = ""
        self._servers: dict[str, asyncio.Server] = {}
        self._open = 0

    async def url_at(self, address: str) -> str:
        """Listen on this address of the host, and return the URL. Raises `OSError`."""
        if address not in self._servers:
            try:
                await self._listen(address, 0 if address == LOOPBACK else CHALLENGE_PORT)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                await self._listen(address, 0)  # another node on this host has the port
        return f"http://{address}:{self._servers[address].sockets[0].getsockname()[1]}"

    def keep(self, addresses: Collection[str]) -> None:
        """Stop listening on all other addresses."""
        for address in self._servers.keys() - set(addresses):
            self._servers.pop(address).close()

    async def _listen(self, address: str, port: int) -> None:
        self._servers[address] = await asyncio.start_server(
            self._serve, address, port, limit=MAX_REQUEST_BYTES, backlog=MAX_HELD_IN_ALL
        )

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open += 1
        try:
            # Traefik answers 502 for a request that is broken, slow, or one too many.
            with suppress(OSError, EOFError, asyncio.LimitOverrunError):
                if self._open <= MAX_CONNECTIONS:
                    await self._answer(reader, writer)
        finally:
            self._open -= 1
            writer.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.timeout(REQUEST_S):
            line = await reader.readuntil(b"\r")
            if self._holds is None or not is_hold(line):
                await reader.readuntil(b"\n\r\n")
                writer.write(answer_to(line, self.thumbprint))
                return
        await self._holds.serve(line, reader, writer)
