"""Divide the cluster's pool of IPv4 addresses among networks, nodes, services and tasks.

The pool consists of subnets with 4,096 addresses. Subnet 0 connects the nodes themselves. Each
other subnet is one network:

- 4 to 1,019: four addresses for each node, its gateway and three for containers started by hand
- 1,024 to 1,535: services
- 1,536 to 4,094: tasks

*Invariant:* no allocator has a state. An address is in use exactly while a row has it.
"""

import zlib
from collections.abc import Container, Iterator
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, ip_address
from itertools import chain

PREFIX = 20
"""The prefix length of each subnet."""

DEFAULT_POOL = "10.208.0.0/12"

SUBSTITUTES = "247.0.0.0/8"
"""The addresses that stand for forwarded clients. They are reserved (RFC 1112), so they are neither
in a private range nor used on the internet."""

MAX_WIRED_NODES = 254
"""How many nodes can take part in networks across hosts."""

MAX_ADDRESSED_SERVICES = 512
"""How many services of one network have a virtual address."""

MAX_ADDRESSED_TASKS = 2_559
"""How many tasks of one network have an address."""

NODES = range(1, MAX_WIRED_NODES + 1)
SERVICES = range(1_024, 1_024 + MAX_ADDRESSED_SERVICES)
TASKS = range(SERVICES.stop, SERVICES.stop + MAX_ADDRESSED_TASKS)

_NODE_PREFIX = 30
_TUNNELS = 256
"""The offset of the nodes' WireGuard addresses in subnet 0."""


def check_pool(pool: str) -> None:
    """Raise `ValueError` unless the text is an IPv4 range with space for at least one network."""
    if not 8 <= IPv4Network(pool).prefixlen < PREFIX:
        raise ValueError(f"{pool} must have a prefix from /8 to /{PREFIX - 1}")


def network_numbers(pool: str) -> range:
    """Return the numbers that networks can have in this pool."""
    return range(1, 1 << (PREFIX - IPv4Network(pool).prefixlen))


def subnet_of(pool: str, number: int) -> str:
    """Return the subnet of the network with this number."""
    return f"{_at(pool, number << (32 - PREFIX))}/{PREFIX}"


def node_address(pool: str, number: int) -> str:
    """Return the address at which other nodes reach this node's published ports."""
    return _at(pool, number)


def substitutes_of(number: int) -> str:
    """Return the subnet from which this node forwards outside clients."""
    return f"{_at(SUBSTITUTES, number << 16)}/16"


def tunnel_address(pool: str, number: int) -> str:
    """Return the node's address inside WireGuard."""
    return _at(pool, _TUNNELS + number)


def gateway_of(subnet: str, number: int) -> str:
    """Return the node's own address in a network."""
    return _at(subnet, number << (32 - _NODE_PREFIX))


def engine_range(subnet: str, number: int) -> str:
    """Return the addresses that the node's engine may give out by itself."""
    return f"{gateway_of(subnet, number)}/{_NODE_PREFIX}"


def mac_of(address: str) -> str:
    """Return the hardware address for an IP address. Since it is the same on every host, an address
    can move without a change in anybody's ARP cache."""
    return f"02:42:{IPv4Address(address).packed.hex(':')}"


def free_address(subnet: str, among: range, owner: str, taken: Container[str]) -> str | None:
    """Return a free address for this owner; None if all are taken."""
    addresses = (_at(subnet, offset) for offset in going_round(among, owner))
    return next((address for address in addresses if address not in taken), None)


def going_round(numbers: range, owner: str) -> Iterator[int]:
    """Yield all numbers, from a place that depends on the owner. So a number that has just become
    free is rarely used again at once."""
    first = zlib.crc32(owner.encode()) % len(numbers)
    return chain(numbers[first:], numbers[:first])


@lru_cache(maxsize=8_192)
def _at(subnet: str, offset: int) -> str:
    return str(IPv4Address(subnet.partition("/")[0]) + offset)


def is_loopback(host: str) -> bool:
    """Return whether this name or address always means the own machine (RFC 6761, 6.3)."""
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
