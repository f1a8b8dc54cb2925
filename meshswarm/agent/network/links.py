"""Keep the host's VXLAN devices, WireGuard device and routing rules as planned. All calls block."""

import socket
from pathlib import Path

from meshswarm.agent.network import programs
from meshswarm.ids import NodeId
from meshswarm.model.addresses import (
    SUBSTITUTES,
    mac_of,
    node_address,
    substitutes_of,
    tunnel_address,
)
from meshswarm.network import devices
from meshswarm.network.devices import WIRE, Vxlan
from meshswarm.network.outlook import Outlook

_SETTINGS = Path("/proc/sys/net/ipv4")
_UNREACHABLE = 1 << 3
"""The bit of ICMP's "destination unreachable" in `icmp_ratemask`."""


def present() -> dict[str, int]:
    """Return the index of each of the host's devices, by name."""
    return {name: index for index, name in socket.if_nameindex()}


class Links:
    """Changes only what differs from the last call. `key_file` has the WireGuard key."""

    def __init__(self, node_id: NodeId, key_file: Path) -> None:
        self._tunnel, self._key_file = devices.tunnel_of(node_id), key_file
        self._made: dict[str, tuple[Vxlan, int | None]] = {}
        """Each device as it was written, with the index of its bridge."""
        self._routed: object = None
        self._tunnelled: str | None = None

    def doubt(self) -> None:
        """Let the next call compare everything with the kernel: others may have changed it."""
        self._made, self._routed = {}, None

    def keep(self, outlook: Outlook) -> None:
        """Create, change and delete devices. A segment waits for its bridge. Raises `OSError`."""
        there = present()
        wanted = [vxlan for vxlan in devices.vxlans_of(outlook) if vxlan.bridge in {"", *there}]
        spare = set(filter(devices.is_vxlan, there)) - {vxlan.name for vxlan in wanted}
        failures: list[OSError] = []
        for device in wanted:
            try:
                self._keep_vxlan(device, there)
            except OSError as error:
                # The engine may have removed the bridge just now.
                if present().get(device.bridge) == there.get(device.bridge):
                    failures.append(error)
        routed = (outlook.me, outlook.peers, outlook.silent)
        if routed != self._routed or WIRE not in there:
            _route(outlook)
            self._keep_tunnel(outlook, exists=self._tunnel in there)
            self._routed = routed
        programs.batch("ip", (f"link del {name}" for name in sorted(spare)))
        if failures:
            raise failures[0]

    def _keep_vxlan(self, device: Vxlan, there: dict[str, int]) -> None:
        made, bridge = self._made.pop(device.name, (None, None))
        exists = device.name in there
        if made and exists and (made.mtu, bridge) == (device.mtu, there.get(device.bridge)):
            entries = made.entries
        else:
            programs.batch("ip", devices.link_commands(device, exists=exists))
            entries = _entries_of(device)
        programs.batch("bridge", devices.entry_commands(device, entries))
        self._made[device.name] = device, there.get(device.bridge)

    def _keep_tunnel(self, outlook: Outlook, *, exists: bool) -> None:
        me, name = outlook.me, self._tunnel
        if not me.wire.public_key:
            programs.batch("ip", [f"link del {name}"] if exists else [])
            return
        programs.batch("ip", [] if exists else [f"link add {name} type wireguard"])
        peers = devices.tunnel_peers(outlook, _located(name))
        if peers != self._tunnelled or not exists:
            key = self._key_file.read_text().strip()
            own = f"[Interface]\nPrivateKey = {key}\nListenPort = {devices.TUNNEL_PORT}\n"
            programs.run("wg", "syncconf", name, "/dev/stdin", text=own + peers)
            self._tunnelled = peers
        _address(name, tunnel_address(me.wire.pool, me.number))
        programs.batch("ip", [f"link set {name} mtu {me.wire.mtu + devices.VXLAN_BYTES} up"])

    def remove(self) -> None:
        """Delete our devices and routing rules. Raises `OSError`."""
        self.doubt()
        rules = filter(None, map(devices.own_rule, programs.listed("ip", "rule", "show")))
        ours = [name for name in present() if devices.is_vxlan(name) or name == self._tunnel]
        programs.batch("ip", [*(f"rule del {x}" for x in rules), *(f"link del {x}" for x in ours)])


def _entries_of(device: Vxlan) -> frozenset[devices.Entry]:
    """Return our forwarding entries of a device. The kernel's own are permanent, without a host."""
    rows = programs.listed("bridge", "fdb", "show", "dev", device.name)
    ours = (row for row in rows if "dst" in row or row.get("state") == "static")
    return frozenset((row["mac"], row.get("dst", "")) for row in ours)


def _located(tunnel: str) -> set[str]:
    """Return the keys of the peers for which a WireGuard device has an endpoint."""
    rows = (line.split() for line in programs.run("wg", "show", tunnel, "endpoints").splitlines())
    return {row[0] for row in rows if row[-1] != "(none)"}


def _route(outlook: Outlook) -> None:
    """Give the wire its addresses, and a return route to each other node."""
    pool = outlook.me.wire.pool
    _address(WIRE, node_address(pool, outlook.me.number), has_mac=True)
    rules = programs.listed("ip", "rule", "show")
    numbers = [peer.number for peer in outlook.peers.values()]
    programs.batch("ip", devices.routing_commands(pool, numbers, rules))
    _route_substitutes(substitutes_of(outlook.me.number))
    _set("ip_forward", 1)
    _set(f"conf/{WIRE}/src_valid_mark", 1)  # for a strict `rp_filter`
    # A container must learn at once that a resolver is down, or it waits for seconds.
    _set("icmp_ratemask", int((_SETTINGS / "icmp_ratemask").read_text()) & ~_UNREACHABLE)


def _route_substitutes(subnet: str) -> None:
    """Make this subnet local, and no longer that of a number that the node had before.

    A plain process needs some route to answer the substitutes of other nodes. The connection's mark
    then picks the node.
    """
    rows = programs.listed("ip", "-4", "route", "show", "table", "local", "dev", WIRE)
    former = {row["dst"] for row in rows if "/" in row["dst"]} - {subnet}
    commands = [f"route del local {route} dev {WIRE}" for route in former]
    commands += [f"route replace {route} dev {WIRE}" for route in (f"local {subnet}", SUBSTITUTES)]
    programs.batch("ip", commands)


def _address(name: str, address: str, *, has_mac: bool = False) -> None:
    """Make this the device's only IPv4 address."""
    (device,) = programs.listed("ip", "address", "show", "dev", name)
    had = {info["local"] for info in device.get("addr_info", ()) if info.get("family") == "inet"}
    commands = [f"address del {other}/24 dev {name}" for other in had - {address}]
    if has_mac and device.get("address") != mac_of(address):
        commands.append(f"link set {name} address {mac_of(address)}")
    if address not in had:
        commands.append(f"address add {address}/24 dev {name}")
    programs.batch("ip", commands)


def _set(name: str, value: int) -> None:
    if int((_SETTINGS / name).read_text()) != value:
        (_SETTINGS / name).write_text(str(value))
