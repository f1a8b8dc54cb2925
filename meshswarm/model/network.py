"""Define networks, published ports, and how a node is connected with the others."""

import re
from collections.abc import Mapping
from enum import Enum
from ipaddress import IPv4Address
from typing import Any

from attrs import Factory, field, frozen
from attrs.validators import and_, ge, le, matches_re

from meshswarm.formats.text_codes import CANNOT_LISTEN, IN_CONTAINER
from meshswarm.ids import ServiceId, Version
from meshswarm.model import addresses

ENCRYPTED = "encrypted"
"""The driver option with which a network demands encryption between hosts, as in Swarm."""

TRIAL_NETWORK = re.compile(r"trial-[a-z0-9]{7,8}")
"""The name of the network in which the trials of one drill or rehearsal run together."""

MTU = "com.docker.network.driver.mtu"
"""The driver option with the size of a network's packets."""


class Protocol(Enum):
    """The transport of a port."""

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


@frozen(kw_only=True)
class Port:
    """A port that is published on every node, or on the task's own node."""

    target: int = field(validator=and_(ge(1), le(65535)))
    """The port inside the container."""
    published: int = field(default=0, validator=and_(ge(0), le(65535)))
    """The port on the node; 0 lets the node choose a free one."""
    protocol: Protocol = Protocol.TCP
    host_ip: str = ""
    """The address of the node on which to listen; empty for all addresses."""
    is_ingress: bool = False
    """Whether every node answers on the port (`mode: ingress`), not only the task's own."""

    def __attrs_post_init__(self) -> None:
        if self.is_ingress and not self.can_be_ingress:
            raise ValueError("only a fixed TCP or UDP port on all addresses can be on every node")

    @property
    def can_be_ingress(self) -> bool:
        """Return whether every node could answer on this port."""
        is_open = self.host_ip in ("", "0.0.0.0")
        return is_open and self.published > 0 and self.protocol is not Protocol.SCTP

    @property
    def shown(self) -> str:
        """Return the port as a task's status lists it."""
        return f"{self.host_ip or '0.0.0.0'}:{self.published}->{self.inside}"

    @property
    def inside(self) -> str:
        """Return the task's own port as `TARGET/PROTOCOL`."""
        return f"{self.target}/{self.protocol.value}"


class EndpointMode(Enum):
    """The meaning of a service's name: one virtual address, or the addresses of its tasks."""

    VIP = "vip"
    DNSRR = "dnsrr"


@frozen(kw_only=True)
class NetworkUse:
    """A container's membership in a network, where containers find each other by name.

    On each node, the network is made with the first task and removed with the last. It spans hosts
    if it has a `Network` row. An external network is made by the operator or by another stack.
    """

    name: str
    """The name that the user wrote, or `STACK_NETWORK`."""
    aliases: tuple[str, ...] = ()
    """Further names by which other containers in the network find this one."""
    external: bool = False
    internal: bool = False
    """Whether the network has no access to the outside."""
    driver_options: Mapping[str, str] = Factory(dict)
    labels: Mapping[str, str] = Factory(dict)
    driver: str = "bridge"
    ipv6: bool | None = None
    """Whether the network has IPv6 addresses; None for the engine's default."""
    ipam: Mapping[str, Any] = Factory(dict)
    """Address ranges, as in Compose: `{driver, config: [{subnet, gateway, ...}], options}`."""
    endpoint: Mapping[str, Any] = Factory(dict)
    """The container's own addresses and options in the network, by their names in Compose."""

    @property
    def is_encrypted(self) -> bool:
        """Return whether traffic between hosts must be encrypted."""
        return self.driver_options.get(ENCRYPTED, "false").lower() != "false"

    @property
    def why_local(self) -> str:
        """Return the Compose attribute that keeps the network within each host; empty if none."""
        obstacles = {
            "driver": self.driver != "bridge",
            "ipam": self.ipam.get("config") or self.ipam.get("driver", "default") != "default",
            "enable_ipv6": self.ipv6,
            "driver_opts": self.driver_options.keys() - {ENCRYPTED, MTU},
            "ipv4_address": "ipv4_address" in self.endpoint,
        }
        return next((name for name, holds in obstacles.items() if holds), "")


