"""A simulated cluster that begins with one manager, and whose other hosts join with tokens.

As in production, a node starts with the roster that it has saved, and again when it gets another
role. Each node knows others only by its own list: it lets in nobody else, and gives nobody a role
that the list does not name.
"""

import asyncio
import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

import pytest
from attrs import evolve, frozen

from meshswarm import __version__
from meshswarm import settings as settings_file
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.cluster.members.membership import MANAGERS, Membership
from meshswarm.errors import Denied, KeyRefused, MeshswarmError, Unavailable
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host, Shape
from meshswarm.forecast.trace import Listener
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh import peers
from meshswarm.mesh.peers import EVERYONE, Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import JOIN, JoinAnswer, JoinRequest
from meshswarm.node.joining import CALL_S, PAUSE_S
from meshswarm.node.lifecycle import _prepare_stop as prepare_stop
from meshswarm.node.part_settings import membership_of
from meshswarm.node.role import RoleWatch
from meshswarm.node.start import RosterFile, StoredRoster, addresses_of, start_of
from meshswarm.settings import (
    AgentSection,
    ClientRow,
    ClusterSection,
    LivenessSection,
    LogSection,
    MeshSection,
    NodeSection,
    PeerRow,
    RaftSection,
    SchedulingSection,
    Settings,
    StoreSection,
)
from tools.sim import clients
from tools.sim.endpoint import SimEndpoint, key_of
from tools.sim.journal import CLUSTER
from tools.sim.network import Destination, Stream
from tools.sim.process import Process, SharedParts
from tools.sim.world import World

OPERATOR = "operator"

TO_AGENTS = ("session.beat_ack", "session.probe")
"""A manager's messages on the connection that the agent has dialed."""


@contextmanager
def joining_hosts() -> Iterator[None]:
    """Let the id of each simulated key be the name of its owner, as the simulator's worlds have it.

    No task keeps data on its node, because such a node is removed only after somebody has moved the
    data.
    """
    with pytest.MonkeyPatch.context() as patch:
        for module in (peers, settings_file):
            patch.setattr(module, "node_id_of", lambda key: NodeId(key.decode().lstrip("0")))
        patch.setattr(clients, "DATA", ())
        yield


class ListedEndpoint(SimEndpoint):
    """An endpoint that hears only those who are in its list, joiners and removed nodes."""

    allowed: dict[NodeId, Peer]
    removed_nodes: frozenset[NodeId] = frozenset()
    are_joiners_admitted = False

    def set_peers(
        self,
        peers: Iterable[Peer],
        removed: Iterable[NodeId] = (),
        removed_nodes: Iterable[NodeId] = (),
    ) -> None:
        super().set_peers(peers, removed, removed_nodes)
        self.removed_nodes = frozenset(removed_nodes)
        before, self.allowed = getattr(self, "allowed", {}), {peer.id: peer for peer in peers}
        for node in before.keys() - self.allowed.keys():
            self.dialed.pop(node, None)
            for stream in self._feeding.pop(node, ()):
                stream.fail(Denied(f"the key of {node} was removed from the cluster"))

    def admit_joiners(self, are_admitted: bool) -> None:
        self.are_joiners_admitted = are_admitted

    def answer_as_worker(self) -> None:
        for handlers in (self._calls, self._streams, self._notifies):
            handlers.missing = Unavailable(f"{self.id} is no manager")

    def _known(self, sender: Peer) -> Peer | None:
        """Return the sender with the role that it has here; None if it may not connect."""
        if sender.id in self.allowed:
            return self.allowed[sender.id]
        if sender.id in self.removed_nodes:
            return Peer(name=sender.id, role=PeerRole.REMOVED, public_key=key_of(sender.id))
        if self.are_joiners_admitted and sender.id not in self._removed:
            return Peer(name=sender.id, role=PeerRole.JOINER, public_key=key_of(sender.id))
        return None

    def _refused(self, sender: Peer) -> KeyRefused:
        return KeyRefused(f"no connection to {self.id}: the key of {sender.id} is not in its list")

    def take(
        self, sender: Peer, incarnation: int, kind: str, body: object, payloads: tuple[bytes, ...]
    ) -> None:
        known = self._known(sender)
        if kind in TO_AGENTS and sender.id in self.dialed:
            known = self.dialed[sender.id].peer
        if known is None:
            return
        try:
            self._notifies.find(kind, known)
        except MeshswarmError as error:
            self.network.trace.log("unheard", f"{self.id}: {error.message}")
            return
        super().take(known, incarnation, kind, body, payloads)

    async def answer(self, request: Request):
        known = self._known(request.peer)
        if known is None:
            raise self._refused(request.peer)
        return await super().answer(evolve(request, peer=known))

    def begin(self, incarnation: int, request: Request, stream: Stream[Chunk]) -> None:
        known = self._known(request.peer)
        if known is None:
            stream.fail(self._refused(request.peer))
        else:
            super().begin(incarnation, evolve(request, peer=known), stream)


