"""Decide which nodes can hold the floating address, and where the address command moves it."""

from collections.abc import Iterable
from ipaddress import ip_address, ip_interface

from attrs import evolve

from meshswarm.model.entry import AddressMove, EntrySettings, HttpEntry
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.store.view import View

FIRST_PAUSE_MS, MAX_PAUSE_MS = 1_000, 60_000
"""The pause after a failed call. It doubles with each further failure."""

MAX_ERROR = 300
"""How many characters of a command's error are stored."""

DRAINED = "it is drained"


def interface_for(address: str, interfaces: Iterable[str]) -> str | None:
    """Return the first of these interfaces in whose network a host can have the address."""
    wanted = ip_address(address)
    for interface in interfaces:
        network = ip_interface(interface).network
        if wanted in network and wanted not in (network[0], network[-1]):
            return interface
    return None


def interfaces_of(node: Node) -> tuple[str, ...]:
    """Return the addresses that the node has reported, with their prefix lengths."""
    return node.description.floating.interfaces if node.description.floating else ()


def nodes_for(view: View, settings: EntrySettings) -> list[Node]:
    """Return the nodes that take part, whether or not they can serve at present."""
    return [
        node
        for node in view.servers()
        if settings.address_command
        or (
            node.description.wire.is_usable and interface_for(settings.address, interfaces_of(node))
        )
    ]


def obstacle_of(node: Node) -> str:
    """Return why the node should give the address up; empty if it can keep it."""
    if node.state is NodeState.DOWN:
        return "it is down"
    if node.is_shutting_down:
        return "it shuts down"
    if node.is_unhealthy:
        return "it is unhealthy"
    if node.availability is Availability.DRAIN:
        return DRAINED
    return node.description.floating.obstacle if node.description.floating else ""


def can_hold(node: Node) -> bool:
    """Return whether the node is fit to become the holder."""
    return node.state is NodeState.READY and not obstacle_of(node)


def next_move(view: View, entry: HttpEntry) -> AddressMove | None:
    """Return the move that should be stored. A target stays while it can serve, and also while no
    other node can."""
    move = entry.move
    target = view.nodes.get(move.target) if move else None
    if target is not None and not obstacle_of(target):
        return move
    nodes = view.servers()
    fit = [node for node in nodes if can_hold(node)]
    if not fit and (target is None or target.state is NodeState.DOWN):
        fit = [node for node in nodes if node.state is NodeState.READY]
    if not fit:
        return move
    return AddressMove(target=fit[0].id, holder=move.holder if move else None)


def after_call(move: AddressMove, error: str, now_ms: int) -> AddressMove:
    """Return the move after a call that failed with `error`, or succeeded if that is empty."""
    if not error:
        return AddressMove(target=move.target, is_done=True, holder=move.target)
    pause_ms = min(FIRST_PAUSE_MS << min(move.failures, 16), MAX_PAUSE_MS)
    return evolve(
        move, failures=move.failures + 1, error=error[:MAX_ERROR], next_try_ms=now_ms + pause_ms
    )
