"""Find the addresses behind which a task has just ended or was lost. Pure.

A task that ends in order closes its connections. Those that are still open afterwards will never
get an answer: the task was lost or fenced, or its last packets were.
"""

from collections.abc import Iterable, Mapping

from attrs import Factory, evolve, frozen

from meshswarm.model.addresses import node_address
from meshswarm.model.network import Protocol
from meshswarm.network.endpoints import Standing, TaskEndpoint
from meshswarm.network.ingress import Ingress, Target
from meshswarm.network.outlook import Outlook

_RUNNING = frozenset(Standing) - {Standing.WAITING, Standing.ENDED, Standing.LOST}


@frozen(kw_only=True)
class DeadEnds:
    """The places to which no connection may stay open."""

    tasks: Mapping[str, str] = Factory(dict)
    """The addresses of tasks in networks, each with the virtual address of its service, or ""."""
    targets: frozenset[Target] = frozenset()
    """The addresses and TCP ports to which this host has led published ports."""


def dead_ends(before: Outlook | None, after: Outlook) -> DeadEnds:
    """Return the dead ends that are new since `before`; if that is None, all lost tasks count."""
    running = {key for key, endpoint in after.routes.tasks.items() if endpoint.standing in _RUNNING}
    counted = _RUNNING if before else _RUNNING | {Standing.LOST}
    before = before or after
    earlier = [
        endpoint for endpoint in before.routes.tasks.values() if endpoint.standing in counted
    ]
    # The kernel goes on sending for a plain process that has ended.
    gone = [
        endpoint
        for endpoint in earlier
        if endpoint.task_id not in running
        and (not endpoint.is_process or endpoint.task_id in after.routes.tasks)
    ]
    if not gone:
        return DeadEnds()
    staying = (endpoint for endpoint in earlier if endpoint.task_id in running)
    networks = before.routes.networks
    return DeadEnds(
        tasks={
            address: networks[name].services.get(endpoint.service_id, "")
            for endpoint in gone
            for name, address in endpoint.addresses.items()
            if name in networks
        },
        targets=_targets(before, gone) - _targets(before, staying),
    )


def passed_on(outlook: Outlook, ingress: Ingress) -> frozenset[Target]:
    """Return the targets on other nodes to which this host leads a TCP port."""
    peers = {node_address(outlook.me.wire.pool, peer.number) for peer in outlook.peers.values()}
    targets = ingress.targets if ingress.protocol is Protocol.TCP else ()
    return frozenset(target for target in targets if target[0] in peers)


def closed(outlook: Outlook, ingress: Ingress) -> Ingress:
    """Return the port as a host has it just before it goes: it passes no connection on."""
    if not passed_on(outlook, ingress):
        return ingress
    forward = ingress.forward and evolve(ingress.forward, near=(), far=())
    return evolve(ingress, targets=(), forward=forward)


def _targets(outlook: Outlook, tasks: Iterable[TaskEndpoint]) -> frozenset[Target]:
    """Return the targets on other nodes. On this node, the fence resets the connections itself."""
    return frozenset(
        (node_address(outlook.me.wire.pool, outlook.peers[endpoint.node_id].number), port)
        for endpoint in tasks
        if endpoint.node_id in outlook.peers
        for port, protocol in endpoint.ingress_ports
        if protocol is Protocol.TCP
    )
