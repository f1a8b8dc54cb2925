"""Move the routes of a stack to the hosts of its preview, with HTTPS. Pure."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from attrs import evolve

from meshswarm.entry.labels import Router, Site, site_of
from meshswarm.entry.routing import TO_HTTPS
from meshswarm.entry.rules import is_public
from meshswarm.entry.services import PREFIX, attached, labels_of
from meshswarm.model.databases import program_of
from meshswarm.model.network import Protocol
from meshswarm.model.preview import PreviewPolicy
from meshswarm.model.service import ServiceSpec

_HOST = re.compile(r"\(Host\([^)]*\)( \|\| Host\([^)]*\))+\)|\bHost\([^)]*\)")
"""One host of a rule, or a choice of hosts."""

_ROUTERS = "http.routers."


def with_own_routes(
    specs: Sequence[ServiceSpec], stack: str, policy: PreviewPolicy
) -> list[ServiceSpec]:
    """Return the services with their paths and middlewares, at the hosts of the preview.

    The host with the most routes, or else the shortest one, becomes the preview's first host.
    A stack without routes gets one to its first published port.
    """
    if not any(_routers(spec) for spec in specs):
        first = next(filter(_published, specs), None)
        specs = [_routed(spec) if spec is first else spec for spec in specs]
    routers = [router for spec in specs for router in _routers(spec) if router.rule.hosts]
    uses, hosts = Counter(host for x in routers for host in x.rule.hosts), dict[str, str]()

    def rank(router: Router) -> tuple[bool, int, int]:
        return min((x != policy.host_of(stack), -uses[x], len(x)) for x in router.rule.hosts)

    for router in sorted(routers, key=rank):
        own = sorted(x for x in router.rule.hosts if policy.is_host_of(stack, x))
        known = own or [hosts[host] for host in sorted(router.rule.hosts) if host in hosts]
        host = known[0] if known else policy.host_of(stack, len({*hosts.values()}) + 1)
        hosts = dict.fromkeys(router.rule.hosts, host) | hosts
    return [_moved(spec, hosts, policy.host_of(stack)) for spec in specs]


def _routers(spec: ServiceSpec) -> list[Router]:
    """Return the service's routers, without those that only lead to HTTPS."""
    site = site_of(labelled) if (labelled := labels_of(spec)) else Site()

    def leads_to_https(router: Router) -> bool:
        own = (site.middlewares.get(name.partition("@")[0], {}) for name in router.middlewares)
        redirects = TO_HTTPS in router.middlewares or any("redirectscheme" in x for x in own)
        return redirects and "https" not in router.schemes

    return [router for router in site.routers if not leads_to_https(router)]


def _published(spec: ServiceSpec) -> list[int]:
    is_app = not (spec.mode.is_job or program_of(spec.task))
    return [port.target for port in spec.task.ports if is_app and port.protocol is Protocol.TCP]


def _routed(spec: ServiceSpec) -> ServiceSpec:
    labels = {
        f"{PREFIX}{_ROUTERS}preview.rule": "PathPrefix(`/`)",
        f"{PREFIX}http.services.preview.loadbalancer.server.port": str(_published(spec)[0]),
    }
    return _with_labels(spec, labels)


def _with_labels(spec: ServiceSpec, routing: Mapping[str, str]) -> ServiceSpec:
    def others(labels: Mapping[str, str]) -> dict[str, str]:
        return {key: text for key, text in labels.items() if not key.lower().startswith(PREFIX)}

    task = evolve(spec.task, labels=others(spec.task.labels))
    return evolve(spec, labels=others(spec.labels) | dict(routing), task=task)


def _moved(spec: ServiceSpec, hosts: Mapping[str, str], usual: str) -> ServiceSpec:
    if (labelled := labels_of(spec)) is None or site_of(labelled).fault:  # a deploy reports faults
        return spec
    written = dict(labelled.labels)
    labels = {key: text for key, text in written.items() if not key.startswith(_ROUTERS)}
    for router in _routers(spec):
        host = hosts[min(router.rule.hosts)] if router.rule.hosts else usual
        labels |= _labels_for(router, host, written)
    moved = _with_labels(spec, {PREFIX + key: text for key, text in labels.items()})
    # The lowest published port was the default of the routes.
    exposed = dict.fromkeys((*spec.task.exposed, f"{labelled.port}/tcp"))
    task = evolve(moved.task, exposed=tuple(exposed))
    return attached(evolve(moved, task=task)) if _routers(spec) else moved


def _labels_for(router: Router, host: str, written: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    key, own = _ROUTERS + router.name, f"Host(`{host}`)"
    rule = _HOST.sub(own, router.rule.text)
    for name in (key, f"{key}-redirect"):
        yield f"{name}.rule", f"{own} && ({rule})" if router.rule.is_open else rule
        for option in ("service", "priority"):
            if text := written.get(f"{key}.{option}"):
                yield f"{name}.{option}", text
    if middlewares := written.get(f"{key}.middlewares"):
        yield f"{key}.middlewares", middlewares
    yield f"{key}-redirect.middlewares", TO_HTTPS
    yield f"{key}.tls", "true"
    if is_public(host):
        yield f"{key}.tls.certresolver", "auto"
