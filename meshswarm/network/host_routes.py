"""Read the host's routing table, as `ip -json route` lists it."""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Network
from typing import Any

from meshswarm.network.devices import is_ours

Listing = Sequence[Mapping[str, Any]]

Sources = Sequence[tuple[str, str]]
"""Ranges of clients, the narrowest first, each with the address from which the host answers."""

MAX_SOURCES = 256
"""How many routes decide where UDP traffic for plain processes goes. The widest ones are kept."""

_WIDEST = 8
"""Routes with a shorter prefix are default routes, such as the two halves that VPNs install."""


def overlap(pool: str, routes: Listing) -> str:
    """Return a sentence if the pool overlaps a route that is not ours; empty if it does not."""
    found = clash(pool, ((str(_target(route)), route.get("dev", "no device")) for route in routes))
    return found and f"{found}: set `network.pool` to a free range on all nodes"


def clash(pool: str, routes: Iterable[tuple[str, str]]) -> str:
    """Do the same as `overlap` without its advice. Each route is a target and a device."""
    for text, device in routes:
        target = IPv4Network(text)
        if (
            target.prefixlen >= _WIDEST
            and not is_ours(device)
            and target.overlaps(IPv4Network(pool))
        ):
            return f"the pool {pool} overlaps its route to {target} on {device}"
    return ""


def sources_of(routes: Listing) -> Sources:
    """Return the address from which the host sends along each route."""
    of_device = {
        route.get("dev"): route["prefsrc"] for route in reversed(routes) if "prefsrc" in route
    }
    found = [
        (str(_target(route)), source)
        for route in sorted(routes, key=lambda route: -_target(route).prefixlen)
        if (source := route.get("prefsrc") or of_device.get(route.get("dev")))
    ]
    return found[-MAX_SOURCES:]


def _target(route: Mapping[str, Any]) -> IPv4Network:
    return IPv4Network("0.0.0.0/0" if route["dst"] == "default" else route["dst"])
