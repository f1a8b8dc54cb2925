"""Receivers of alerts, and a webhook on loopback."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from ssl import PROTOCOL_TLS_SERVER, SSLContext
from typing import Any

from attrs import evolve
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from meshswarm.model.alert import Receiver, ReceiverKind
from meshswarm.model.file import SecretsKey
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.alerts import PutReceiver
from meshswarm.store.view import View

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
REFUSED = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"
BUSY = b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"


def receiver(name: str, target: bytes = b"url") -> PutReceiver:
    row = Receiver(
        name=name, kind=ReceiverKind.WEBHOOK, shown="host", sealed=b"x", digest=target, key_id="k"
    )
    return PutReceiver(receiver=row)


def with_key(view: View) -> View:
    """The view with the key that `receiver` names."""
    return evolve(view, secrets_keys=Map(k=SecretsKey(id="k", sealed_for={}, created_at_ms=0)))


def own_certificate(file: Path) -> SSLContext:
    """Write a self-signed certificate for 127.0.0.1, and return a server's context with it."""
    key, now, pem = Ed25519PrivateKey.generate(), datetime.now(UTC), serialization.Encoding.PEM
    name, day = x509.Name.from_rfc4514_string("CN=hook"), timedelta(days=1)
    draft = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    own = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    file.write_bytes(draft.add_extension(own, False).sign(key, None).public_bytes(pem) + secret)
    tls = SSLContext(PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(file)
    return tls


class Hook:
    """Notes each request, and gives `answer`; with None it stays silent."""

    def __init__(self) -> None:
        self.url = ""
        self.answer: bytes | None = OK
        self.takes: Callable[[str, Any], bool] = lambda _head, _body: True
        """Requests that break this rule get the status 400, and are not noted."""
        self.heads: list[str] = []
        self.bodies: list[Any] = []
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        with suppress(asyncio.IncompleteReadError, ConnectionError):  # the sender gave up
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            size = int(head.partition("Content-Length: ")[2].split()[0])
            text = (await reader.readexactly(size)).decode()
            body = json.loads(text) if "application/json" in head else text
            if not self.takes(head, body):
                writer.write(REFUSED)
                writer.close()
                return
            self.bodies.append(body)
            self.heads.append(head)
            if self.answer is not None:
                writer.write(self.answer)
                writer.close()


@asynccontextmanager
async def webhook(tls: SSLContext | None = None) -> AsyncIterator[Hook]:
    """A webhook whose path is the secret `sesame`."""
    hook = Hook()
    server = await asyncio.start_server(hook.serve, "127.0.0.1", 0, ssl=tls)
    hook.url = f"http{'s' if tls else ''}://127.0.0.1:{server.sockets[0].getsockname()[1]}/sesame"
    try:
        yield hook
    finally:
        server.close()
        for writer in hook.writers:
            writer.transport.abort()
        await asyncio.sleep(0)
