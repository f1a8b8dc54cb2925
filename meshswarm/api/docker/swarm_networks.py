"""Show the networks of services as networks with the scope `swarm`, and read new ones. Pure."""

import json
from collections.abc import Mapping
from functools import cached_property
from ipaddress import ip_address, ip_network

from attrs import evolve, frozen

from meshswarm.api.docker.bodies import LABELS, Json, Kept, encoded, head, time_text
from meshswarm.api.docker.endpoint import find
from meshswarm.api.docker.nodes import address_of
from meshswarm.api.docker.specs.shape import check_name, network_id
from meshswarm.entry.services import labels_of
from meshswarm.errors import Conflict, Denied, Invalid
from meshswarm.model.docker_objects import DeclaredNetwork
from meshswarm.model.network import ENCRYPTED, NetworkMode, NetworkUse, Port, subnet_of
from meshswarm.model.node import Node, NodeRole
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.network.endpoints import carries_traffic
from meshswarm.store.lookups.docker_swarm import swarm_of
from meshswarm.store.lookups.ports import open_ports
from meshswarm.store.topics.docker_objects import PutDockerSwarm
from meshswarm.store.view import View

MODES = {network_id(mode.value): mode for mode in NetworkMode}
"""Docker's predefined networks by id. A service in one of them has a `network_mode`."""

INGRESS = "Ingress"
"""The key in a swarm's settings for the request that made its ingress network; null for none."""

_USUAL_INGRESS = {"Name": "ingress", "Driver": "overlay", "Ingress": True}

CREATE = {
    **dict.fromkeys(("Name", "Driver", "Scope"), str),
    **dict.fromkeys(("Internal", "Attachable", "Ingress", "ConfigOnly", "CheckDuplicate"), bool),
    "EnableIPv4": Kept(bool),
    "EnableIPv6": bool,
    "IPAM": {
        "Driver": str,
        "Options": LABELS,
        "Config": [{"Subnet": str, "IPRange": str, "Gateway": str, "AuxiliaryAddresses": LABELS}],
    },
    "ConfigFrom": {"Network": str},
    "Options": LABELS,
    "Labels": LABELS,
}


@frozen
class SwarmNetwork:
    """A network that is declared, or that a service is in."""

    use: NetworkUse
    created_at_ms: int = 0
    declared: DeclaredNetwork | None = None

    @property
    def name(self) -> str:
        """The network's name."""
        return self.use.name

    @property
    def posted(self) -> Json:
        """The request that declared the network; empty if a deploy has made it."""
        return json.loads(self.declared.posted) if self.declared else {}

    @property
    def is_ingress(self) -> bool:
        """Whether this network stands for the published ports."""
        return bool(self.posted.get("Ingress"))

    @property
    def driver(self) -> str:
        """Docker's name of the driver."""
        usual = self.use.driver if self.use.why_local else "overlay"
        return str(self.posted.get("Driver", usual))

    @property
    def warnings(self) -> list[str]:
        """The parts of the declaration that have no effect."""
        posted = self.posted
        unused = ["IPAM"] if posted.get("IPAM", {}).get("Config") else []
        unused += ["EnableIPv6"] if "EnableIPv6" in posted else []
        unused += [f"option {key}" for key in posted.get("Options", ()) if key != ENCRYPTED]
        if not unused or self.use.why_local:
            return []
        return [
            f"network {self.name}: {', '.join(unused)} has no effect: a network across hosts "
            "gets its IPv4 subnet and its MTU from the cluster"
        ]


def swarm_networks(view: View) -> dict[str, SwarmNetwork]:
    """Return all networks by id. The oldest service that defines a network describes it."""
    found: dict[str, SwarmNetwork] = {}
    for service in sorted(
        view.services.values(), key=lambda service: (service.created_at_ms, service.id)
    ):
        for use in service.spec.task.networks:
            known = found.get(use.name)
            if known is None or (known.use.external and not use.external):
                found[use.name] = SwarmNetwork(use, service.created_at_ms)
    for name, row in view.declared_networks.items():
        found[name] = SwarmNetwork(row.use, row.created_at_ms, row)
    if ingress := ingress_network(view):
        found.setdefault(ingress.name, ingress)
    return {network_id(name): found[name] for name in sorted(found)}


def ingress_network(view: View) -> SwarmNetwork | None:
    """Return the ingress network; None if it was removed, or a stack's network has its name."""
    swarm = swarm_of(view)
    posted = json.loads(swarm.posted).get(INGRESS, _USUAL_INGRESS)
    if not posted or posted["Name"] in view.networks or posted["Name"] in view.declared_networks:
        return None
    row = declaration(posted)
    return SwarmNetwork(row.use, swarm.created_at_ms, row)


def network_of(view: View, use: NetworkUse) -> SwarmNetwork:
    """Return the network of a task, without a search through all services."""
    row = view.declared_networks.get(use.name)
    return SwarmNetwork(row.use, row.created_at_ms, row) if row else SwarmNetwork(use)


