"""Create a network with the first container that needs it, and remove it after the last one.

A network has the name that Compose would give it, so that other tools and containers that were
started by hand find it. If the name is taken, by another cluster or by a network with older
settings, the node's id is added.

Nodes of one cluster that share an engine share its networks, so that all their tasks find each
other. They take turns to create and remove networks, and claim those that they are about to use.

*Invariant:* a network without our cluster's label is never changed. It is only used if the user
named it.
"""

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial

from attrs import evolve, frozen

from meshswarm.agent import host_claims
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker import labels as docker_labels
from meshswarm.agent.runtimes.docker import network_choice
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.ids import ClusterId, NodeId
from meshswarm.model.network import NetworkUse
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

LEAVES_S = 30.0
"""How long a task waits for others to leave a network that must be created again."""

SETTLES_S = 2.0
"""How long a task waits although others stay in that network. They may be told to stop just now."""

LOOK_AGAIN_S = 0.5

TURN_S = 15.0
"""How long a node waits for its turn. It then goes on, since the other node may be frozen."""


class OutdatedNetwork(RuntimeFailure):
    """Raised if a network of this name has other options and containers are in it."""


@frozen
class Used:
    """An existing network that can't be removed now, and its containers."""

    network: Json
    containers: list[Json]


class Networks:
    """The cluster's networks in this node's engine."""

    def __init__(
        self,
        engine: Engine,
        changes: Calls,
        looks: Calls,
        board: Board,
        cluster_id: ClusterId,
        node_id: NodeId,
        node_name: str,
    ) -> None:
        self._engine, self._changes, self._looks, self._board = engine, changes, looks, board
        self._node_id, self._node_name = node_id, node_name
        self._ours = container_spec.own_labels(cluster_id, node_id)
        self._of_cluster = {f"{container_spec.PREFIX}cluster": str(cluster_id)}
        self._scope = f"networks of {cluster_id} in {engine.host}"
        self._lock = asyncio.Lock()
        self._promised: Counter[str] = Counter()
        """Networks for which containers are just being created, by the engine's names."""
        self._claims: dict[str, socket.socket] = {}
        """For each promised network, the claim that keeps all nodes from removing it."""
        self.has_used = False
        """Whether this process has put a container into a network."""

    @asynccontextmanager
    async def promised(self, assignment: Assignment) -> AsyncIterator[tuple[Assignment, list[str]]]:
        """Create the task's missing networks, and keep them while its container is created.

        Yield the task with the engine's names of its networks, and warnings about networks that are
        not quite as requested.
        """
        uses: list[NetworkUse] = []
        warnings: list[str] = []
        names = network_choice.cluster_names(assignment.task)
        try:
            for use in assignment.spec.networks:
                name, warning = await self._wait_for_network(use, assignment.task.stack)
                uses.append(evolve(use, name=name, aliases=(*use.aliases, *names)))
                warnings += [warning] if warning else []
            if any(use.internal for use in uses):
                uses = [await self._as_it_is(use) for use in uses]
            yield evolve(assignment, spec=evolve(assignment.spec, networks=tuple(uses))), warnings
        finally:
            for use in uses:
                self._release(use.name)

    async def _as_it_is(self, use: NetworkUse) -> NetworkUse:
        """Correct `internal`, which a file does not say of a network that was made by hand."""
        found = await self._looks.run(self._engine.network, use.name)
        return evolve(use, internal=found["Internal"]) if found else use

    async def join(self, named: Assignment, container: str, *, is_named: bool = True) -> None:
        """Connect a container to those of its networks in which it was not created.

        `named` is the task with the engine's names of its networks. With `is_named`, other
        containers find this one there by the service's name.
        """
        further = named.spec.networks[1:]
        found = await self._looks.run(self._engine.inspect, container) if further else None
        joined = (found["NetworkSettings"]["Networks"] if found else None) or ()
        for use in (network_use for network_use in further if network_use.name not in joined):
            endpoint = container_spec.endpoint_of(named, use)
            if not is_named:
                endpoint["Aliases"] = []
            await self._changes.run(self._engine.connect, use.name, container, endpoint)

    async def sweep(self) -> None:
        """Remove our networks that no container needs."""
        for network in await self._listed():
            async with self._turn():
                if self._is_promised(network):
                    continue
                containers = await self._containers(network)
                if network_choice.is_used(containers):
                    continue
                if any(map(self._is_of_other_node, containers)):
                    continue  # only that node knows whether its task starts again
                if network_choice.will_return(containers, self._board.places()):
                    continue
                await self._drop(network)

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Keep other tasks and other nodes of this engine from changing networks."""
        async with self._lock:
            try:
                with await host_claims.lock(self._scope, TURN_S) or nullcontext():
                    yield
            except OSError as error:
                message = f"cannot claim a network on node {self._node_name}: {error}"
                raise RuntimeFailure(Reason.NETWORK_FAILED, message) from error

    def _promise(self, name: str) -> None:
        if name not in self._claims:
            self._claims[name] = host_claims.claim(f"{self._scope}: {name}")
        self._promised[name] += 1
        self.has_used = True

    def _release(self, name: str) -> None:
        self._promised[name] -= 1
        if not self._promised[name]:
            del self._promised[name]
            self._claims.pop(name).close()

    def _is_promised(self, network: Json) -> bool:
        return host_claims.is_claimed(f"{self._scope}: {network['Name']}")

    def _is_of_other_node(self, described: Json) -> bool:
        return network_choice.is_of_other_node(described, self._node_id)

    async def _listed(self, name: str = "") -> list[Json]:
        """Return the cluster's networks, or only those that were made for this name."""
        labels = self._of_cluster | ({container_spec.NETWORK_LABEL: name} if name else {})
        filters = [f"{key}={value}" for key, value in labels.items()]
        return await self._looks.run(self._engine.networks, filters)

    async def _containers(self, network: Json) -> list[Json]:
        listed = await self._looks.run(self._engine.containers_in, network["Name"])
        # The engine keeps listing a container as running if it has ended on a full disk.
        ended = {held.runtime_id for held in self._board.all() if held.exit is not None}
        return [
            container | {"State": "exited"} if container["Id"] in ended else container
            for container in listed
        ]

    async def _drop(self, network: Json) -> None:
        log.info("docker removes network=%s", network["Name"])
        await self._changes.run(self._engine.drop_network, network["Id"])

    async def _wait_for_network(self, use: NetworkUse, stack: str | None) -> tuple[str, str]:
        """Find or create the network, and keep it until the task's container is in it.

        Return its name, and a warning or "". If an older network with other options is in the way,
        wait up to `LEAVES_S` until its tasks have stopped.
        """
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while True:
            waited_s = clock() - began_s
            try:
                async with self._turn():
                    name, warning = await self._find_or_create(use, stack, waited_s)
                    self._promise(name)
                    return name, warning
            except OutdatedNetwork:
                if waited_s >= LEAVES_S:
                    raise
            await asyncio.sleep(LOOK_AGAIN_S)

    async def _find_or_create(
        self, use: NetworkUse, stack: str | None, waited_s: float
    ) -> tuple[str, str]:
        ours = await self._listed(use.name)
        plain = await self._looks.run(self._engine.network, use.name)
        if use.external:
            return self._external(use, ours, plain), ""
        is_adoptable = network_choice.is_adoptable(use, plain, stack)
        kept: list[Used] = []
        for network in sorted(ours, key=lambda container: container["Name"] != use.name):
            # In this order: a promise ends only after its container exists.
            is_promised = self._is_promised(network)
            containers = await self._containers(network)
            if (
                is_promised
                or network_choice.is_used(containers)
                or network_choice.is_current(use, network, plain, is_adoptable=is_adoptable)
            ):
                kept.append(Used(network, containers))
            else:
                await self._drop(network)
                plain = None if network["Name"] == use.name else plain
        found = self._best_of(use, [used.network for used in kept])
        if found is not None:
            return found["Name"], _about_labels(use, found)
        if plain is not None and is_adoptable:
            return use.name, _about_settings(use, plain)
        return await self._create(use, stack, kept, waited_s)

    def _best_of(self, use: NetworkUse, networks: list[Json]) -> Json | None:
        """Prefer a network that this node made: with earlier releases, its tasks are there."""
        own = [network for network in networks if not self._is_of_other_node(network)]
        return network_choice.best_of(use, own) or network_choice.best_of(use, networks)

    def _external(self, use: NetworkUse, ours: list[Json], plain: Json | None) -> str:
        """Return the name of an existing network: one made by hand, or else by a stack."""
        is_by_hand = plain is not None and not network_choice.is_made_by_node(plain)
        found = plain if is_by_hand else self._best_of(use, ours) or plain
        if found is not None:
            return str(found["Name"])
        message = (
            f"the external network {use.name!r} does not exist on node {self._node_name}: first "
            "deploy the stack that makes it, with a task on this node; or "
            f"`docker network create {use.name}` there"
        )
        raise RuntimeFailure(Reason.NETWORK_FAILED, message)

    async def _create(
        self, use: NetworkUse, stack: str | None, outdated: list[Used], waited_s: float
    ) -> tuple[str, str]:
        """Create the network. Return its name, and a warning or "".

        `outdated` are existing networks of the same name with other options, which still have
        containers. If these may leave soon, raise `OutdatedNetwork`, so that the caller waits and
        tries again. If they stay, create the new network beside the old ones.
        """
        containers = [container for used in outdated for container in used.containers]
        if outdated:
            others = filter(self._is_of_other_node, containers)
            is_left = network_choice.all_leave(containers, self._board.places())
            is_passing = is_left and not network_choice.is_used(others)
            if waited_s < (LEAVES_S if is_passing else min(SETTLES_S, LEAVES_S)):
                raise _in_the_way(use, outdated[0].network)
        labels = self._ours | {container_spec.NETWORK_LABEL: use.name}
        fields = network_choice.fields_of(use, labels)
        for name in network_choice.names_for(use, self._node_id):
            try:
                if not await self._changes.run(partial(make_alone, self._engine, name, fields)):
                    continue
            except RuntimeFailure as failure:
                if outdated and failure.reason is Reason.NETWORK_FAILED:
                    raise _in_the_way(use, outdated[0].network, failure.message) from failure
                raise
            log.info("docker made network=%s", name)
            return name, _about_others(use, network_choice.staying(containers, stack))
        message = f"the engine has other networks with every name for {use.name} on this node"
        raise RuntimeFailure(Reason.NETWORK_FAILED, f"{message}: `docker network ls` lists them")


