"""Fetch the certificates and their keys from a manager, and keep them in memory."""

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.agent.document import certificates_file
from meshswarm.network.routes import CertificateRoute

log = logging.getLogger(__name__)

TOGETHER = 20
"""How many certificates one call fetches."""

Fetch = Callable[[Sequence[str]], Awaitable[Mapping[str, tuple[str, str]]]]
"""Gets the chain and the key for each name; raises `MeshswarmError`."""


class Keys:
    """The certificates of a node that runs an entry."""

    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._pairs: dict[CertificateRoute, tuple[str, str]] = {}
        self._wanted: Mapping[str, CertificateRoute] = {}
        self._file = certificates_file(())
        self._error = ""

    async def file(self, wanted: Mapping[str, CertificateRoute]) -> bytes | None:
        """Return Traefik's file with these certificates; None if no manager provides them now."""
        if wanted == self._wanted:
            return self._file
        self._pairs = {one: self._pairs[one] for one in wanted.values() if one in self._pairs}
        lacking = [name for name, one in wanted.items() if one not in self._pairs]
        try:
            for at in range(0, len(lacking), TOGETHER):
                pairs = await self._fetch(lacking[at : at + TOGETHER])
                self._pairs |= {wanted[name]: pairs[name] for name in pairs if name in wanted}
        except MeshswarmError as error:
            if error.message != self._error:
                log.warning("cannot fetch the entry's certificates: %s", error.message)
            self._error = error.message
            return None
        self._wanted, self._error = wanted, ""
        self._file = certificates_file(sorted(self._pairs.values()))
        return self._file
