"""Decide which services the entry serves, and which hosts each stack has."""

from collections.abc import Iterable, Iterator

from attrs import evolve

from meshswarm.entry.labels import Labelled, Site, site_of
from meshswarm.entry.rules import wildcard_over
from meshswarm.model.entry import ENTRY
from meshswarm.model.network import NetworkUse, Protocol
from meshswarm.model.service import ServiceSpec, TaskSpec

PREFIX = "traefik."

NETWORK = NetworkUse(name=ENTRY, internal=True)
"""The network in which the entry reaches containers. It gives them no new way to the outside."""


def labels_of(spec: ServiceSpec) -> Labelled | None:
    """Return the service's Traefik labels, if any. Its own labels win over its containers'."""
    labels = {
        key.lower().removeprefix(PREFIX): value
        for source in (spec.task.labels, spec.labels)
        for key, value in sorted(source.items())
        if key.lower().startswith(PREFIX)
    }
    if not labels or spec.mode.is_job or labels.get("enable", "1").lower() not in ("true", "1"):
        return None
    return Labelled(labels=tuple(sorted(labels.items())), port=_usual_port(spec.task))


def _usual_port(task: TaskSpec) -> int:
    """Return the lowest TCP port that the task declares, as Traefik does; else 80."""
    ports = [port.target for port in task.ports if port.protocol is Protocol.TCP]
    exposed = (port.removesuffix("/tcp") for port in task.exposed)
    ports += [int(port) for port in exposed if port.isdecimal() and len(port) <= 5]
    return min(ports, default=80)


def served_labels(spec: ServiceSpec) -> Labelled | None:
    """Return the labels that the entry serves. Containers outside its network may have labels for
    another proxy."""
    return None if lacks_network(spec) else labels_of(spec)


def is_routed(spec: ServiceSpec) -> bool:
    """Return whether the service's labels let the entry send requests to its tasks."""
    labelled = served_labels(spec)
    return labelled is not None and any(
        not balancer.url for balancer in site_of(labelled).balancers.values()
    )


def route_ports(spec: ServiceSpec) -> tuple[int, ...]:
    """Return the ports of the tasks to which the service's own routers send requests."""
    site = site_of(labelled) if (labelled := served_labels(spec)) else Site()
    used = (site.balancers.get(router.balancer.partition("@")[0]) for router in site.routers)
    return tuple(
        sorted({balancer.port for balancer in used if balancer is not None and not balancer.url})
    )


def has_option(spec: ServiceSpec, name: str) -> bool:
    """Return whether one of the service's balancers has this option, such as `sticky`."""
    balancers = site_of(labelled).balancers if (labelled := served_labels(spec)) else {}
    return any(name in balancer.options for balancer in balancers.values())


def tls_secrets(spec: ServiceSpec) -> set[str]:
    """Return the secrets from which the service's routes take certificates and keys."""
    routers = site_of(labelled).routers if (labelled := labels_of(spec)) else ()
    return {name for router in routers for name in router.secrets}


def goes_to_zero(spec: ServiceSpec) -> bool:
    """Return whether autoscaling may leave the service without replicas."""
    return spec.autoscale is not None and spec.autoscale.clamped(0) == 0


def lacks_network(spec: ServiceSpec) -> bool:
    """Return whether the service has networks, and the entry's is not among them."""
    return bool(spec.task.networks) and all(use.name != ENTRY for use in spec.task.networks)


def attached(spec: ServiceSpec) -> ServiceSpec:
    """Return the service with the entry's network, if it can have one."""
    if not lacks_network(spec):
        return spec
    return evolve(spec, task=evolve(spec.task, networks=(*spec.task.networks, NETWORK)))


def is_own_proxy(spec: ServiceSpec) -> bool:
    """Return whether the service is a user's own Traefik, which reads its stack's labels."""
    image = (spec.task.image or "").partition("@")[0].rpartition("/")[2].partition(":")[0]
    return image == "traefik" and spec.name != ENTRY


def owner_of(spec: ServiceSpec) -> str:
    """Return the service's stack, or the service itself if it has none, in words."""
    return f"stack {spec.stack}" if spec.stack else f"service {spec.name}"


def shared_ports(spec: ServiceSpec, entry: ServiceSpec) -> list[int]:
    """Return the ports of the entry that another service publishes too."""
    ours = {port.published for port in entry.task.ports if spec.name != ENTRY}
    return sorted(
        ours & {port.published for port in spec.task.ports if port.protocol is Protocol.TCP}
    )


def trespasses(spec: ServiceSpec, others: Iterable[ServiceSpec]) -> Iterator[str]:
    """Yield a sentence for each way in which the service could get requests for the others."""
    labelled = served_labels(spec)
    if labelled is None:
        return
    for router in site_of(labelled).routers:
        if router.rule.is_open:
            yield f"router {router.name} of {spec.name} is not limited by Host(`...`)"
    mine = hosts_of(labelled)
    over_mine = mine | set(map(wildcard_over, mine))
    for other in others:
        for host in sorted(hosts_of(served_labels(other))):
            if host in over_mine or wildcard_over(host) in mine:
                yield f"host {host} belongs to {owner_of(other)}"


def hosts_of(labelled: Labelled | None) -> set[str]:
    """Return the names that these labels route, or want certificates for."""
    routers = site_of(labelled).routers if labelled else ()
    return {host for router in routers for host in router.rule.hosts | router.certificates}
