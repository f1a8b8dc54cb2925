"""Find out whether this host can join networks across hosts, and say what is in the way.

Trials run in a network namespace of their own, so they change nothing on the host. All calls block.
"""

import logging
import os
import platform
import socket
from collections.abc import Sequence
from contextlib import closing, suppress
from ipaddress import IPv4Address, ip_address
from pathlib import Path

from attrs import evolve

from meshswarm.agent.network import kernel, programs
from meshswarm.agent.network.programs import Nftables
from meshswarm.agent.network.settings import NetworkSettings
from meshswarm.formats.durable_file import replace_file
from meshswarm.ids import NodeId
from meshswarm.model.network import Wire
from meshswarm.network import devices, rules
from meshswarm.network.devices import overlap
from meshswarm.network.ingress import LOOPBACK

log = logging.getLogger(__name__)

USUAL_MTU = 1_500
"""The largest packet that is sent between hosts. A device may take more than the path does."""

_CLAIM = "\0meshswarm-overlay"
"""The socket address with which one node claims the host's network."""

_NOT_IN_KERNEL = ("Unknown device type", "not supported")
"""The words with which `ip` says that the kernel lacks a kind of device."""


class Survey:
    """Describes this node's wire. `engine` is the URL of its Docker engine, if one is set."""

    def __init__(
        self, settings: NetworkSettings, node_id: NodeId, key_file: Path, engine: str
    ) -> None:
        self._settings, self._key_file, self._engine = settings, key_file, engine
        self._tunnel = devices.tunnel_of(node_id)
        self._claim: socket.socket | None = None
        self._wire = Wire()
        self._address_file = key_file.with_name("wire-address")

    @property
    def owns_host(self) -> bool:
        """Return whether this node alone may change the host's network."""
        return self._claim is not None

    def wire(self, addresses: Sequence[str]) -> Wire:
        """Return the wire of a host that reaches other nodes from these addresses.

        A wire that works is never given up, since running tasks depend on it.
        """
        address = self._settings.address or self._address(addresses)
        wire = evolve(self._wire, address=address, pool=self._settings.pool, problems=())
        try:
            if not self._wire.is_usable:
                wire = evolve(wire, obstacle=self._obstacle(wire))
            if wire.is_usable:
                wire = self._measured(wire)
        except OSError as error:
            failure = f"its network cannot be examined: {error}"
            is_kept = self._wire.is_usable
            wire = evolve(wire, problems=(failure,)) if is_kept else evolve(wire, obstacle=failure)
        self._wire = evolve(wire, lacks_wireguard=self._settings.wireguard and not wire.public_key)
        return self._wire

    def _address(self, addresses: Sequence[str]) -> str:
        """Return the best address, or else the last good one. A node that has just started may know
        no other host yet, and must not leave the overlay for that."""
        best, last = best_address(addresses), ""
        with suppress(OSError, ValueError):  # there has been none
            last = str(IPv4Address(self._address_file.read_text()))
        if best in ("", LOOPBACK):
            return last or best
        if best != last:
            try:
                _save(self._address_file, best)
            except OSError as error:
                log.warning("cannot note the address of this host: %s", error)
        return best

    def _obstacle(self, wire: Wire) -> str:
        if wire.is_loopback:
            return "it talks to the other nodes over loopback"
        if not wire.address:
            return "networks across hosts need IPv4: set `network.address`"
        if os.geteuid() != 0:
            return "networks across hosts need root: start the node as root"
        if not self._claims_host():
            return "another node on its host has the overlay: run one node on each host"
        if not self._settings.overlay:
            return "its setting `network.overlay` is false"
        if self._engine.startswith(("tcp:", "ssh:", "http")) or "/run/user/" in self._engine:
            return "its engine is remote or rootless: set `agent.docker_host` to the host's own"
        if not all(map(programs.find, ("ip", "bridge"))):
            return "iproute2 is not installed: `apt install iproute2`"
        if devices.WIRE in kernel.present():  # an earlier process has passed the trials
            return ""
        return programs.inside(None, _missing_in_kernel) or self._overlap()

    def _measured(self, wire: Wire) -> Wire:
        key = wire.public_key or self._public_key()
        mtus = [
            device["mtu"]
            for device in programs.listed("ip", "-4", "address", "show")
            if any(address.get("local") == wire.address for address in device.get("addr_info", ()))
        ]
        # The MTU allows for WireGuard before that is installed, since a network keeps its MTU.
        added = devices.VXLAN_BYTES + devices.TUNNEL_BYTES * self._settings.wireguard
        problems = tuple(filter(None, [self._overlap()]))
        return evolve(wire, mtu=min([USUAL_MTU, *mtus]) - added, public_key=key, problems=problems)

    def _overlap(self) -> str:
        return overlap(self._settings.pool, programs.listed("ip", "-4", "route", "show"))

    def _public_key(self) -> str:
        """Return the public WireGuard key, and create it if needed; empty without WireGuard."""
        if not (self._settings.wireguard and programs.find("wg")):
            return ""
        if self._tunnel not in kernel.present() and not programs.inside(None, _has_wireguard):
            return ""
        if not self._key_file.exists():
            _save(self._key_file, programs.run("wg", "genkey"))
        return programs.run("wg", "pubkey", text=self._key_file.read_text()).strip()

    def _claims_host(self) -> bool:
        if self._claim is None:
            self._claim = socket.socket(socket.AF_UNIX)
            try:
                self._claim.bind(_CLAIM)
            except OSError:
                self.close()
        return self.owns_host

    def close(self) -> None:
        """Let another node claim the host."""
        if self._claim is not None:
            self._claim.close()
        self._claim, self._wire = None, Wire()


def best_address(addresses: Sequence[str]) -> str:
    """Return the first IPv4 address that other hosts can reach, or loopback if all are loopback."""
    outer = [address for address in map(ip_address, addresses) if not address.is_loopback]
    if addresses and not outer:
        return LOOPBACK
    return next((str(address) for address in outer if address.version == 4), "")


def _save(file: Path, text: str) -> None:
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(file, text.encode())


def _missing_in_kernel() -> str:
    if not _can_add("vxlan", "id", "1", "dstport", str(devices.VXLAN_PORT)):
        return f"its kernel has no VXLAN: {_how_to_get_vxlan()}"
    try:
        with closing(Nftables()) as nftables:
            nftables.run(rules.container_rules(rules.Balancing(targets={LOOPBACK: (LOOPBACK,)})))
    except OSError as error:
        return f"nftables does not work ({error}): `apt install nftables`"
    return ""


def _how_to_get_vxlan() -> str:
    """Return the commands that load the module. Some kernels of Ubuntu have it in a package."""
    with suppress(OSError):  # the system does not name itself
        if platform.freedesktop_os_release()["ID"] == "ubuntu":
            return f"`apt install linux-modules-extra-{platform.release()}`, then `modprobe vxlan`"
    return "`modprobe vxlan`"


def _has_wireguard() -> bool:
    return _can_add("wireguard")


def _can_add(*kind: str) -> bool:
    """Return whether the kernel has this kind of device.

    :raises OSError: if the kernel has not said so. A timeout must not turn encryption off.
    """
    try:
        programs.run("ip", "link", "add", "trial", "type", *kind)
    except OSError as error:
        if not any(words in str(error) for words in _NOT_IN_KERNEL):
            raise
        log.debug("no device of type=%s: %s", kind[0], error)
        return False
    return True
