"""Provide the TLS settings of the HTTP port, with the cluster's certificates or the operator's."""

import logging
import os
import socket
import ssl
from datetime import UTC, datetime

from meshswarm.api.backend import Backend
from meshswarm.errors import Invalid
from meshswarm.formats.linux_calls import memfd_create
from meshswarm.settings import Settings

log = logging.getLogger("meshswarm.api")

RENEW_S = 86_400
"""The age at which a manager replaces its certificate and key."""

MAX_ADDRESSES = 64
"""How many certificates are kept, each for one address of this host."""


class Tls:
    """Makes a context when a connection needs one, so no timer has to renew certificates."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._made: dict[str, tuple[object, ssl.SSLContext]] = {}

    async def context(self, address: str) -> ssl.SSLContext:
        """Return the context for a connection to this address of our host.

        :raises Unavailable: if this manager does not have the authority's key yet.
        :raises Invalid: if the operator's files have never been usable.
        """
        authority = await self._backend.manager.http_access.authority()
        settings = self._backend.settings
        if settings.http.cert_file is not None:
            return self._of_files(authority.pem)
        now = datetime.now(UTC)
        period = now.timestamp() // RENEW_S
        if address not in self._made or self._made[address][0] != period:
            hosts = [address.partition("%")[0], *names_of(settings)]
            pem = authority.for_server(settings.me.name, hosts, now)
            with open(memfd_create("key"), "wb", buffering=0) as file:  # noqa: ASYNC230
                file.write(pem)  # `ssl` reads only files, and this one is in memory
                context = _context(authority.pem, f"/proc/self/fd/{file.fileno()}", None)
            if len(self._made) >= MAX_ADDRESSES:
                self._made.clear()
            self._made[address] = period, context
        return self._made[address][1]

    def _of_files(self, authority: bytes) -> ssl.SSLContext:
        """Read the files again if they have changed. Until both fit again, keep the last ones."""
        http = self._backend.settings.http
        files = (str(http.cert_file), str(http.key_file or http.cert_file))
        stamps = [_stamp(file) for file in files]
        known, context = self._made.get("", (None, None))
        if context is None or known != stamps:
            try:
                context = _context(authority, *files)
            except OSError as error:
                what = f"cannot use `cert_file` and `key_file` of `[http]`: {error}"
                if context is None:
                    raise Invalid(what, where=files[0]) from error
                log.warning("%s; the earlier certificate stays in use", what)
            self._made[""] = stamps, context
        return context


def names_of(settings: Settings) -> list[str]:
    """Return the names and addresses under which callers may know this manager."""
    hosts = (
        address.rpartition(":")[0].strip("[]")
        for address in (settings.me.address, settings.http.listen)
    )
    names = (*settings.http.names, *hosts, settings.me.name, socket.gethostname(), "localhost")
    return [name for name in names if name.isascii() and name not in ("", "0.0.0.0", "::")]


def _context(authority: bytes, cert_file: str, key_file: str | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.load_cert_chain(cert_file, key_file, password=b"")  # never ask on the terminal
    context.load_verify_locations(cadata=authority.decode())
    context.verify_mode = ssl.CERT_OPTIONAL  # callers with a token have no certificate
    return context


def _stamp(file: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(file)
    except OSError:
        return None  # reading the file gives the reason
    return found.st_ino, found.st_size, found.st_ctime_ns
