"""Choose the target for a new connection or flow of a published port."""

from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network

from meshswarm.network.served import Forward

AVOID_S = 5.0
"""How long a target that did not answer is tried only after all others."""

Target = tuple[str, int]


class Targets:
    """The present targets of one port, which take turns."""

    def __init__(self, forward: Forward) -> None:
        self.port = forward.port
        self._turn = -1
        self._avoided_until_s: dict[Target, float] = {}
        self.change(forward)

    def __contains__(self, target: Target) -> bool:
        return target in self._all

    def change(self, forward: Forward) -> None:
        """Take new targets. The port itself is left out: forwarding to it would never end."""
        self._groups = [
            [x for x in group if not (x[1] == self.port and _is_loopback(x[0]))]
            for group in (forward.near, forward.far)
        ]
        self._admitted = [ip_network(network) for network in forward.admitted]
        self._all = {target for group in self._groups for target in group}
        self._avoided_until_s = {k: v for k, v in self._avoided_until_s.items() if k in self}

    def admits(self, source: str) -> bool:
        """Return whether a client with this address may use the port."""
        if not self._admitted:
            return True
        client = ip_address(source)
        client = getattr(client, "ipv4_mapped", None) or client
        return any(client in network for network in self._admitted)

    def avoid(self, target: Target, now_s: float) -> None:
        """Prefer the other targets for a while."""
        if target in self:
            self._avoided_until_s[target] = now_s + AVOID_S

    def has_other_than(self, tried: Collection[Target]) -> bool:
        """Return whether any target is not among these."""
        return any(target not in tried for target in self._all)

    def choose(self, now_s: float, tried: Collection[Target] = ()) -> Target | None:
        """Return the best target that was not tried. A first try begins the next turn."""
        if not tried:
            self._turn += 1
        avoided = None
        for target in self._in_turn():
            if target not in tried:
                if self._avoided_until_s.get(target, now_s) <= now_s:
                    return target
                avoided = avoided or target
        return avoided

    def _in_turn(self) -> Iterator[Target]:
        for group in self._groups:
            for offset in range(len(group)):
                yield group[(self._turn + offset) % len(group)]


def _is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"
