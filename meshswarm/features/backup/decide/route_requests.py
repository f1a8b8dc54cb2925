"""Derive from a service's routes the HTTP requests that a rehearsal sends, and judge an answer."""

import re
from collections.abc import Iterator, Sequence
from urllib.parse import quote

from attrs import field, frozen

from meshswarm.entry.labels import Router, Site, site_of
from meshswarm.entry.services import labels_of
from meshswarm.model.service import ServiceSpec

MAX_REQUESTS = 32
"""How many routes of a stack are requested."""

_HOST = re.compile(r"(?<!!)Host\(`([^`]+)`\)")
_PATH = re.compile(r"(?<!!)Path(?:Prefix)?\(`(/[^`]*)`\)")
_STATUS = re.compile(rb"HTTP/\d(?:\.\d)? (\d{3})\b")


@frozen(kw_only=True)
class RouteRequest:
    """A GET request to one service. Two versions of a service have equal ones for a route."""

    service: str
    address: str
    """The host and the path that a visitor asks for."""
    port: int = field(eq=False)
    text: bytes = field(eq=False)
    """The request as the entry would pass it on."""


def requests_of(specs: Sequence[ServiceSpec]) -> list[RouteRequest]:
    """Return a request for each host and path that leads to a service's tasks in plain HTTP."""
    found: dict[tuple[str, str], RouteRequest] = {}
    for spec in specs:
        site = site_of(labelled) if (labelled := labels_of(spec)) else Site()
        # Where a route has HTTPS, plain HTTP usually only redirects there.
        for router in sorted(site.routers, key=lambda router: "https" not in router.schemes):
            for request in _of_router(spec.name, site, router):
                found.setdefault((spec.name, request.address.rstrip("/")), request)
    return list(found.values())[:MAX_REQUESTS]


def _of_router(service: str, site: Site, router: Router) -> Iterator[RouteRequest]:
    balancer = site.balancers.get(router.balancer.partition("@")[0])
    if balancer is None or balancer.url or balancer.scheme != "http":
        return
    for case in sorted(router.rule.cases):
        host = next(iter(_HOST.findall(case)), "localhost").replace("*", "www")
        path = next(iter(_PATH.findall(case)), "/")
        lines = (
            f"GET {quote(_stripped(site, router, path), safe="/%:@!$&'()*+,;=")} HTTP/1.1",
            f"Host: {host}",
            f"X-Forwarded-Host: {host}",
            f"X-Forwarded-Proto: {'https' if 'https' in router.schemes else 'http'}",
            "User-Agent: meshswarm-rehearsal",
            "Accept: */*",
            "Connection: close",
        )
        text = "\r\n".join((*lines, "", "")).encode()
        yield RouteRequest(service=service, address=host + path, port=balancer.port, text=text)


def _stripped(site: Site, router: Router, path: str) -> str:
    """Return the path after the service's own `stripprefix` middlewares."""
    for name in router.middlewares:
        match site.middlewares.get(name.partition("@")[0]):
            case {"stripprefix": {"prefixes": str() as written}}:
                prefixes = (prefix.strip() for prefix in written.split(","))
                prefix = next(filter(path.startswith, prefixes), "")
                path = f"/{path.removeprefix(prefix).removeprefix('/')}"
    return path


def fault_in(answer: bytes) -> str:
    """Return what is wrong with the start of an answer, as a clause; "" if nothing is.

    A status below 500 passes, since a route may need a login or have no page at its root.
    """
    if (status := _STATUS.match(answer)) is None:
        return "gets an answer that is not HTTP" if answer else "gets no answer"
    return f"gets the status {status[1].decode()}" if int(status[1]) >= 500 else ""