class NetworkMode(Enum):
    """The kind of network of a container without named networks."""

    HOST = "host"
    NONE = "none"
    BRIDGE = "bridge"
    """The engine's default network, where containers have no names."""


@frozen(kw_only=True)
class Network:
    """A network that spans hosts. It exists while a service or a task is in it."""

    name: str
    pool: str
    number: int
    """The position of the network's subnet in `pool`."""
    mtu: int
    internal: bool = False
    encrypted: bool = False
    services: Mapping[ServiceId, str] = Factory(dict)
    """The virtual address of each service in the network; empty for a service without one."""
    version: Version = Version(0)

    def __attrs_post_init__(self) -> None:
        addresses.check_pool(self.pool)
        if self.number not in addresses.network_numbers(self.pool):
            raise ValueError(f"the pool {self.pool} has no subnet {self.number}")

    @property
    def subnet(self) -> str:
        """Return the network's range of addresses."""
        return addresses.subnet_of(self.pool, self.number)


@frozen(kw_only=True)
class Wire:
    """How other nodes send traffic to a node's tasks, as its agent reports it."""

    address: str = ""
    """The host's IPv4 address; empty if it has none."""
    pool: str = ""
    """The node's setting `network.pool`."""
    mtu: int = field(default=0, validator=and_(ge(0), le(65_535)))
    """The size of the largest packet of a task that fits into a packet between hosts."""
    public_key: str = field(default="", validator=matches_re(r"([A-Za-z0-9+/]{43}=)?"))
    """The node's WireGuard key; empty if its traffic is plain text."""
    lacks_wireguard: bool = False
    """Whether the node has no key although its settings ask for encryption."""
    obstacle: str = ""
    """Why the node cannot join networks across hosts, and what helps; empty if it can."""
    problems: tuple[str, ...] = ()
    """Sentences about what does not work at present, each with what helps."""

    def __attrs_post_init__(self) -> None:
        # Other nodes write these values into the rules of their kernels.
        if self.address:
            IPv4Address(self.address)
        if self.pool:
            addresses.check_pool(self.pool)

    @property
    def is_usable(self) -> bool:
        """Return whether the node can join networks across hosts."""
        return bool(self.address and self.pool and not self.obstacle)

    @property
    def is_loopback(self) -> bool:
        """Return whether the cluster is on one host, as with `meshswarm dev`."""
        return self.address.startswith("127.")

    def refuses(self, other: Wire) -> bool:
        """Return whether two nodes exchange no traffic of tasks, because it would be plain text to
        or from a public address. With `network.wireguard = false`, a node agrees to plain text."""
        ends = {self.address, other.address}
        if not (self.lacks_wireguard or other.lacks_wireguard) or len(ends - {""}) < 2:
            return False
        return any(IPv4Address(address).is_global for address in ends)

    def port_problem(self, port: int, protocol: Protocol) -> str:
        """Return why the node cannot listen on a published port; empty if it can."""
        start = CANNOT_LISTEN.format(port=port, protocol=protocol.value)
        return next((problem for problem in self.problems if problem.startswith(start)), "")


def about_closed_port(port: int, protocol: Protocol, owner: str, reason: str) -> str:
    """Return the problem of a node that cannot listen on a port. `reason` is the system's."""
    advice = f"`ss -lnp --{protocol.value} sport = {port}` shows who has the port"
    if reason == "Permission denied":
        advice = f"start the node as root, or `sysctl net.ipv4.ip_unprivileged_port_start={port}`"
    elif IN_CONTAINER in reason:
        advice = "leave the port free there, and `meshswarm restart` that container's service"
    start = CANNOT_LISTEN.format(port=port, protocol=protocol.value)
    return f"{start}for {owner} ({reason}): {advice}"


def is_ndots(option: str) -> bool:
    """Return whether this item of `dns_opt` sets `ndots`."""
    return option.partition(":")[0].strip() == "ndots"
