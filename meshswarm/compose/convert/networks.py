"""Read networks: their definitions in a stack, and the networks and names of each service."""

import ipaddress
import re
from collections.abc import Mapping
from typing import Any

from attrs import evolve, frozen

from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, names_of, text
from meshswarm.compose.convert.ports import address
from meshswarm.compose.convert.shared_namespaces import NamespaceOwner, owner_in
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.model.network import MTU, NetworkMode, NetworkUse
from meshswarm.model.service import ServiceSpec

DEFAULT = "default"
"""The network of services that name none."""

OVERLAY = "overlay"
"""Swarm's driver for networks that span hosts."""

_MAKING = frozenset({"internal", "driver", "driver_opts", "labels", "ipam", "attachable"})
"""The attributes that describe how a network is created."""

_ENDPOINT = ("ipv4_address", "ipv6_address", "mac_address", "link_local_ips", "driver_opts")
"""The attributes of one container's endpoint in a network."""

_DRIVER = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.:/-]{0,100}")


def uses(cursor: Cursor) -> dict[str, tuple[Section, Cursor]]:
    """Read a list of network names, or a mapping of names to settings, with their places."""
    if cursor.is_mapping:
        sections: dict[str, Section] = names_of("network")(cursor)
        return {name: (section, section.cursor) for name, section in sections.items()}
    found: dict[str, tuple[Section, Cursor]] = {}
    for item in cursor.items():
        name = applied(text, item)
        if name in found:
            item.fault(f"`{name}` is here twice")
        elif name is not None:
            found[name] = (Section(cursor=item, values={}, places={}), item)
    return found


def mode(word: str) -> NetworkMode | NamespaceOwner:
    """Return the network mode, which replaces the container's own networks."""
    if owner := owner_in(word):
        return owner
    try:
        return NetworkMode(word)
    except ValueError:
        raise NotRunnable(
            f"must be host, none, bridge or service:NAME, not `{word:.40}`; or name `networks`"
        ) from None


def driver(word: str) -> str:
    """Return the name of a driver, if it is valid."""
    if not _DRIVER.fullmatch(word):
        raise NotRunnable(f"`{word:.40}` is not the name of a driver; the usual one is bridge")
    return word


def subnet(text: str) -> str:
    """Return an address range in its usual form."""
    try:
        return str(ipaddress.ip_network(text, strict=False))
    except ValueError:
        raise NotRunnable(f"`{text:.60}` is not an address range such as 172.28.0.0/16") from None


def endpoint_address(text: str) -> str:
    """Return the address of a container in a network, in its usual form."""
    try:
        return address(text)
    except Unfit as error:
        raise NotRunnable(str(error)) from None


def check(network: Section) -> None:
    """Warn about settings of an external network, which have no effect, and about settings
    that do not go with a network across hosts."""
    if network.get("external"):
        for key in _MAKING & network.places.keys():
            network.at(key).warn(f"`{key}` has no effect on an external network")
    elif network.get("driver") == OVERLAY and (key := _use("", network, (), "").why_local):
        network.at(key).warn(
            f"with `{key}` the network stays within each host; remove it to span them"
        )
    elif MTU in network.get("driver_opts", {}) and not _use("", network, (), "").why_local:
        network.at("driver_opts").warn(
            "the MTU has no effect where the network spans hosts: it follows from their devices"
        )


def networks_of(
    service: Section, defined: Mapping[str, Section], stack: str
) -> tuple[NetworkUse, ...]:
    """Return the networks of a service's containers.

    A service without `networks` is in the default network.
    """
    if service.get("network_mode") is not None:
        if "networks" in service.places:
            service.at("networks").fault("does not go with `network_mode`; remove one of the two")
        return ()
    written: Mapping[str, tuple[Section, Cursor]] = service.get("networks", {})
    if not written:
        return (_use(DEFAULT, defined.get(DEFAULT), (), stack),)
    found: list[NetworkUse] = []
    for name, (section, place) in written.items():
        if name not in defined and name != DEFAULT:
            place.fault(f"there is no `{name:.80}` under the file's own `networks`")
            continue
        own = {key: _plain(section.get(key)) for key in _ENDPOINT if key in section.values}
        use = _use(name, defined.get(name), section.get("aliases", ()), stack)
        found.append(evolve(use, endpoint=own))
    return tuple(found)


