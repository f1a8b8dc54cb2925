"""Derive a node's part in the floating address from the routes, and write it for keepalived.

All nodes that can serve have one priority, and all others a lower one. In VRRP (RFC 5798) only a
higher priority preempts. So a host that returns leaves the address where it is. A holder that
cannot serve keeps the address until another node has taken it, or for good if no node is fitter.

systemd-networkd deletes foreign addresses from its devices whenever it restarts or netplan is
applied. So the holder also has the address on `lo`, which keeps it serving. keepalived ignores the
deletion, and the agent puts the address back on the device.
"""

import re
import zlib
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, ip_address
from typing import Any

from attrs import frozen

from meshswarm.features.entry.decide.address import interface_for
from meshswarm.features.entry.decide.traefik import PORTS
from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY, floating_address
from meshswarm.network.devices import is_ours
from meshswarm.network.routes import NodeRoute, Routes

ADVERT_S = 0.3
"""The time between two signs of life of the holder. Others take over after three missing ones."""

MAX_INTERFACES = 32
"""How many addresses of a host are reported."""

_UNHEARD_GROUP = "224.0.0.254"
"""Without peers keepalived uses multicast. No router listens to this group (RFC 4727)."""

_STAND_IN = "127.0.112.1/32"
"""Adverts over IPv4 must name an IPv4 address. With a floating IPv6 address they name this."""

_DEVICE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}")
_OF_ENGINES = re.compile(r"docker0|docker_gwbridge|podman[0-9]+|br-[0-9a-f]{12}")


@stored_as(is_unhealthy="is_sick")
@frozen(kw_only=True)
class Duty:
    """A node's part in the floating address."""

    address: str = ""
    """The address that keepalived moves; empty if the leader's command does that."""
    source: str
    """The node's address in the cluster. VRRP uses it, also for an address of another network."""
    peers: tuple[str, ...] = ()
    entry_port: int = 0
    """The entry's port for HTTP; 0 while the entry is disabled."""
    is_drained: bool = False
    is_unhealthy: bool = False
    is_named: bool = False
    """Whether the leader's command has led the clients to this node."""


def duty_of(routes: Routes, node_id: NodeId) -> Duty | None:
    """Return the node's part; None if it takes no part."""
    route, me = routes.http_entries.get(ENTRY), routes.nodes.get(node_id)
    if route is None or me is None:
        return None

    def takes_part(node: NodeRoute) -> bool:
        if not route.address:
            return route.has_command and bool(node.wire.address)
        return node.wire.is_usable and interface_for(route.address, node.interfaces) is not None

    if not takes_part(me):
        return None
    others = (
        node_route
        for node_route in routes.nodes.values()
        if node_route.id != me.id and takes_part(node_route)
    )
    ports = (
        port
        for service_route in routes.services.values()
        if service_route.name == ENTRY
        for port in service_route.ports
    )
    return Duty(
        address=route.address,
        source=me.wire.address,
        peers=tuple(sorted({node_route.wire.address for node_route in others})),
        entry_port=next((port.published for port in ports if port.target == PORTS["http"]), 0),
        is_drained=me.is_drained,
        is_unhealthy=me.is_unhealthy,
        is_named=route.holder == me.id,
    )


def devices_in(listing: Iterable[Mapping[str, Any]], floating: str) -> dict[str, str]:
    """Return the device of each of the host's own addresses in the output of `ip -json address`."""
    found = [
        (f"{address['local']}/{address['prefixlen']}", device["ifname"])
        for device in listing
        if not (is_ours(device["ifname"]) or _OF_ENGINES.fullmatch(device["ifname"]))
        for address in device.get("addr_info", ())
        if address.get("scope") == "global" and not address.get("temporary")
        if address["local"] != floating
        or address["prefixlen"] != ip_address(floating).max_prefixlen
    ]
    return dict(found[:MAX_INTERFACES])


def alone(address: str) -> str:
    """Return the address with the longest prefix, so that the host never picks it as a source."""
    return f"{floating_address(address)}/{ip_address(address).max_prefixlen}"


def devices_for(duty: Duty, devices: Mapping[str, str]) -> tuple[str, str]:
    """Return the devices for VRRP and for the address. Raises `ValueError`."""
    own = next(
        (interface for interface in devices if interface.startswith(f"{duty.source}/")), None
    )
    shared = interface_for(duty.address, devices)
    if own is None or shared is None:
        raise ValueError(f"no device is in the network of {duty.address if own else duty.source}")
    for name in (devices[own], devices[shared]):
        if not _DEVICE.fullmatch(name):
            raise ValueError(f"rename the device {name!r} with only letters, digits and `_.-`")
    return devices[own], devices[shared]


def configuration(
    duty: Duty, cluster_id: str, devices: Mapping[str, str], shell: str = "/usr/bin/sh"
) -> str:
    """Return keepalived's file. Raises `ValueError`.

    It has only numbers, parsed addresses, checked names of devices and the shell. The check and its
    paths come from the environment. Two clusters may get one router id, but each hears only its own
    peers.
    """
    own, shared = devices_for(duty, devices)
    peers = "".join(f"    {IPv4Address(peer)}\n" for peer in duty.peers)
    unicast = (
        f"  unicast_src_ip {IPv4Address(duty.source)}\n  check_unicast_src\n"
        f"  unicast_peer {{\n{peers}  }}\n"
    )
    on_device = f"{alone(duty.address)} dev {shared} no_track"
    if ":" in duty.address:
        advertised, others = f"{_STAND_IN} dev lo", f"{on_device}\n    {alone(duty.address)} dev lo"
    else:  # with a wider scope, devices without an address would take this one as their source
        advertised, others = on_device, f"{alone(duty.address)} dev lo scope host"
    tracked = f"  track_interface {{\n    {shared}\n  }}\n" if shared != own else ""
    return f"""global_defs {{
  vrrp_version 3
  vrrp_priority -10
  vrrp_startup_delay 2
  vrrp_mcast_group4 {_UNHEARD_GROUP}
  vrrp_garp_master_refresh 10
  vrrp_higher_prio_send_advert true
  script_user root
  enable_script_security
}}
vrrp_script serves {{
  script "{shell} -c 'eval $CHECK'"
  interval 1
  timeout 10
  weight 100
  init_fail
}}
vrrp_instance meshswarm {{
  state BACKUP
  interface {own}
  virtual_router_id {1 + zlib.crc32(f"{cluster_id} {duty.address}".encode()) % 255}
  priority 100
  advert_int {ADVERT_S}
{unicast if peers else ""}  virtual_ipaddress {{
    {advertised}
  }}
  virtual_ipaddress_excluded {{
    {others}
  }}
{tracked}  track_script {{
    serves
  }}
}}
"""
