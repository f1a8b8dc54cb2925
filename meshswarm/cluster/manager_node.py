"""Start a manager: recover its journal, create the parts of this package, and run them together."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from attrs import frozen

from meshswarm.cluster.agents.last_heard import AwakeClock, LastHeard
from meshswarm.cluster.agents.relay import Relay
from meshswarm.cluster.agents.sessions import AgentSessions
from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.cluster.clients.history import History
from meshswarm.cluster.clients.http_access import HttpAccess, HttpTunnels
from meshswarm.cluster.clients.rpc_handlers import RpcHandlers
from meshswarm.cluster.consensus import wire
from meshswarm.cluster.consensus.divergence import Divergence, refuse_diverged
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.consensus.start import (
    epoch_of,
    last_written_ms,
    log_damage,
    recovered_core,
    seek_leader,
    snapshot_view,
)
from meshswarm.cluster.control_loop import ControlLoop
from meshswarm.cluster.journal.journal import Journal, Recovered
from meshswarm.cluster.keys.data_protection import DataProtection
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.cluster.log_clock import HostClocks
from meshswarm.cluster.members.epochs import Epochs, named, note_outdated, retain_outdated
from meshswarm.cluster.members.joining import Joining
from meshswarm.cluster.members.member_changes import MemberChanges, Reachability
from meshswarm.cluster.members.membership import Membership, Rosters
from meshswarm.cluster.members.version_filter import VersionFilter
from meshswarm.cluster.members.witness import hand_over_at_once, spare_witnesses
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.cluster.status import manager_status
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.formats.encryption.key_file import DataKey, wrapping_key
from meshswarm.ids import ClusterId, NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.keys import KeyPair, raw
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.mesh.requests import Reply, Request
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.raft.core import RaftCore
from meshswarm.raft.messages import Message
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.cluster")

BEHIND_S = 0.5
"""How often a manager with an old state checks whether it has caught up with the members."""


@frozen(kw_only=True)
class Identity:
    """The ids and the name of this manager."""

    cluster_id: ClusterId
    node_id: NodeId
    name: str
    cluster_name: str = "meshswarm"


@frozen
class Restored:
    """The recovered data of a manager. `ManagerNode.run` closes the open journal."""

    journal: Journal
    recovered: Recovered
    view: View
    written_ms: int = 0


class ManagerNode:
    """One manager of the cluster. `run` it together with the endpoint.

    `make_core` and `clocks` are for the simulator. `unlock_key` is the one with which this manager
    was unlocked.
    """

    fenced_services: Callable[[], list[str]] = list
    """Returns the services that this node's agent has stopped for lack of a leader."""

    def __init__(
        self,
        identity: Identity,
        membership: Membership,
        endpoint: Endpoint,
        restored: Restored,
        settings: ClusterSettings,
        keys: KeyPair,
        make_core: Callable[..., RaftCore] = RaftCore,
        unlock_key: bytes | None = None,
        clocks: HostClocks | None = None,
    ) -> None:
        journal, recovered = restored.journal, restored.recovered
        self.identity = identity
        self.membership = self._membership = membership
        membership.follow(restored.view.members, recovered.conf, _position(restored.view))
        self._endpoint = endpoint
        self._journal = journal
        self._settings = settings
        self._awake = AwakeClock(asyncio.get_running_loop().time)
        self._heard = LastHeard(identity.node_id, self._awake.now())
        log_damage(recovered)
        core = recovered_core(identity.node_id, recovered, membership, settings, make_core)
        self.driver = Driver(
            core,
            journal,
            ChangeFeed(restored.view),
            settings,
            self._send,
            self._call_bulk,
            identity.cluster_id,
            recovered.snapshot,
            self._heard.has_space,
        )
        self.proposals = self._proposals(clocks or HostClocks(written_ms=restored.written_ms))
        self.encryption = SecretEncryption(
            keys,
            lambda: membership.managers,
            lambda: self.driver.feed.view,
            self.proposals.read,
            self.proposals.propose,
            lambda: self.driver.core.leader == identity.node_id,
        )
        self.sessions = AgentSessions(
            self.driver,
            self.proposals,
            endpoint,
            self._heard,
            self._awake.now,
            lambda: membership.managers,
            settings,
            self.encryption,
            lambda: self._epochs.number,
        )
        self.divergence = Divergence(
            self.driver, endpoint, lambda: membership.managers, journal.directory
        )
        self.protection = self._protection(keys, unlock_key)
        self._leadership = self._control_loop()
        self._keep_members()
        self._answer_clients()
        self._join(endpoint, epoch_of(recovered))

    def _proposals(self, clocks: HostClocks) -> Proposals:
        return Proposals(
            self.driver,
            self._endpoint,
            self._membership.manager,
            self._settings,
            self.identity.name,
            VersionFilter(lambda: self.driver.feed.view, self._manager_ids),
            clocks,
        )

    def _control_loop(self) -> ControlLoop:
        return ControlLoop(
            self.driver,
            self.proposals,
            self._heard,
            self._awake.now,
            self._settings,
            self.sessions.ask,
            self.proposals.clock,
        )

    def _protection(self, keys: KeyPair, unlock_key: bytes | None) -> DataProtection:
        return DataProtection(
            self.driver,
            self._journal,
            self.proposals,
            self._endpoint,
            self._membership,
            wrapping_key(raw(keys.secret)),
            unlock_key,
        )

    def _keep_members(self) -> None:
        """Create the parts that let nodes join, change their roles, and leave."""
        membership, endpoint = self._membership, self._endpoint
        Rosters(membership, endpoint)
        self._changes = MemberChanges(
            self.driver,
            self.proposals,
            membership,
            self._settings.liveness,
            self._settings.forget_ms,
            standby_by_default=self._settings.standby_by_default,
        )
        self._joining = Joining(
            self.identity.cluster_id,
            self.identity.cluster_name,
            self.driver,
            self.proposals,
            membership,
            endpoint,
            self._changes.imported,
        )
        Reachability(membership, endpoint)

    def _answer_clients(self) -> None:
        """Handle the calls of clients, and of managers on their behalf."""
        self._service = RpcHandlers(
            self.driver,
            self.proposals,
            History(self.driver, self._journal),
            self._endpoint,
            self._membership.manager,
            self.status,
            self.encryption,
            self.identity.name,
            self._changes.imported,
        )
        self.http_access = HttpAccess(
            self.driver.feed, self.proposals, self.encryption, self._endpoint
        )
        self.http_tunnels = HttpTunnels(self.driver.feed, self._endpoint)
        self.relay = Relay(
            self.driver,
            self.sessions,
            self._heard,
            self._endpoint,
            self._membership.manager,
            self.proposals.read,
        )

    def _join(self, endpoint: Endpoint, epoch: int) -> None:
        """Connect to the other managers and handle their messages."""
        self._epochs = Epochs(
            endpoint,
            epoch,
            {wire.KIND: self._on_raft},
            {wire.SNAPSHOT: self._on_offer, wire.SNAPSHOT_CHUNK: self._on_chunk},
            self._others,
            lambda: not self.driver.core.status().last_index,
            self._give_way,
        )
        self._open_links()
        endpoint.on_turn_end(self.driver.end_turn)
        endpoint.on_lost(self._on_lost)

    def _open_links(self) -> None:
        """Connect to the other managers on all lanes, since the first message on a new lane may be
        lost."""
        for peer in self._others():
            self._endpoint.link(peer).open(*Lane)

    def _others(self) -> list[Peer]:
        """Return the other managers."""
        return [peer for peer in self._membership.managers if peer.id != self.identity.node_id]

    def _give_way(self, peer: Peer) -> None:
        """Stop this node, because the cluster was recovered without it."""
        try:
            self.driver.fail(note_outdated(self._journal.directory, peer.name))
        except OSError as error:
            self.driver.fail(error)

    async def _follow_members(self) -> None:
        """Let only the present members connect, and connect to new managers."""
        with self.driver.feed.watching(frozenset({Table.MEMBERS, Table.JOIN_TOKENS})) as watch:
            while True:
                pause_s = self._admit_members(watch.take()[0])
                await wait_at_most(pause_s, watch.wait())

    def _admit_members(self, view: View) -> float | None:
        """Follow the members of this view. Returns the longest time until the next look."""
        left_s = self._joining.admit(view)
        conf = self.driver.core.status().conf
        if self._membership.follow(view.members, conf, _position(view)):
            self._connect_members()
        return BEHIND_S if self._membership.is_behind else left_s

    def learn_managers(self, managers: Iterable[Peer], as_of: tuple[int, int] = (0, 0)) -> None:
        """Connect to managers that another one has named, unless the state here is newer."""
        if self._membership.learn(managers, as_of):
            self._connect_members()
        if self._membership.is_behind:
            self.driver.feed.wake(Table.MEMBERS)  # `_follow_members` looks until the state is there

    def _connect_members(self) -> None:
        """Let only the members connect, and connect to the managers."""
        members = self._membership
        self._endpoint.set_peers(members.allowed, members.removed, members.removed_nodes)
        self._open_links()

    def _manager_ids(self) -> tuple[NodeId, ...]:
        return tuple(peer.id for peer in self._membership.managers)

    @staticmethod
    def recover(
        directory: Path,
        identity: Identity,
        membership: Membership,
        settings: ClusterSettings,
        wrapping: DataKey,
    ) -> Restored:
        """Open the journal and read its state. This blocks until everything is read.

        `wrapping` encrypts the journal's data keys (`formats.encryption.key_file`).
        Call this before opening the endpoint, so that peers do not wait on a connection that does
        not answer yet. Raises `Conflict` or `Corrupt` as `Journal.open` does, and `Corrupt` if this
        manager was stopped because its state had diverged.
        """
        retain_outdated(directory)
        refuse_diverged(directory)
        written_ms = last_written_ms(directory)
        journal, recovered = Journal.open(
            directory,
            cluster_id=identity.cluster_id,
            node_id=identity.node_id,
            initial_conf=membership.initial_conf,
            wrapping=wrapping,
            min_free_bytes=settings.min_free_bytes,
            reserved_bytes=settings.reserved_log_bytes,
        )
        journal.disk.manager = identity.name
        return Restored(journal, recovered, snapshot_view(journal, recovered), written_ms)

    async def run(self) -> None:
        """Run all parts until cancelled. If one fails, all end. Closes the journal."""
        try:
            async with asyncio.TaskGroup() as parts:
                parts.create_task(self.driver.run(), name="raft")
                first_election = seek_leader(self.driver, self._membership, self._endpoint)
                parts.create_task(first_election, name="first election")
                parts.create_task(self._awake.run(), name="awake")
                parts.create_task(self.sessions.run(), name="sessions")
                parts.create_task(self.divergence.run(), name="divergence")
                parts.create_task(self._leadership.run(), name="leadership")
                parts.create_task(self.encryption.run(), name="secret encryption")
                parts.create_task(self._epochs.run(), name="epochs")
                parts.create_task(self._steer_leadership(), name="witnesses")
                parts.create_task(self.protection.run(), name="data protection")
                parts.create_task(self._follow_members(), name="members")
                parts.create_task(self._changes.run(), name="member changes")
                first_tokens = self._joining.create_first_tokens(self._journal.directory.parent)
                parts.create_task(first_tokens, name="first tokens")
        finally:
            await self._journal.close()

    async def _steer_leadership(self) -> None:
        if self._settings.is_witness:
            await hand_over_at_once(self.driver, self.proposals, self._heard.has_space)
        else:
            await spare_witnesses(self.driver)

    def status(self) -> dict[str, object]:
        """Return this manager's report about itself: see `manager_status`."""
        return manager_status(
            self.identity.name,
            self._settings,
            self.driver,
            self.sessions,
            self.divergence,
            self._journal,
            self._endpoint,
            self._membership,
            self.proposals.host_time_ms(),
            self.protection.needs_key,
        ) | {"fenced": self.fenced_services()}

    async def leave_leadership(self, timeout_s: float) -> None:
        """Transfer leadership before stopping, if this node leads. Gives up after the timeout."""
        status = self.driver.core.status()
        if status.leader != status.id or len(status.conf.voters) == 1:
            return
        try:
            async with asyncio.timeout(timeout_s):
                leader, term = await self.proposals.hand_over_here(None)
            log.info("handed leadership over leader=%s term=%d", leader, term)
        except (TimeoutError, Unavailable) as error:
            log.warning("leaving without a hand-over: %r", error)

    # --- the mesh -----------------------------------------------------------------------------

    def _send(self, message: Message) -> bool:
        peer = self._membership.manager(message.to)
        if peer is None:
            return False
        body, payloads = wire.pack(message)
        try:
            link = self._endpoint.link(peer)
            kind = named(wire.KIND, self._epochs.number)
            return link.notify(wire.lane_of(message), kind, body, payloads)
        except Unavailable:
            return False  # The endpoint is closing.

    async def _call_bulk(
        self,
        to: NodeId,
        method: str,
        body: object,
        payloads: Sequence[bytes],
        timeout_s: float,
    ) -> Reply:
        """Call another manager about a snapshot, on the bulk lane, where it delays no heartbeat.

        Raises `MeshswarmError`.
        """
        peer = self._membership.manager(to)
        if peer is None:
            raise Unavailable(f"{to} is not a manager")
        link = self._endpoint.link(peer)
        name = named(method, self._epochs.number)
        return await link.call(Lane.BULK, name, body, payloads, timeout_s=timeout_s)

    async def _on_offer(self, request: Request) -> Reply:
        message, size = wire.unpack_offer(request.body, request.payloads)
        self._check_ends(request.peer, message)
        answer = await self.driver.snapshots.offered(message, size)
        return Reply(answer.packed())

    async def _on_chunk(self, request: Request) -> Reply:
        chunk = wire.unpack_chunk(request.body, request.payloads)
        return Reply((await self.driver.snapshots.take_chunk(chunk)).packed())

    def _on_raft(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        """Process a peer's Raft message. A message with a false sender never reaches the core."""
        message = wire.unpack(body, payloads)
        self._check_ends(peer, message)
        self.driver.step(message)

    def _on_lost(self, peer: Peer) -> None:
        """Note that a connection to another manager broke, which may mean that it is down."""
        self.driver.lost_contact(peer.id)
        self._heard.doubt(peer.id, self._awake.now())

    def _check_ends(self, peer: Peer, message: Message) -> None:
        if message.from_ != peer.id or message.to != self.identity.node_id:
            raise codec.Undecodable(f"{peer.name} sent a message from {message.from_}")
        self._heard.note(peer.id, self._awake.now())


def _position(view: View) -> tuple[int, int]:
    """Return the term and index of a state."""
    return view.term, view.index