def _use(key: str, network: Section | None, aliases: tuple[str, ...], stack: str) -> NetworkUse:
    if network is None:
        return NetworkUse(name=f"{stack}_{key}", aliases=aliases)
    is_external = bool(network.get("external", False))
    name = network.get("name", key if is_external else f"{stack}_{key}")
    if is_external:
        return NetworkUse(name=name, aliases=aliases, external=True)
    named = network.get("driver", "bridge")
    return NetworkUse(
        name=name,
        aliases=aliases,
        internal=network.get("internal", False),
        driver_options=network.get("driver_opts", {}),
        labels=network.get("labels", {}),
        driver="bridge" if named in (OVERLAY, "default") else named,
        ipv6=network.get("enable_ipv6"),
        ipam=_ipam(network.get("ipam")),
    )


def _ipam(section: Section | None) -> dict[str, Any]:
    if section is None:
        return {}
    ranges = [dict(pool.values) for pool in section.get("config", ())]
    return {**section.values, "config": ranges} if ranges else dict(section.values)


def _plain(value: Any) -> Any:
    return list(value) if isinstance(value, tuple) else value


# --- names between the containers of a project: `links`, `expose` and `container_name` ------------

_CONTAINER_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")
_PORT = re.compile(r"[0-9]{1,5}(-[0-9]{1,5})?(/(tcp|udp|sctp))?")


@frozen(kw_only=True)
class Link:
    """Another service of the file, with a further name for it."""

    key: str
    alias: str
    place: Cursor


def links(cursor: Cursor) -> tuple[Link, ...]:
    """Read a list of `SERVICE` or `SERVICE:ALIAS`."""
    found = []
    for item in cursor.items():
        written = applied(text, item)
        if written:
            key, _, alias = written.partition(":")
            found.append(Link(key=key, alias=alias, place=item))
    return tuple(found)


def external(cursor: Cursor) -> tuple[str, ...]:
    """Read links to containers outside the file, which cannot be made."""
    for link in value_types.different(text)(cursor):
        cursor.cannot_run(
            f"`{link:.80}` is a container by its name, and containers get new names and nodes "
            "here. Join the network of that service with `external: true`, where its full name "
            "and its `aliases` are known"
        )
    return ()


def container_name(cursor: Cursor) -> str:
    """Read a further name of the service. Engines want at least two characters."""
    name = text(cursor)
    if not _CONTAINER_NAME.search(name):
        cursor.not_in_compose("must have two letters, digits or _.- in a row")
    return name


def exposed(cursor: Cursor) -> tuple[str, ...]:
    """Read ports or ranges of ports, each with its protocol if that is not tcp."""
    found = []
    for item in cursor.items():
        port = applied(_port, item)
        if port is not None:
            found.append(port)
    return tuple(found)


def _port(cursor: Cursor) -> str | None:
    if cursor.is_null:
        raise Unfit("has no value: write a port, or remove it")
    written = cursor.stringified()
    if not written:  # a variable that is not set
        return None
    if not _PORT.fullmatch(written):
        raise NotRunnable(f"`{written:.40}` is not a port; write 8080, 8080/udp or 8080-8090")
    return written


def with_names(
    specs: Mapping[str, ServiceSpec], sections: Mapping[str, Section]
) -> dict[str, ServiceSpec]:
    """Return the services, each with the further names that the file gives it."""
    names: dict[str, list[str]] = {key: [] for key in specs}
    for key, section in sections.items():
        if own := section.get("container_name"):
            names[key].append(own)
            if specs[key].replicas > 1:
                section.at("container_name").warn(
                    "it is a name in the service's networks; each replica's container has its own"
                )
        for link in section.get("links", ()):
            if link.key in names and link.alias:
                names[link.key].append(link.alias)
    return {key: _named(spec, names[key]) for key, spec in specs.items()}


def _named(spec: ServiceSpec, names: list[str]) -> ServiceSpec:
    if not names:
        return spec
    networks = tuple(
        evolve(use, aliases=tuple(dict.fromkeys((*use.aliases, *names))))
        for use in spec.task.networks
    )
    return evolve(spec, task=evolve(spec.task, networks=networks))