def target_id(text: str, networks: Mapping[str, SwarmNetwork]) -> str:
    """Return the id of the network that a client names, which may be a predefined one."""
    ids = {network.name: key for key, network in networks.items()}
    ids |= {mode.value: key for key, mode in MODES.items()}
    return find("network", text, {key: key for key in ids.values()}, ids, to_act=True)


def predefined(mode: NetworkMode) -> SwarmNetwork:
    """Return one of the networks that every engine has."""
    use = NetworkUse(name=mode.value)
    driver = "null" if mode is NetworkMode.NONE else mode.value
    return SwarmNetwork(use, declared=DeclaredNetwork(use=use, posted=encoded({"Driver": driver})))


def declaration(posted: Json) -> DeclaredNetwork:
    """Return the network that a request creates. Only the driver `overlay` spans hosts."""
    name, driver = posted.get("Name", ""), posted.get("Driver", "bridge")
    if name in ("host", "bridge"):
        raise Conflict(f"network with name {name} already exists")
    if name in ("none", "default"):
        raise Denied(f"{name} is a pre-defined network and cannot be created")
    check_name(name)
    if posted.get("Ingress") and posted.get("Attachable"):
        raise Invalid("ingress network cannot be attachable")
    if posted.get("Ingress") and driver != "overlay":
        raise Denied("an ingress network needs the driver overlay")
    ipam = posted.get("IPAM", {})
    if posted.get("EnableIPv4") is False:
        raise Invalid("IPv4 cannot be disabled in a Swarm scoped network")
    if posted.get("ConfigOnly") or posted.get("ConfigFrom"):
        raise Invalid("a network for services cannot use ConfigOnly or ConfigFrom")
    if ipam.get("Driver", "default") != "default":
        raise Invalid("a network for services has the IPAM driver `default`")
    options, is_overlay = posted.get("Options", {}), driver == "overlay"
    ranges = [_compose_range(config) for config in ipam.get("Config", ())]
    use = NetworkUse(
        name=name,
        internal=posted.get("Internal", False),
        labels=posted.get("Labels", {}),
        driver="bridge" if is_overlay else driver,
        driver_options={k: v for k, v in options.items() if k == ENCRYPTED or not is_overlay},
        ipv6=None if is_overlay else posted.get("EnableIPv6"),
        ipam={"config": ranges} if ranges and not is_overlay else {},
    )
    return DeclaredNetwork(use=use, posted=encoded(posted | {"Driver": driver}))


_RANGE_KEYS = {
    "Subnet": "subnet",
    "IPRange": "ip_range",
    "Gateway": "gateway",
    "AuxiliaryAddresses": "aux_addresses",
}


def _compose_range(posted: Json) -> Json:
    for key in posted.keys() - {"AuxiliaryAddresses"}:
        try:
            ip_address(posted[key]) if key == "Gateway" else ip_network(posted[key])
        except ValueError as error:
            raise Invalid(f"IPAM.Config.{key}: {error!s:.200}") from None
    if {"Subnet", "Gateway"} <= posted.keys() and (
        ip_address(posted["Gateway"]) not in ip_network(posted["Subnet"])
    ):
        raise Invalid(f"subnet {posted['Subnet']} does not contain gateway {posted['Gateway']}")
    return {_RANGE_KEYS[key]: value for key, value in posted.items()}


def _ranges(view: View, network: SwarmNetwork) -> list[Json]:
    use = network.use
    if network.is_ingress:  # the subnet in which nodes pass connections on to each other
        wires = (node.description.wire for node in view.nodes.values())
        pools = {wire.pool for wire in wires if wire.is_usable}
        return [{"Subnet": subnet_of(pool, 0)} for pool in sorted(pools)]
    if (row := view.networks.get(use.name)) is not None:
        return [{"Subnet": row.subnet}]
    return [
        {key: given[name] for key, name in _RANGE_KEYS.items() if name in given}
        for given in use.ipam.get("config", ())
    ]


def network_row(view: View, network: SwarmNetwork) -> Json:
    """Return the network as `GET /networks` lists it.

    Posted fields come back even if they have no effect. Otherwise, tools that compare them would
    replace the network at each run.
    """
    use, posted = network.use, network.posted
    ipam, ranges = posted.get("IPAM", {}), _ranges(view, network)
    ranges += [config for config in ipam.get("Config", ()) if config not in ranges]
    return {
        "Name": use.name,
        "Id": network_id(use.name),
        "Created": time_text(network.created_at_ms),
        "Scope": "swarm",
        "Driver": network.driver,
        "EnableIPv4": True,
        "EnableIPv6": posted.get("EnableIPv6", bool(use.ipv6)),
        "IPAM": {"Driver": "default", "Options": ipam.get("Options"), "Config": ranges},
        "Internal": use.internal,
        "Attachable": posted.get("Attachable", False),
        "Ingress": network.is_ingress,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {},
        "Options": dict(use.driver_options) | posted.get("Options", {}),
        "Labels": dict(use.labels),
    }