@frozen(kw_only=True)
class Parts(SharedParts):
    """The state that all processes share. Clients know which hosts were managers last."""

    hosts: dict[NodeId, Host]

    @property
    def managers(self) -> tuple[Peer, ...]:
        return tuple(
            Peer(
                name=host.id,
                role=PeerRole.MANAGER,
                public_key=key_of(host.id),
                address=f"{host.id}:1",
            )
            for host in self.hosts.values()
            if host.role is NodeRole.MANAGER
        )


class Member(Process):
    """One run of a node. `ended` is called when the node has stopped by itself."""

    def __init__(
        self,
        host: Host,
        loop: EventLoop,
        shared: SharedParts,
        settings: Settings,
        failed: Callable[[Exception], None],
        ended: Callable[[], None],
    ) -> None:
        self.id, self.host, self.loop = host.id, host, loop
        self._shared, self._settings_file, self._ended = shared, settings, ended
        file = RosterFile(settings.node.data_dir)
        start = self._start = start_of(settings, file.load())
        host.role = start.role
        me = next(peer for peer in start.peers if peer.id == host.id)
        self.endpoint = ListedEndpoint(
            me, host.incarnation, loop, shared.network, shared.destinations
        )
        self.endpoint.set_peers(start.peers)
        self._stop = asyncio.Event()
        self.roles = RoleWatch(file, addresses_of(settings), start.role, self._stop)
        self.manager: ManagerNode | None = None
        if start.role is NodeRole.MANAGER:
            self.manager = self.roles.manager = self._new_manager(me)
        else:
            self.endpoint.answer_as_worker()
            self.endpoint.on_call(MANAGERS, self.roles.tell_managers, EVERYONE)
        self.agent = self._agent(me, start.managers, self.roles.take)
        loop.spawn(self._run(failed))

    def _membership(self) -> Membership:
        return membership_of(self._start)

    async def _run(self, failed: Callable[[Exception], None]) -> None:
        try:
            async with asyncio.TaskGroup() as parts:
                running = [
                    parts.create_task(part.run())
                    for part in (self.manager, self.agent, self.roles)
                    if part is not None
                ]
                await self._stop.wait()
                await prepare_stop(self._settings_file, self.agent, self.manager, self.roles)
                for task in running:
                    task.cancel()
        except Exception as error:  # noqa: BLE001 - the world judges what it is
            failed(error)
        else:
            self._ended()


