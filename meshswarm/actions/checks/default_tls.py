"""Fit the HTTPS that a route gets by default to the cluster that runs it. Pure."""

from collections.abc import Mapping

from attrs import evolve

from meshswarm.entry.labels import BESIDE_HTTP, BY_DEFAULT, Router, site_of
from meshswarm.entry.routing import TO_HTTPS
from meshswarm.entry.rules import wildcard_over
from meshswarm.entry.services import is_own_proxy, labels_of
from meshswarm.model.entry import ENTRY
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, behind
from meshswarm.store.view import View

_RESOLVER = ".tls.certresolver"


def with_default_tls(view: View, stack: StackSpec) -> StackSpec:
    """Return the stack with as much of its default HTTPS as the cluster can give it."""
    return evolve(stack, services=tuple(_fitted(view, stack, spec) for spec in stack.services))


def _fitted(view: View, stack: StackSpec, spec: ServiceSpec) -> ServiceSpec:
    """Return the service with plain HTTP if nobody orders certificates.

    A site that runs on plain HTTP redirects only once it has its certificate. The order may never
    succeed, and browsers remember a redirect.
    """
    resolver = next((key for key, value in spec.labels.items() if value == BY_DEFAULT), "")
    if not resolver.endswith(_RESOLVER):
        return spec
    router = resolver.removesuffix(_RESOLVER)
    is_ordered = _orders_certificates(view, stack)
    if is_ordered and not _lacks_certificate(view, spec):
        return spec
    labels = _without(spec.labels, f"{router}-redirect.") | {resolver: BESIDE_HTTP}
    if not is_ordered or behind(view, view.nodes, WITH_SAFE_DEFAULTS):
        labels = _without(labels, f"{router}.tls")
    return evolve(spec, labels=labels)


def _without(labels: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {key: value for key, value in labels.items() if not key.startswith(prefix)}


def _orders_certificates(view: View, stack: StackSpec) -> bool:
    """Return whether the entry has an authority, or will have one when it is enabled."""
    specs = (*stack.services, *(service.spec for service in view.services.values()))
    if ENTRY not in view.service_ids and any(map(is_own_proxy, specs)):
        return False
    if (entry := view.http_entries.get(ENTRY)) is not None:
        return bool(entry.settings.authority)
    return not any(node.description.wire.is_loopback for node in view.nodes.values())


def _lacks_certificate(view: View, spec: ServiceSpec) -> bool:
    """Return whether the service now answers plain HTTP for a name that awaits its certificate."""
    present = view.service_named(spec.name)
    plain = {
        host
        for router in (_routers(present.spec) if present else ())
        if "http" in router.schemes and TO_HTTPS not in router.middlewares
        for host in router.rule.hosts
    }
    wanted = {name for router in _routers(spec) for name in router.certificates}
    issued = {name for name, row in view.certificates.items() if row.issued}
    return any(issued.isdisjoint((host, wildcard_over(host))) for host in plain & wanted)


def _routers(spec: ServiceSpec) -> tuple[Router, ...]:
    return site_of(labelled).routers if (labelled := labels_of(spec)) else ()
