"""Choose the address from which the netserver calls a target on behalf of a client.

The node's own addresses are private, so targets trust them. A client from outside must not get one.
The entry is called from the client's own address, and other targets from a substitute.
"""

import os
import socket
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from meshswarm.agent.network import programs
from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.targets import Target
from meshswarm.network.served import LOOPBACKS, Dialing, OpenNamespace

_PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))


class Dialer:
    """Creates the sockets for all ports. It keeps the inlets open while the agent is away."""

    def __init__(self) -> None:
        self._dialing = Dialing()
        self._descriptors: dict[OpenNamespace, int] = {}

    def change(self, dialing: Dialing) -> None:
        """Open the namespaces of new inlets, and close those of former ones."""
        self._dialing, wanted = dialing, {inlet.namespace for inlet in dialing.inlets}
        for namespace in self._descriptors.keys() - wanted:
            os.close(self._descriptors.pop(namespace))
        for namespace in wanted - self._descriptors.keys():
            try:
                self._descriptors[namespace] = programs.open_namespace(namespace)
            except OSError as error:
                sockets.warn("cannot enter the entry's container: %s", error)

    @contextmanager
    def calling(self, source: str, to: Target, kind: int) -> Iterator[tuple[socket.socket, Target]]:
        """Yield a socket for the client at `source`, and the address to connect it to.

        The socket stays open unless the block raises. Raises `OSError`.
        """
        server, address = self._socket(source, to, kind)
        with ExitStack() as stack:
            yield stack.enter_context(server), address
            stack.pop_all()

    def _socket(self, source: str, target: Target, kind: int) -> tuple[socket.socket, Target]:
        client = ip_address(source)
        client = getattr(client, "ipv4_mapped", None) or client
        for inlet in () if client.is_loopback or client.is_link_local else self._dialing.inlets:
            descriptor = self._descriptors.get(inlet.namespace)
            if inlet.target == target and client.version in inlet.versions and descriptor:
                bound = partial(_bound, str(client), kind, is_foreign=True)
                return programs.inside(descriptor, bound), (LOOPBACKS[client.version], inlet.port)
        is_private = client.is_loopback or any(client in network for network in _PRIVATE)
        if is_private or not self._dialing.substitutes or target[0] in self._dialing.outsiders:
            return socket.socket(sockets.family_of(target[0]), kind | socket.SOCK_NONBLOCK), target
        substitute = substitute_for(client, self._dialing.substitutes)
        if kind == socket.SOCK_DGRAM and target[0] == LOOPBACKS[4]:
            target = substitute, target[1]  # a plain process answers from this address
        return _bound(substitute, kind, is_foreign=False), target


def substitute_for(client: IPv4Address | IPv6Address, subnet: str) -> str:
    """Return the client's address in the subnet. The addresses of one IPv6 /64 share theirs."""
    addresses = IPv4Network(subnet)
    return str(addresses[zlib.crc32(client.packed[:8]) % addresses.num_addresses])


def _bound(address: str, kind: int, *, is_foreign: bool) -> socket.socket:
    """Return a socket that sends from this address. A foreign address needs root."""
    with sockets.closed_on_error(sockets.family_of(address), kind) as bound:
        bound.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, is_foreign)
        bound.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, True)
        bound.bind((address, 0))
        return bound
