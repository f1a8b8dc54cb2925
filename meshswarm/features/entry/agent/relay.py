"""Keep the entry's open connections alive when the floating address leaves a drained host.

The new holder gets their packets, and does not know them. It passes them on unchanged to the
drained hosts. The former holder's kernel still has their translation, and answers the client.
"""

import logging
from contextlib import closing
from ipaddress import IPv4Address

from meshswarm.agent.network.nftables import Nftables
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY
from meshswarm.network.routes import Routes

log = logging.getLogger(__name__)

LINGER_S, RENEW_S = 15, 2.0
"""How long the rules last, also without an agent, and how often they are renewed."""

_TABLE = "ip meshswarm_relay"
_REMOVAL = f"add table {_TABLE}\ndelete table {_TABLE}\n"

_HOPS = 8
"""The TTL of a relayed packet. If a host sends it back, it is not relayed again."""


def relay_rules(routes: Routes, node_id: NodeId) -> str:
    """Return the rules of this node; "" if no other node is drained and has a task of the entry."""
    route = routes.http_entries.get(ENTRY)
    leaving = {x.id for x in routes.nodes.values() if x.is_drained and not x.is_down}
    if not leaving or node_id in leaving or route is None or "." not in route.address:
        return ""
    entry = next(
        (
            service_route
            for service_route in routes.services.values()
            if service_route.name == ENTRY
        ),
        None,
    )
    hosts = {x.node_id for x in routes.tasks.values() if entry and x.service_id == entry.id}
    wires = (routes.nodes[other].wire for other in sorted(hosts & leaving))
    copies = " ".join(f"dup to {IPv4Address(wire.address)}" for wire in wires if wire.is_usable)
    if entry is None or not entry.ports or not copies:
        return ""
    ports = ", ".join(str(port.published) for port in entry.ports)
    unknown = "tcp dport @ports tcp flags & syn == 0 ct state new,invalid"
    return f"""{_REMOVAL}table {_TABLE} {{
  set ports {{ type inet_service; timeout {LINGER_S}s; elements = {{ {ports} }}; }}
  chain relay {{
    type filter hook prerouting priority -160;
    ip daddr != {IPv4Address(route.address)} accept
    fib daddr type local {unknown} ip ttl > {_HOPS} ip ttl set {_HOPS} {copies} drop
  }}
}}
"""


class Relay:
    """Keeps the rules in the kernel. Their table is separate, since a kernel may lack `dup`."""

    def __init__(self) -> None:
        self._rules, self._loaded_s = "", 0.0

    def keep(self, rules: str, now_s: float) -> None:
        """Load or renew these rules, or remove the last ones once they have expired. Blocks."""
        is_new = bool(rules) and rules != self._rules
        is_due = now_s >= self._loaded_s + (RENEW_S if rules else LINGER_S)
        if is_new or (self._rules and is_due):
            self._rules, self._loaded_s = rules, now_s
            try:
                with closing(Nftables()) as nftables:
                    nftables.run(rules or _REMOVAL)
            except OSError as error:
                level = logging.WARNING if is_new else logging.DEBUG
                log.log(level, "open connections break when the floating address moves: %s", error)
