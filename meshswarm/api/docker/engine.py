"""Speak HTTP to the container engine of the manager's own host."""

import asyncio
import json
import os
import ssl
import time
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from starlette.requests import HTTPConnection

from meshswarm.agent.runtimes.docker.engine.cli_settings import default_address
from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.endpoint import version_numbers
from meshswarm.api.exchange import backend_of
from meshswarm.errors import MeshswarmError
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.service import RuntimeKind
from meshswarm.settings import AgentSection
lazy from meshswarm.cluster.outbound import http_client

USING_THE_ENGINE = Need(AccessRole.ADMIN, "using the engine of a manager's host")
"""A caller that can start containers is root on the host."""

MARK = "meshswarm-relayed"
"""The header of each request to an engine. A manager refuses such requests, which ends a loop."""

ASK_S = 5.0
"""How long the engine may take to accept a connection, or to answer a question of the manager."""

MAX_ANSWER_BYTES = 16 << 20
"""The largest answer of the engine that the manager reads for itself."""

FRESH_S = 30.0
"""How long the engine's version counts. A silent engine is not asked again for this time."""


class NoEngine(MeshswarmError):
    """The engine does not answer. The status is 500, since clients read 503 as "not a swarm"."""


class Engine:
    """The engine on which this node runs its tasks."""

    def __init__(self, agent: AgentSection, environment: Mapping[str, str]) -> None:
        self.address = agent.docker_host or default_address(environment)
        self._environment = {} if agent.docker_host else environment
        self._is_used = RuntimeKind.DOCKER in agent.runtimes
        self._version: Json = {}
        self.builder = ""
        """The builder that the engine recommended when `version` last asked: "2" for BuildKit."""
        self._fresh_until = 0.0

    @asynccontextmanager
    async def exchange(
        self,
        method: str,
        target: bytes,
        headers: Iterable[tuple[bytes, bytes]] = (),
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        head_s: float | None = None,
    ) -> AsyncIterator[http_client.Answer]:
        """Send a request, and yield the answer once its head is there, within `head_s` seconds.

        Raises `NoEngine` if the connection fails, also later.
        """
        own = [(b"host", b"docker"), (MARK.encode(), b"1"), *headers]
        try:
            async with asyncio.timeout(ASK_S):
                connection = http_client.Connection(*await self._connect())
            async with (
                asyncio.timeout(head_s) as limit,
                http_client.exchange(connection, method, target, own, body) as answer,
            ):
                limit.reschedule(None)
                yield answer
        except OSError as error:
            self._fresh_until = 0.0
            raise self._failed(error.strerror or "it does not answer") from error
        except http_client.ProtocolError as error:
            raise self._failed("its answer broke off or is not HTTP") from error

    async def ask(self, target: str) -> Any:
        """Return the JSON at this path. Raises `NoEngine`, also if the status is not 200."""
        body = bytearray()
        asking = self.exchange("GET", target.encode(), head_s=ASK_S)
        async with asking as answer, asyncio.timeout(ASK_S):
            async for piece in answer.body:
                body += piece
                if len(body) > MAX_ANSWER_BYTES:
                    raise self._failed(f"its answer has more than {MAX_ANSWER_BYTES:,} bytes")
        if (status := answer.status) != 200:
            raise self._failed(f"it answers {status}: {body[:300].decode(errors='replace')}")
        try:
            return json.loads(body)
        except ValueError:
            raise self._failed("its answer is not JSON") from None

    async def version(self) -> Json:
        """Return the engine's answer to `GET /version`; empty if there is no engine."""
        if time.monotonic() >= self._fresh_until:
            began = time.monotonic()
            try:
                self._version, self.builder = await self.ask("/version"), await self._pinged()
            except NoEngine:
                self._version, self.builder = {}, ""
            if self._version or time.monotonic() - began >= ASK_S:
                self._fresh_until = time.monotonic() + FRESH_S
        return self._version

    async def _pinged(self) -> str:
        async with self.exchange("GET", b"/_ping", head_s=ASK_S) as answer:
            return (answer.header(b"builder-version") or b"").decode()

    async def nearest(self, asked: str) -> str:
        """Return the version of the API that the engine speaks and that is nearest to this one."""
        known = await self.version()
        oldest, newest = known.get("MinAPIVersion") or asked, known.get("ApiVersion") or asked
        return str(sorted((oldest, asked, newest), key=version_numbers)[1] if known else asked)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if not self._is_used:
            raise NoEngine(
                "this is not a call for the swarm, and this manager uses no container engine",
                hint="add `docker` to `runtimes` in `[agent]`",
            )
        scheme, _, path = self.address.partition("://")
        if scheme in ("unix", "http+unix"):
            return await asyncio.open_unix_connection("/" + path.lstrip("/"))
        if scheme not in ("tcp", "http", "https"):
            raise self._failed("calls are passed on only to unix:// and tcp:// addresses")
        tls, place = await asyncio.to_thread(self._tls), urlsplit(self.address)
        return await asyncio.open_connection(place.hostname, place.port, ssl=tls)

    def _tls(self) -> ssl.SSLContext | None:
        """Return the context that Docker's variables describe, or None for plain TCP."""
        folder = self._environment.get("DOCKER_CERT_PATH")
        if not folder and not self._environment.get("DOCKER_TLS_VERIFY"):
            return ssl.create_default_context() if self.address.startswith("https") else None
        files = Path(folder or Path.home() / ".docker")
        context = ssl.create_default_context(cafile=files / "ca.pem")
        context.load_cert_chain(files / "cert.pem", files / "key.pem")
        return context

    def _failed(self, reason: str) -> NoEngine:
        return NoEngine(
            f"the manager cannot use the engine at {self.address}: {reason.strip()}",
            hint="start the engine, or correct `docker_host` in `[agent]`",
        )


def engine_of(request: HTTPConnection) -> Engine:
    """Return the local engine. Raises `NoEngine` if a manager takes this one for its engine."""
    if MARK in request.headers:
        raise NoEngine("this is the socket of a meshswarm manager, not of an engine")
    state = request.app.state
    if not hasattr(state, "engine"):
        state.engine = Engine(backend_of(request).settings.agent, os.environ)
    engine: Engine = state.engine
    return engine
