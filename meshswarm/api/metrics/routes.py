"""Answer Prometheus from this manager's own state, so that this also works without a quorum.

Large answers are made in a thread, one at a time. A view is immutable, so that needs no lock.
"""

import asyncio
import gzip
import json
from collections.abc import AsyncIterator, Iterator
from itertools import chain, islice

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from meshswarm.actions.standby.copies import copy_statuses
from meshswarm.actions.vitals import requests_now
from meshswarm.api.access import caller_of
from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.api.exchange import backend_of
from meshswarm.api.metrics.facts import Facts
from meshswarm.api.metrics.metric import exposition
from meshswarm.api.metrics.table import OF_CLUSTER, OF_MANAGER
from meshswarm.api.metrics.targets import ROLES, Query, Target, group_of
from meshswarm.errors import Invalid, NotFound, Unavailable
from meshswarm.model.access import check_reader

TEXT_FORMAT = "text/plain; version=0.0.4; charset=utf-8"

KEPT_MS = 10_000
"""How long the metrics of an unchanged state are used again. Some alerts end with time."""

STANDBYS_S = 1.0
"""How long a scrape waits for the standbys to say their lag."""

TARGETS_AT_ONCE = 500
"""How many targets are written in one piece."""


class _Exporter:
    """The metrics of one manager."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self._process = CollectorRegistry()
        ProcessCollector(registry=self._process)
        self._kept: tuple[int, int, bytes] = (-1, 0, b"")

    def text(self, facts: Facts, *, compressed: bool) -> bytes:
        """Return all metrics."""
        index, at_ms, of_cluster = self._kept
        if index != facts.view.index or facts.now_ms - at_ms >= KEPT_MS:
            of_cluster = exposition(chain(*OF_CLUSTER.values()), facts)
            self._kept = facts.view.index, facts.now_ms, of_cluster
        own = exposition(chain(*OF_MANAGER.values()), facts)
        text = own + of_cluster + generate_latest(self._process)
        return gzip.compress(text, compresslevel=1) if compressed else text


def _exporter_of(request: Request) -> _Exporter:
    state = request.app.state
    if not hasattr(state, "exporter"):
        state.exporter = _Exporter()
    exporter: _Exporter = state.exporter
    return exporter


async def metrics(request: Request) -> Response:
    """Answer with the metrics in Prometheus' text format."""
    check_reader(caller_of(request).access, None, "the metrics of all stacks")
    backend, exporter = backend_of(request), _exporter_of(request)
    offers = request.headers.get("accept-encoding", "").replace(" ", "").split(",")
    compressed = "gzip" in offers
    copies = await copy_statuses(backend.client_of(LOCAL_ADMIN), backend.view, STANDBYS_S)
    async with exporter.turn:
        manager, cluster = backend.manager, backend.settings.cluster.name
        facts = Facts(cluster, manager.status(), backend.view, manager.proposals.log_time_ms())
        facts.copies = copies
        facts.requests = await requests_now(backend.client_of(LOCAL_ADMIN), facts.view)
        text = await asyncio.to_thread(exporter.text, facts, compressed=compressed)
    headers = {"Content-Type": TEXT_FORMAT, "Vary": "Accept-Encoding"}
    return Response(text, headers=headers | ({"Content-Encoding": "gzip"} if compressed else {}))


async def discovery(request: Request) -> Response:
    """Answer with the targets of a role, as Prometheus' `http_sd_config` reads them."""
    check_reader(caller_of(request).access, None, "the metrics of all stacks")
    role, view = request.path_params["role"], backend_of(request).view
    if role not in ROLES:
        raise NotFound(f"there is no role {role!r:.40}", hint=f"use one of {', '.join(ROLES)}")
    if not view.index:  # after an error Prometheus keeps its targets, after an empty list not
        raise Unavailable("this manager has no state of the cluster yet")
    pieces = _pieces(ROLES[role](view, _query_of(request)), _exporter_of(request).turn)
    return StreamingResponse(pieces, media_type="application/json")


def _query_of(request: Request) -> Query:
    given = request.query_params
    if unknown := sorted(set(given) - {"port", "label"}):
        raise Invalid(f"there is no parameter {unknown[0]!r:.40}", hint="use port and label")
    port = given.get("port", "80")
    if not (port.isascii() and port.isdecimal() and len(port) <= 5 and 0 < int(port) < 65_536):
        raise Invalid(f"{port!r:.40} is not a port", hint="give a number from 1 to 65535")
    leader = backend_of(request).manager.driver.core.leader
    return Query(port=int(port), labels=tuple(given.getlist("label")), leader=leader)


async def _pieces(targets: Iterator[Target], turn: asyncio.Lock) -> AsyncIterator[str]:
    def some() -> str:
        return ",\n".join(
            json.dumps(group_of(target)) for target in islice(targets, TARGETS_AT_ONCE)
        )

    before = "[\n"
    while True:
        async with turn:
            piece = await asyncio.to_thread(some)
        if not piece:
            break
        yield before + piece
        before = ",\n"
    yield "[]\n" if before == "[\n" else "\n]\n"


ROUTES = (Route("/metrics", metrics), Route("/discovery/{role}", discovery))
