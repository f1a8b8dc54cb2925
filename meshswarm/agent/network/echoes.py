"""Notice nodes from which nothing arrives over the overlay, such as behind a closed port or NAT.

Their kernels answer our pings, so a node whose agent is away does not count as silent.
"""

import random
import socket
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId
from meshswarm.model.network import node_address
from meshswarm.network.devices import TUNNEL_PORT, VXLAN_PORT, WIRE, wire_mtu
from meshswarm.network.outlook import LinkHealth, Outlook

WAIT_S = 0.7
MISSES = 3
"""A node is silent after this many pings in a row without an answer within `WAIT_S`."""

MOST_NAMED = 5

TIMED_PINGS = 5
"""How many pings measure a round trip. The shortest counts, since a busy host delays others."""

MOST_PACKETS = 100_000
"""How many packets one round reads."""

_REQUEST = bytes.fromhex("0800f7ff00000000")
"""An ICMP echo request without identifier and data, with its checksum (RFC 792). Zeros as data
leave the checksum as it is."""

_IP_BYTES = 20


class Echoes:
    """Counts the unanswered pings of each node."""

    def __init__(self) -> None:
        self._misses: Counter[NodeId] = Counter()
        self.links: Mapping[NodeId, LinkHealth] = {}

    def silent(self, outlook: Outlook, weight: int = 1) -> frozenset[NodeId]:
        """Ping the other nodes, and return those that are silent. Blocks; raises `OSError`.

        A missing answer counts as `weight` misses.
        """
        links = {node_id: self.links.get(node_id, LinkHealth()) for node_id in outlook.peers}
        answers = _answers(outlook, {node_id: health.pings for node_id, health in links.items()})
        for peer in outlook.peers.values():
            links[peer.id] = links[peer.id].after(answers[peer.id])
            if peer.is_down or peer.is_away or not outlook.all_are_wired:
                links[peer.id] = links[peer.id].excused()
        self.links, missing = links, outlook.peers.keys() - answers.keys()
        self._misses = Counter({node_id: self._misses[node_id] + weight for node_id in missing})
        return frozenset(node_id for node_id in missing if self._misses[node_id] >= MISSES)


def answering(outlook: Outlook) -> set[NodeId]:
    """Ping each other node once, and return those that answer. Blocks; raises `OSError`."""
    return set(_answers(outlook, dict.fromkeys(outlook.peers, 1)))


def any_answers(outlook: Outlook) -> bool:
    """Do as `answering` does, but only until the first node has answered."""
    return bool(_answers(outlook, dict.fromkeys(outlook.peers, 1), enough=1))


def answering_in_full(outlook: Outlook, nodes: Collection[NodeId]) -> set[NodeId]:
    """Do as `answering` does for these nodes, with the largest packets that tasks send."""
    return set(_answers(outlook, dict.fromkeys(nodes, 1), wire_mtu(outlook)))


def round_trips_ms(
    outlook: Outlook, nodes: Collection[NodeId], has_overlay: bool
) -> dict[NodeId, float]:
    """Return the round trip to each of these nodes that answers. Blocks; raises `OSError`.

    Without an overlay, the pings go to the hosts' own addresses, where a firewall may drop them.
    """
    found: dict[NodeId, float] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as icmp:
        end_s = time.monotonic() + WAIT_S
        peers = [peer for peer in outlook.peers.values() if peer.id in nodes and not peer.is_down]
        for peer in peers * TIMED_PINGS:
            inner = node_address(outlook.me.wire.pool, peer.number)
            try:
                trip_ms = _timed_ping(icmp, inner if has_overlay else peer.wire.address, end_s)
            except TimeoutError:
                break
            found[peer.id] = min(trip_ms, found.get(peer.id, trip_ms))
    return found


def _timed_ping(icmp: socket.socket, address: str, end_s: float) -> float:
    """Return the milliseconds until the answer to one ping. Raises `TimeoutError` at `end_s`."""
    # Other threads ping too. A mark followed by its complement leaves the checksum as it is.
    mark = random.randbytes(4)
    mark += bytes(byte ^ 0xFF for byte in mark)
    sent_s = time.monotonic()
    icmp.sendto(_REQUEST + mark, (address, 0))
    while (left_s := end_s - time.monotonic()) > 0:
        icmp.settimeout(left_s)
        packet = icmp.recv(128)
        if packet.endswith(mark) and packet[4 * (packet[0] & 0xF)] == 0:
            return 1_000 * (time.monotonic() - sent_s)
    raise TimeoutError


def _answers(
    outlook: Outlook, pings: Mapping[NodeId, int], size: int = 0, enough: int = 0
) -> Counter[NodeId]:
    """Send each node its number of pings of at least `size` bytes, and count its answers."""
    request = _REQUEST.ljust(size - _IP_BYTES, b"\0")
    pool, wanted, found = outlook.me.wire.pool, Counter(pings), Counter[NodeId]()
    nodes = {node_address(pool, peer.number): peer.id for peer in outlook.peers.values()}
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as icmp:
        icmp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, WIRE.encode())
        icmp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        icmp.settimeout(WAIT_S)
        # If the answers overflow the buffer, the same nodes must not lose theirs each time.
        for address, node_id in random.sample(list(nodes.items()), len(nodes)):
            with suppress(OSError):  # then no answer comes
                for _ in range(wanted[node_id]):
                    icmp.sendto(request, (address, 0))
        end_s, left = time.monotonic() + WAIT_S, enough or wanted.total()
        with suppress(TimeoutError, BlockingIOError):
            for _ in range(MOST_PACKETS if left else 0):
                # Answers that have waited while this thread had no processor still count.
                icmp.settimeout(max(0, end_s - time.monotonic()))
                packet, (address, _) = icmp.recvfrom(128)
                header, sender = 4 * (packet[0] & 0xF), nodes.get(address)
                is_reply = packet[header : header + 1] == b"\0"
                is_reply &= int.from_bytes(packet[2:4]) >= size  # other threads ping too
                if is_reply and sender is not None and found[sender] < wanted[sender]:
                    found[sender] += 1
                    if not (left := left - 1):
                        break
    return found


def about_silence(outlook: Outlook) -> Iterator[str]:
    """Yield a sentence for each port on which nodes are silent that the managers hear."""
    heard = (peer for peer in outlook.peers.values() if not (peer.is_down or peer.is_away))
    silent = [route for route in heard if route.id in outlook.silent and outlook.all_are_wired]
    silent = [peer for peer in silent if not outlook.refuses(peer)]  # no open port would help
    for port, is_encrypted in ((VXLAN_PORT, False), (TUNNEL_PORT, True)):
        names = sorted(
            route.name for route in silent if outlook.is_encrypted(route) == is_encrypted
        )
        if names:
            yield (
                f"it gets no answer from {first_few(names, MOST_NAMED)} on UDP {port}: if that "
                f"lasts, open the port on both sides (`ufw allow {port}/udp`, or `firewall-cmd "
                f"--permanent --add-port={port}/udp && firewall-cmd --reload`). Behind NAT, "
                "forward the port and set `network.address`"
            )
