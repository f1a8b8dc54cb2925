"""Put the routes in force in one Traefik, so that a bad label harms only its own service."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

from attrs import evolve

from meshswarm.entry.labels import Labelled, site_of
from meshswarm.entry.routing import Source
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.entry.agent.document import (
    Document,
    document_of,
    file_name,
    router_of,
    sources_in,
    unserved_in,
)
from meshswarm.features.entry.agent.traefik_task import CERTIFICATES, TraefikTask, replace_file
from meshswarm.formats import codec
from meshswarm.ids import ServiceId
from meshswarm.model.entry import EntryStatus
from meshswarm.network.endpoints import TaskEndpoint
from meshswarm.network.routes import Routes

log = logging.getLogger(__name__)

_ACCEPTED = "accepted.cbor"
"""The file with the labels in force, for the next agent. Traefik does not read it."""


class Publisher:
    """Supplies one Traefik. `status` says how the last call of `publish` ended.

    `on_ready` gets `Document.ready`. A balancer is ready only while Traefik surely has its tasks.
    `on_places` gets `Document.places` before that.
    """

    def __init__(
        self,
        traefik: TraefikTask,
        on_ready: Callable[[Mapping[str, bool]], None] = lambda ready: None,
        on_places: Callable[[Mapping[str, Sequence[str]]], None] = lambda places: None,
    ) -> None:
        self.traefik = traefik
        self._on_ready, self._on_places = on_ready, on_places
        self._ready: Mapping[str, bool] = {}
        self.status = EntryStatus(obstacle="Traefik is starting")
        self._done: object = None
        self._files: Mapping[str, bytes] = {}
        self._disabled: Mapping[str, str] = {}
        self._refused: dict[str, str] = {}
        """Traefik's words about the files that it has refused, by their names."""
        self._accepted = self._saved()

    async def publish(
        self,
        routes: Routes,
        entry: TaskEndpoint,
        certificates: bytes | None,
        challenges_url: str,
        holds_url: str = "",
    ) -> None:
        """Return once Traefik has these routes, or cannot get them now.

        If `certificates` is None, Traefik keeps those that it has.
        """
        urls = (challenges_url, holds_url)
        wanted = (routes, certificates, urls)
        if wanted == self._done:
            if not await self.traefik.has_lost_document():
                return
            self._files = {}
        self._done = None
        if not self._files and not await self.traefik.has_started():
            return
        try:
            if certificates is None and not (self.traefik.folder / CERTIFICATES).exists():
                raise Unavailable("no manager provides the certificates")
            more = {} if certificates is None else {CERTIFICATES: certificates}
            status, self._done = await self._publish(routes, entry, more, urls), wanted
        except (MeshswarmError, OSError) as error:
            status = evolve(self.status, obstacle=str(error))
            if status != self.status:
                log.warning("the entry keeps its former routes: %s", error)
        self.status = status

    async def _publish(
        self, routes: Routes, entry: TaskEndpoint, more: Mapping[str, bytes], urls: tuple[str, str]
    ) -> EntryStatus:
        """Load documents until one is in force. Each refusal takes one more file out."""
        sources = sources_in(routes)
        names = set(map(file_name, sources))
        self._refused = {name: why for name, why in self._refused.items() if name in names}
        while True:
            usable = await asyncio.to_thread(self._usable, sources)
            document = await asyncio.to_thread(document_of, usable, routes, entry, *urls)
            if await self._switch(document, more):
                break
        accepted = {source.id: source.labelled for source in usable}
        if accepted != self._accepted:
            replace_file(self.traefik.folder / _ACCEPTED, codec.encode(list(usable)))
            self._accepted = accepted
        return EntryStatus(
            seen={source.id: source.labelled.digest for source in sources},
            problems=self._problems(sources, document),
            unserved=await asyncio.to_thread(unserved_in, routes),
        )

    async def _switch(self, document: Document, more: Mapping[str, bytes]) -> bool:
        """Load the document. Meanwhile only balancers that both documents serve count as ready."""
        old, new = self._ready, document.ready
        self._ready = {key: old.get(key, False) and new.get(key, False) for key in {*old, *new}}
        self._on_ready(self._ready)
        if is_loaded := await self._load({**document.files, **more}):
            self._ready = new
            self._on_places(document.places)
            self._on_ready(new)
        return is_loaded

    async def _load(self, files: Mapping[str, bytes]) -> bool:
        """Return whether the files are in force. If not, `_refused` has grown."""
        if files == self._files:
            return True
        self._files = {}
        verdict = await self.traefik.load(files)
        for name, why in verdict.refused.items():
            if name in self._refused:  # it is not a service's file, so it cannot be left out
                raise Unavailable(f"Traefik refuses {name}: {why}")
            self._refused[name] = why
        if not verdict.refused:
            self._files, self._disabled = files, verdict.disabled
        return not verdict.refused

    def _usable(self, sources: Sequence[Source]) -> list[Source]:
        """Return the services with former labels in place of bad ones. These lose any conflict."""
        former = [
            evolve(source, labelled=self._accepted[source.id])
            for source in sources
            if self._fault(source) and source.id in self._accepted
        ]
        return [source for source in (*sources, *former) if not self._fault(source)]

    def _fault(self, source: Source) -> str:
        return site_of(source.labelled).fault or self._refused.get(file_name(source), "")

    def _problems(
        self, sources: Sequence[Source], document: Document
    ) -> dict[ServiceId, tuple[str, ...]]:
        found = {source.id: list(document.problems.get(source.id, ())) for source in sources}
        for name, why in sorted(self._disabled.items()):
            service_id, router = router_of(name)
            if service_id in found:
                found[service_id].append(f"router {router}: {why.replace(f'-{service_id}', '')}")
        for source in sources:
            if why := self._fault(source):
                kept = ", which keeps the former ones" if source.id in self._accepted else ""
                found[source.id] = [f"its labels are refused by the entry{kept}: {why}"]
        return {key: tuple(dict.fromkeys(said)) for key, said in found.items() if said}

    def _saved(self) -> dict[ServiceId, Labelled]:
        try:
            sources = codec.decode((self.traefik.folder / _ACCEPTED).read_bytes(), list[Source])
        except FileNotFoundError, codec.Undecodable:
            return {}
        return {source.id: source.labelled for source in sources}
