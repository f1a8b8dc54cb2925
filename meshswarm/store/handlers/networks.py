"""Carry out commands about networks across hosts, and give tasks their addresses."""

from collections import ChainMap
from collections.abc import MutableMapping
from typing import cast

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import TaskId
from meshswarm.model.network import MAX_ADDRESSED_TASKS, NODES, TASKS, Network, free_address
from meshswarm.model.task import Task
from meshswarm.store.lookups.volume_groups import standby_addresses
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.cluster import ForgetNetwork, NumberNode, PutNetwork
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View


def number_node(transaction: Transaction, command: NumberNode) -> Effects:
    """Set a node's number, unless another node has it."""
    nodes = transaction.view.nodes
    node, number = nodes.get(command.node_id), command.number
    if node is None:
        raise NotFound(f"there is no node {command.node_id!r}")
    if number and number not in NODES:
        raise Invalid(f"a node cannot have the number {number}")
    if number and any(other.number == number and other is not node for other in nodes.values()):
        raise Conflict(f"another node has the number {number}")
    transaction.put_node(evolve(node, number=number))
    return ()


def put_network(transaction: Transaction, command: PutNetwork) -> Effects:
    """Write a network. Its subnet never changes, and belongs to no other network."""
    network = command.network
    for other in transaction.view.networks.values():
        is_same = other.name == network.name
        if other.pool != network.pool or is_same != (other.number == network.number):
            raise Conflict(f"network {network.name} cannot have the subnet {network.subnet}")
    transaction.put_row(Table.NETWORKS, network.name, network)
    return ()


def forget_network(transaction: Transaction, command: ForgetNetwork) -> Effects:
    """Delete a network's row."""
    if command.name in transaction.view.addresses:
        raise Conflict(f"tasks still have addresses in network {command.name}")
    transaction.drop_row(Table.NETWORKS, command.name)
    return ()


class Addressing:
    """Gives addresses to tasks that are bound to their nodes and then written together."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._given: dict[str, dict[str, TaskId]] = {}
        self._of_standbys = dict.fromkeys(standby_addresses(view), TaskId(""))

    def addressed(self, task: Task) -> Task:
        """Return the task with an address in each of its networks that spans hosts.

        The task gets none if its node cannot join such networks, if it would send the traffic of an
        encrypted network as plain text, or if the network is full.
        """
        view = self._view
        if not view.networks or task.node_id is None or not view.nodes[task.node_id].is_wired:
            return task
        uses = view.spec_of(task).task.networks
        named = (view.networks.get(use.name) for use in uses if not use.why_local)
        has_key = bool(view.nodes[task.node_id].description.wire.public_key)
        rows = (row for row in named if row and (has_key or not row.encrypted))
        found = {row.name: address for row in rows if (address := self._take(row, task))}
        return evolve(task, addresses=found) if found else task

    def _take(self, network: Network, task: Task) -> str | None:
        given = self._given.setdefault(network.name, {})
        held = cast(MutableMapping[str, TaskId], self._view.addresses.get(network.name, {}))
        if len(given) + len(held) >= MAX_ADDRESSED_TASKS:
            return None
        taken = ChainMap(given, held, self._of_standbys)
        address = free_address(network.subnet, TASKS, task.id, taken)
        if address is not None:
            given[address] = task.id
        return address
