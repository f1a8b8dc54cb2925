"""Number the nodes, and keep a row for each network that spans hosts, with its services' addresses.

The store gives a task its addresses when it binds the task to a node. So this step comes before any
task is placed.
"""

from collections.abc import Iterator, Mapping

from attrs import evolve

from meshswarm.control.pass_state import PassState
from meshswarm.ids import ServiceId
from meshswarm.model import network
from meshswarm.model.network import Network, NetworkUse
from meshswarm.model.service import Service
from meshswarm.store.lookups.ports import Users, pool_of
from meshswarm.store.topics.cluster import ForgetNetwork, NumberNode, PutNetwork
from meshswarm.store.view import Key, Table, View

_AGAIN = (Table.NETWORKS, "")
"""Makes the next pass look at all networks."""

_CONCERNED = frozenset({Table.NODES, Table.SERVICES, Table.NETWORKS})


def keep_networks(state: PassState, changed: frozenset[Key] | None) -> None:
    """Bring the nodes' numbers and the networks up to date with the changed rows."""
    view = state.view
    is_concerned = changed is None or any(table in _CONCERNED for table, _ in changed)
    if is_concerned and (pool := pool_of(view)):
        for numbering in list(_numberings(view, pool)):
            state.do(numbering)
        users = _users(view)
        for name in sorted({*users, *view.networks}):
            wanted = _wanted(view, pool, name, users.get(name, ()))
            if wanted is not None and wanted != view.networks.get(name):
                state.do(PutNetwork(network=wanted))
    for name in sorted(row.name for row in view.networks.values() if not row.services):
        if name not in view.addresses:
            state.do(ForgetNetwork(name=name))
    if state.is_full and is_concerned and pool_of(view):
        state.revisit.add(_AGAIN)
        state.wake(state.now_ms)


def _numberings(view: View, pool: str) -> Iterator[NumberNode]:
    """Yield a number for each node that needs one. A node with another pool loses its number."""
    taken = {node.number for node in view.nodes.values()}
    free = (number for number in network.NODES if number not in taken)
    for node in view.sorted_nodes():
        wire = node.description.wire
        if node.number and wire.pool not in ("", pool):
            yield NumberNode(node_id=node.id, number=0)
        elif not node.number and wire.is_usable and wire.pool == pool and (new := next(free, 0)):
            yield NumberNode(node_id=node.id, number=new)


def _users(view: View) -> Mapping[str, Users]:
    """Return the services of each network that could span hosts."""
    found: dict[str, list[tuple[Service, NetworkUse]]] = {}
    for service in view.sorted_services():
        for use in service.spec.task.networks:
            if not use.why_local:
                found.setdefault(use.name, []).append((service, use))
    return found


def _wanted(view: View, pool: str, name: str, users: Users) -> Network | None:
    """Return the network's row as it should be; None if the network stays within each host."""
    definition = next((use for _, use in users if not use.external), None)
    row = view.networks.get(name)
    if row is None and definition is not None and not _has_local_tasks(view, name, users):
        row = _new(view, pool, name)
    if row is None:
        return None
    if definition is not None:
        row = evolve(row, internal=definition.internal, encrypted=definition.is_encrypted)
    return evolve(row, services=_virtual_addresses(row, users))


def _has_local_tasks(view: View, name: str, users: Users) -> bool:
    """Return whether tasks already run in networks of their hosts with this name. New tasks in a
    network across hosts would not reach them."""
    ids = (task_id for service, _ in users for task_id in view.tasks_by_service.get(service.id, ()))
    return any(
        task.is_live
        and task.node_id is not None
        and any(use.name == name for use in view.spec_of(task).task.networks)
        for task in map(view.tasks.__getitem__, ids)
    )


def _new(view: View, pool: str, name: str) -> Network | None:
    """Return a network with a free subnet; None if there is none, or no node could join it."""
    taken = {row.number for row in view.networks.values()}
    numbers = network.going_round(network.network_numbers(pool), name)
    number = next((number for number in numbers if number not in taken), None)
    mtus = [node.description.wire.mtu for node in view.nodes.values() if node.is_wired]
    if number is None or not mtus:
        return None
    return Network(name=name, pool=pool, number=number, mtu=min(mtus))


def _virtual_addresses(row: Network, users: Users) -> dict[ServiceId, str]:
    """Return the address of each service. Services keep their addresses, and jobs need none."""
    found = {service.id: row.services.get(service.id, "") for service, _ in users}
    taken = set(found.values()) - {""}
    for service, _ in users:
        has_free_address = len(taken) < network.MAX_ADDRESSED_SERVICES
        if has_free_address and not found[service.id] and not service.spec.mode.is_job:
            address = network.free_address(row.subnet, network.SERVICES, service.id, taken)
            found[service.id] = address or ""
            taken.add(found[service.id])
    return found
