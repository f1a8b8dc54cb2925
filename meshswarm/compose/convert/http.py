"""Read `x-meshswarm.http`, a short form for the Traefik labels of a route."""

import re
from collections.abc import Iterator, Mapping
from enum import Enum

from attrs import evolve

from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.notation import Rows, under, yes
from meshswarm.compose.attributes.value_types import choice, list_of, section, whole, written
from meshswarm.compose.diagnostics import Unfit
from meshswarm.entry.routing import TO_HTTPS
from meshswarm.entry.rules import MAX_RULE, host_name
from meshswarm.entry.services import attached, labels_of
from meshswarm.errors import Invalid
from meshswarm.model.service import ServiceSpec


class _Tls(Enum):
    AUTO = "auto"
    DNS = "dns"
    SELF_SIGNED = "self-signed"
    NONE = "none"


def _host(text: str) -> str:
    try:
        return host_name(text)
    except Invalid as error:
        raise Unfit(error.message) from None


def _hosts(cursor: Cursor) -> object:
    if cursor.is_list:
        if not list(cursor.items()):
            raise Unfit("names no host")
        return list_of(written(_host))(cursor)
    return (written(_host)(cursor),)


def _path(text: str) -> str:
    if not re.fullmatch(r"/[^\s`{}?#]*", text):
        raise Unfit(f"`{text:.60}` is not a path such as /api")
    return text.rstrip("/")


def _tls(cursor: Cursor) -> object:
    return section(cursor) if cursor.is_mapping else choice({x.value: x for x in _Tls})(cursor)


ATTRIBUTES: Rows = (
    yes("http", section, "A route from the cluster's HTTP entry to this service"),
    *under(
        "http",
        yes("host", _hosts, "A host name or wildcard, or a list of them"),
        yes("path", written(_path), "The path that is routed, with all paths below it (/)"),
        yes(
            "port",
            whole(1, 65_535),
            "The port of the tasks; default: the lowest in `ports` and `expose`, or else 80",
        ),
        yes(
            "tls",
            _tls,
            "auto: HTTPS with an ordered certificate; dns: the same by the DNS challenge; "
            "self-signed; none (default): plain HTTP; or a mapping with your own certificate",
        ),
        yes("tls.certificate", value_types.text, "The secret with the certificate and its chain"),
        yes("tls.key", value_types.text, "The secret with the certificate's private key"),
    ),
)


def with_route(
    spec: ServiceSpec, own: Section | None, secrets: Mapping[str, str] | None = None
) -> ServiceSpec:
    """Return the service with the labels and the network for its `x-meshswarm.http`, if any."""
    http: Section | None = own.get("http") if own else None
    if http is None:
        return spec
    if "host" not in http.places:
        http.cursor.fault("needs a `host`")
    name = spec.name.removeprefix(f"{spec.stack}_").lower().replace(".", "-")
    present = {key.lower() for key in (*spec.labels, *spec.task.labels)}
    labels = {key: value for key, value in _labels(name, http, secrets or {}) if key not in present}
    spec = attached(evolve(spec, labels={**labels, **spec.labels}))
    if spec.mode.is_job:
        http.cursor.fault("is for services that keep running, not for jobs")
    elif labels_of(spec) is None:
        http.cursor.fault("does not go with the label `traefik.enable=false`")
    elif not (spec.task.networks or spec.task.ports):
        http.cursor.fault("needs `ports`, since the tasks have no network of their own")
    return spec


def _labels(name: str, http: Section, secrets: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the labels of a router and a Traefik service with this name."""
    rule = f"Host({', '.join(f'`{host}`' for host in http.get('host', ()))})"
    if path := http.get("path"):
        rule += f" && (Path(`{path}`) || PathPrefix(`{path}/`))"
    router, tls = f"traefik.http.routers.{name}", http.get("tls", _Tls.NONE)
    server = f"traefik.http.services.{name}.loadbalancer.server"
    for each in (router,) if tls is _Tls.NONE else (router, f"{router}-redirect"):
        yield f"{each}.rule", rule
        yield f"{each}.service", name
        if path:  # the longer path wins, however many hosts a rule has
            yield f"{each}.priority", str(MAX_RULE + 2 * len(path) - ("`*." in rule))
    yield f"{server}.scheme", "http"
    if port := http.get("port"):
        yield f"{server}.port", str(port)
    if tls is not _Tls.NONE:
        yield f"{router}-redirect.middlewares", TO_HTTPS
        yield f"{router}.tls", "true"
    if tls is _Tls.AUTO:
        yield f"{router}.tls.certresolver", "auto"
    if tls is _Tls.DNS:
        yield f"{router}.tls.challenge", "dns"
    for key in ("certificate", "key") if isinstance(tls, Section) else ():
        if tls.get(key) in secrets:
            yield f"{router}.tls.{key}", secrets[tls.get(key)]
        else:
            tls.cursor.fault(f"needs a `{key}` that names one of the file's `secrets`")