def make_alone(engine: Engine, name: str, fields: Json) -> bool:
    """Create a network; return False if there is one with this name.

    If two nodes ask at the same time, an engine makes both networks, and then no container can join
    either by name. So whoever sees another one removes its own, and only the one with the smallest
    id tries again.
    """
    made, alike = engine.make_network(name, fields)
    if not made or set(alike) <= {made}:
        return bool(made)
    engine.drop_network(made)
    return min(alike) == made and make_alone(engine, name, fields)


def _in_the_way(use: NetworkUse, network: Json, obstacle: str = "") -> OutdatedNetwork:
    """Return the failure for an outdated network. `obstacle` says why no second network can be
    made."""
    differences = "; ".join(network_choice.differences_of(use, network))
    beside = f" A second network beside it is not possible: {obstacle}." if obstacle else ""
    message = (
        f"the network {use.name} was made with other options, and containers of this node are in "
        f"it: {differences}.{beside} Give the new network another name or subnet; or scale the "
        "services that use it to 0, deploy again, and scale them back"
    )
    return OutdatedNetwork(Reason.NETWORK_FAILED, message)


def _about_labels(use: NetworkUse, network: Json) -> str:
    others = docker_labels.differences_of(use.labels, network.get("Labels"))
    said = f"the network {use.name} keeps its labels while containers are in it"
    return f"{said}: {'; '.join(others)}" if others else ""


def _about_settings(use: NetworkUse, network: Json) -> str:
    differences = network_choice.differences_of(use, network)
    said = f"the network {use.name} was there already, and stays as it is"
    return f"{said}: {'; '.join(differences) or 'write `external: true` if that is meant'}"


def _about_others(use: NetworkUse, services: list[str]) -> str:
    """Return a warning about services of other stacks that an outdated network still has."""
    if not services:
        return ""
    verb, they = ("stay", "they are") if len(services) > 1 else ("stays", "it is")
    return (
        f"the network {use.name} has new settings, and {', '.join(services)} {verb} in the older "
        f"one until {they} renewed: `meshswarm service restart {' '.join(services)}`"
    )
