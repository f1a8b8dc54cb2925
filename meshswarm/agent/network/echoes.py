"""Notice nodes from which nothing arrives over the overlay, such as behind a closed port or NAT.

Their kernels answer our pings, so a node whose agent is away does not count as silent.
"""

import socket
import time
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import suppress

from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId
from meshswarm.model.addresses import node_address
from meshswarm.network.devices import TUNNEL_PORT, VXLAN_PORT, WIRE
from meshswarm.network.outlook import Outlook

WAIT_S = 0.7
MISSES = 3
"""A node is silent after this many pings in a row without an answer within `WAIT_S`."""

MOST_NAMED = 5

_REQUEST = bytes.fromhex("0800f7ff00000000")
"""An ICMP echo request without identifier and data, with its checksum (RFC 792)."""


class Echoes:
    """Counts the unanswered pings of each node."""

    def __init__(self) -> None:
        self._misses: Counter[NodeId] = Counter()

    def silent(self, outlook: Outlook, weight: int = 1) -> frozenset[NodeId]:
        """Ping the other nodes, and return those that are silent. Blocks; raises `OSError`.

        A missing answer counts as `weight` misses.
        """
        missing = outlook.peers.keys() - answering(outlook)
        self._misses = Counter({node_id: self._misses[node_id] + weight for node_id in missing})
        return frozenset(node_id for node_id in missing if self._misses[node_id] >= MISSES)


def answering(outlook: Outlook) -> set[NodeId]:
    """Ping each other node once, and return those that answer. Blocks; raises `OSError`."""
    pool = outlook.me.wire.pool
    nodes = {node_address(pool, peer.number): peer.id for peer in outlook.peers.values()}
    return {nodes[address] for address in nodes.keys() - _unanswered(nodes)}


def _unanswered(addresses: Collection[str]) -> set[str]:
    left = set(addresses)
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as icmp:
        icmp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, WIRE.encode())
        icmp.settimeout(WAIT_S)
        for address in addresses:
            with suppress(OSError):  # then no answer comes
                icmp.sendto(_REQUEST, (address, 0))
        end_s = time.monotonic() + WAIT_S
        with suppress(TimeoutError):
            while left and time.monotonic() < end_s:
                packet, (address, _) = icmp.recvfrom(128)
                header = 4 * (packet[0] & 0xF)
                if packet[header : header + 1] == b"\0":  # an echo reply
                    left.discard(address)
    return left


def about_silence(outlook: Outlook) -> Iterator[str]:
    """Yield a sentence for each port on which nodes are silent that the managers hear."""
    heard = (one for one in outlook.peers.values() if not (one.is_down or one.is_away))
    silent = [one for one in heard if one.id in outlook.silent]
    for port, is_encrypted in ((VXLAN_PORT, False), (TUNNEL_PORT, True)):
        names = sorted(one.name for one in silent if outlook.is_encrypted(one) == is_encrypted)
        if names:
            yield (
                f"it gets no answer from {first_few(names, MOST_NAMED)} on UDP {port}: open "
                f"the port on both sides (`ufw allow {port}/udp`, or `firewall-cmd --permanent "
                f"--add-port={port}/udp && firewall-cmd --reload`). Behind NAT, forward the port "
                "and set `network.address`"
            )