class JoiningWorld(World):
    """A world in which only the host `m1` is a member from the beginning."""

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        assert shape.managers == 1, "the others join"
        clients = (OPERATOR, *shape.client_ids)
        self._clients = tuple(
            ClientRow(name=client, public_key=key_of(client)) for client in clients
        )
        self._rows = {NodeId("m1"): [row_of("m1", NodeRole.MANAGER)]}
        """The nodes in the settings file of each host that has joined."""
        super().__init__(rng, shape, listener)

    def _host(self, name: str) -> Host:
        host = super()._host(name)
        host.role = NodeRole.MANAGER if name == "m1" else NodeRole.WORKER
        return host

    def _shared_parts(self, destinations: dict[str, Destination[SimEndpoint]]) -> SharedParts:
        return Parts(
            network=self.network,
            destinations=destinations,
            shape=self.shape,
            checkers=self.checkers,
            hosts=self.hosts,
        )

    @property
    def strangers(self) -> list[NodeId]:
        """The hosts that have not joined yet."""
        return [node for node in self.hosts if node not in self._rows]

    def start(self, node_id: NodeId) -> None:
        if node_id in self._rows:
            super().start(node_id)

    def _new_process(
        self, host: Host, loop: EventLoop, failed: Callable[[Exception], None]
    ) -> Process:
        def ended() -> None:
            self.clock.after(0, self._again, None, host, loop)

        return Member(host, loop, self.shared, self._settings(host), failed, ended)

    def _again(self, host: Host, loop: EventLoop) -> None:
        """Start a node again that has stopped to get another role, unless it was removed."""
        if host.loop is not loop:
            return
        stored = RosterFile(self._settings(host).node.data_dir).load()
        is_removed = stored is not None and stored.roster.is_removed
        self.trace.log("again", f"{host.id} {'was removed' if is_removed else 'starts again'}")
        if is_removed:
            self.removed.add(host.id)
        self.kill(host.id)
        self.start(host.id)

    def _settings(self, host: Host) -> Settings:
        """Return the content of the node's settings file. Only the founder's names clients."""
        assert host.disk.directory is not None
        return Settings(
            cluster=ClusterSection(id=CLUSTER),
            node=NodeSection(name=host.id, data_dir=host.disk.directory),
            mesh=MeshSection(),
            raft=RaftSection(),
            liveness=LivenessSection(),
            scheduling=SchedulingSection(),
            agent=AgentSection(),
            store=StoreSection(),
            log=LogSection(),
            peers=tuple(self._rows[host.id]),
            clients=self._clients if host.id == "m1" else (),
        )

    async def join(self, name: str, token: TokenContent) -> None:
        """Let a host join as `meshswarm node join` does, and start its node."""
        request = JoinRequest(
            version=__version__,
            token_id=token.id,
            secret=token.secret,
            name=name,
            address=f"{name}:1",
        )
        answer = await self._ask(name, token.managers, request)
        self.trace.log("join", f"{name} is a {answer.roster.role.value}")
        host = self.hosts[NodeId(name)]
        others = [manager.name for manager in answer.roster.managers if manager.name != name]
        self._rows[host.id] = [
            row_of(name, answer.roster.role),
            *(row_of(other, NodeRole.MANAGER) for other in others),
        ]
        settings = self._settings(host)
        RosterFile(settings.node.data_dir).save(
            StoredRoster(roster=answer.roster, addresses=addresses_of(settings))
        )
        self.clock.after(0, self.start, None, host.id)

    async def _ask(self, name: str, managers: Sequence[Peer], request: JoinRequest) -> JoinAnswer:
        loop = asyncio.get_running_loop()
        me = Peer(name=name, role=PeerRole.JOINER, public_key=key_of(name))
        endpoint = SimEndpoint(me, 0, loop, self.network, self.shared.destinations)
        while True:
            for manager in managers:
                try:
                    reply = await endpoint.link(manager).call(
                        Lane.CONTROL, JOIN, codec.unstructure(request), timeout_s=CALL_S
                    )
                except Unavailable:
                    continue
                return codec.decode(b"".join(reply.payloads), JoinAnswer, lenient=True)
            await asyncio.sleep(PAUSE_S)


def row_of(name: str, role: NodeRole) -> PeerRow:
    return PeerRow(name=name, public_key=key_of(name), address=f"{name}:1", role=role)