def endpoints(network: SwarmNetwork, local: Json) -> Json:
    """Return `Containers`, from the engine's description of its own part of the network.

    As in Swarm, an overlay network also lists the node's own endpoint. Here that is the gateway.
    """
    found: Json = dict(local.get("Containers") or {})
    first, *_ = (local.get("IPAM") or {}).get("Config") or [{}]
    if found and network.driver == "overlay" and first.get("Gateway"):
        found[f"lb-{network.name}"] = {
            "Name": f"{network.name}-endpoint",
            "EndpointID": "",
            "MacAddress": "",
            "IPv4Address": f"{first['Gateway']}/{first['Subnet'].partition('/')[2]}",
            "IPv6Address": "",
        }
    return found


def attached_network(view: View, network: SwarmNetwork) -> Json:
    """Return the network as a task's `NetworksAttachments` show it."""
    use, driver, at_ms = network.use, {"Name": network.driver}, network.created_at_ms
    version = network.declared.version if network.declared else 0
    subnets = [
        {"Subnet": config["Subnet"]} for config in _ranges(view, network) if "Subnet" in config
    ]
    return head(network_id(use.name), version, at_ms, at_ms) | {
        "Spec": {
            "Name": use.name,
            "Labels": dict(use.labels),
            "DriverConfiguration": driver,
            "Internal": use.internal,
            **({"Ingress": True} if network.is_ingress else {}),
            "Scope": "swarm",
        },
        "DriverState": driver,
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": subnets},
    }


# --- published ports as Swarm's network `ingress` -------------------------------------------------
# No container is in this network, since each node forwards published ports by itself. Prometheus
# joins an address in it with a published port, so the addresses are those of nodes.


class Ingress:
    """The addresses of services and tasks in the ingress network of one view."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._addresses: dict[str, str] = {}

    @cached_property
    def network(self) -> SwarmNetwork | None:
        """The network; None after its removal."""
        return ingress_network(self._view)

    def has(self, service: ServiceSpec, task: TaskSpec) -> bool:
        """Return whether the service's tasks with this spec are shown in the network."""
        return bool(_ports(task) and self.network and not misleads_traefik(service, task))

    def virtual_address(self, service: ServiceSpec) -> str:
        """Return the address of a node that answers on the service's ports; empty if none does."""
        ports = _ports(service.task)
        return next((self.address(node) for node in self._nodes if _listens(node, ports)), "")

    def address(self, node: Node) -> str:
        """Return the node's address with a prefix length; empty if it is unknown."""
        if node.id not in self._addresses:
            host = address_of(node)
            length = 128 if ":" in host else 32
            self._addresses[node.id] = "" if host == "0.0.0.0" else f"{host}/{length}"
        return self._addresses[node.id]

    @cached_property
    def _nodes(self) -> list[Node]:
        """The working nodes. Managers come first, because they come and go least often."""
        nodes = (node for node in self._view.nodes.values() if carries_traffic(node))
        known = filter(self.address, nodes)
        return sorted(known, key=lambda node: (node.role is not NodeRole.MANAGER, node.name))


def _ports(task: TaskSpec) -> list[Port]:
    return [port for port in open_ports(task) if port.is_ingress]


def _listens(node: Node, ports: list[Port]) -> bool:
    wire = node.description.wire
    return not any(wire.port_problem(port.published, port.protocol) for port in ports)


def misleads_traefik(service: ServiceSpec, task: TaskSpec) -> bool:
    """Return whether Traefik must not see a node's address for this service.

    Traefik joins any one of a task's addresses with the port in the labels. On a node, that port
    may be closed, or be Traefik's own. And an address in another network leads to the task itself.
    """
    labelled = labels_of(service)
    labels = labelled.labels if labelled else ()
    named = {text for key, text in labels if key.endswith(".loadbalancer.server.port")}
    published = {str(port.published) for port in _ports(task)}
    return bool(named) and (bool(task.networks) or not named <= published)


def is_ingress_removed(view: View) -> bool:
    """Return whether a client has removed the ingress network, and has created no other one."""
    return json.loads(swarm_of(view).posted).get(INGRESS, {}) is None


def replacement(view: View, posted: Json | None) -> PutDockerSwarm:
    """Return the command that gives the swarm this ingress network, or none."""
    if posted is None:
        for service in view.sorted_services():
            if _ports(service.spec.task):
                raise Invalid(
                    f"ingress network cannot be removed because service {service.spec.name} "
                    "depends on it"
                )
    row = swarm_of(view)
    settings = json.loads(row.posted) | {INGRESS: posted}
    return PutDockerSwarm(swarm=evolve(row, posted=encoded(settings)))
