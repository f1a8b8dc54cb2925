"""Know the members of the cluster, as the settings file and then the replicated state name them.

Until the state has members, the peers of this node's settings file count. Later the state decides,
and the file only adds those whom the leader has not added to the state yet.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from operator import attrgetter

from attrs import evolve

from meshswarm.errors import Invalid
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import EVERYONE, NODES, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import KnownManager, Roster
from meshswarm.raft.types import ConfState
from meshswarm.store.handlers.members import MAX_MANAGERS

log = logging.getLogger("meshswarm.cluster")


class Membership:
    """The managers of the cluster, and everybody else who may connect.

    `configured` are the peers of the settings file, or of the node's last start. `founders` are the
    managers with which the cluster began; without them, the configured managers are the founders.
    `moved` has the addresses that changed in the settings file. Each counts until the address in
    the state changes. `as_of` are the term and index of the log entry since which the configured
    managers are known. As long as the state here is older, they count as managers, whatever the
    state says: a leader may have been a worker then. `peer_of` is for the simulator, whose peers
    have no keys.
    """

    def __init__(
        self,
        configured: Iterable[Peer],
        founders: Iterable[NodeId] = (),
        moved: Mapping[NodeId, str] | None = None,
        peer_of: Callable[[Member, PeerRole], Peer] | None = None,
        as_of: tuple[int, int] = (0, 0),
    ) -> None:
        self._peer_of = peer_of or _peer_of
        self._configured = tuple(configured)
        managers = (peer.id for peer in self._configured if peer.role is PeerRole.MANAGER)
        self.founders = tuple(sorted(founders)) or tuple(sorted(managers))
        """The managers with which the log begins."""
        self.moved = dict(moved or {})
        self.as_of = as_of
        """Term and index of the log entry with which the managers changed last."""
        self._state_at = (0, 0)
        """Term and index of the state here."""
        self._members: Mapping[NodeId, Member] = {}
        self._conf: ConfState | None = None
        self.managers: tuple[Peer, ...] = ()
        """The managers by id, including those that are about to become workers."""
        self.allowed: tuple[Peer, ...] = ()
        """Everybody who may connect."""
        self.removed: frozenset[NodeId] = frozenset()
        """The members that may never connect again."""
        self.removed_nodes: frozenset[NodeId] = frozenset()
        """Those of them that are nodes."""
        self._watchers: dict[asyncio.Event, None] = {}
        self.is_locked: bool | None = None
        """Whether the cluster is locked; None as long as that is not known."""
        self._set(self._configured)

    def note_lock(self, *, is_locked: bool) -> None:
        """Note whether the cluster is locked, which agents learn together with the managers."""
        if is_locked is not self.is_locked:
            self.is_locked = is_locked
            for event in self._watchers:
                event.set()

    @contextmanager
    def watching(self) -> Iterator[asyncio.Event]:
        """Yield an event that is set whenever `follow` or `note_lock` has changed something."""
        event = asyncio.Event()
        self._watchers[event] = None
        try:
            yield event
        finally:
            del self._watchers[event]

    @staticmethod
    def of(
        peers: Iterable[Peer],
        founders: Iterable[NodeId] = (),
        moved: Mapping[NodeId, str] | None = None,
        as_of: tuple[int, int] = (0, 0),
    ) -> Membership:
        """Return the membership that these peers form. Raises `Invalid` if there are no managers
        among them, or too many."""
        membership = Membership(peers, founders, moved, as_of=as_of)
        if not 1 <= len(membership.managers) <= MAX_MANAGERS:
            raise Invalid(
                f"{len(membership.managers)} managers; a cluster has 1 to {MAX_MANAGERS}, "
                "best 3 or 5",
                where="[[peers]]",
            )
        return membership

    @property
    def initial_conf(self) -> ConfState:
        """The membership of Raft before any change in the log."""
        return ConfState(self.founders)

    @property
    def is_behind(self) -> bool:
        """Return whether the managers have changed since the state that is known here."""
        return self._state_at < self.as_of

    def learn(self, managers: Iterable[Peer], as_of: tuple[int, int] = (0, 0)) -> bool:
        """Add managers that another one has named, unless the state here is newer.

        A manager that is behind needs them: the leader may have joined, or become a manager, after
        this manager's start. Returns whether anything has changed.
        """
        if self._members and as_of <= self._state_at:
            return False
        named = {peer.id: peer for peer in managers}
        is_complete = as_of != (0, 0)  # managers of earlier releases don't say so
        known = {
            peer.id: peer
            for peer in self._configured
            if not (is_complete and peer.role is PeerRole.MANAGER)
        }
        self._configured = tuple((known | named).values())
        self.as_of = max(self.as_of, as_of)
        return self._look()

    def manager(self, node_id: NodeId) -> Peer | None:
        """Return the manager with this id, or None."""
        for peer in self.managers:
            if peer.id == node_id:
                return peer
        return None

    def follow(
        self, members: Mapping[NodeId, Member], conf: ConfState, at: tuple[int, int] = (0, 0)
    ) -> bool:
        """Take over the members of the state. Returns whether anything has changed.

        `conf` is Raft's present membership: whoever is in it is a manager until it leaves. `at` are
        the term and index of the state.
        """
        was_behind, self._state_at = self.is_behind, at
        if not members or (members is self._members and conf == self._conf and not was_behind):
            return False
        has_ours = not conf.voters or any(
            node_id in members for node_id in (*self.founders, *conf.voters)
        )
        if not has_ours and any(member.role is MemberRole.MANAGER for member in members.values()):
            return False  # a restored log begins with the members of the original cluster
        for node_id in [node_id for node_id in self.moved if node_id in self._members]:
            is_same = (
                node_id in members and members[node_id].address == self._members[node_id].address
            )
            if not is_same:
                del self.moved[node_id]
        self._members, self._conf = members, conf
        has_changed = self._look()
        if has_changed and not self.is_behind:
            self.as_of = at
        return has_changed

    def _look(self) -> bool:
        """Find out who belongs to the cluster now. Returns whether anything has changed."""
        before = self.allowed, self.removed
        if self._conf is None:
            self._set(self._configured)
        else:
            self._set(self._present(self._members, self._conf))
            gone = [member for member in self._members.values() if is_cut_off(member, self._conf)]
            self.removed = frozenset(member.id for member in gone)
            self.removed_nodes = frozenset(
                member.id for member in gone if member.role is not MemberRole.CLIENT
            )
        has_changed = (self.allowed, self.removed) != before
        if has_changed:
            for event in self._watchers:
                event.set()
        return has_changed

    def _present(self, members: Mapping[NodeId, Member], conf: ConfState) -> Iterator[Peer]:
        """Yield the members of the state, and the configured peers that it does not name."""
        newer = {
            peer.id: peer
            for peer in self._configured
            if self.is_behind and peer.role is PeerRole.MANAGER
        }
        names = set()
        reused = {peer.name for peer in newer.values() if peer.id not in members}
        for member in members.values():
            if is_cut_off(member, conf) or member.name in reused:  # removed since, and replaced
                continue
            peer = newer.get(member.id) or self._peer(member, is_in_raft=member.id in conf.members)
            if peer is not None and newer and member.id not in newer and _is_manager(peer):
                peer = evolve(peer, role=PeerRole.WORKER)  # it was demoted since
            if peer is not None:
                names.add(peer.name)
                yield peer
        for peer in self._configured:
            if peer.id not in members and peer.name not in names:
                yield peer

    def unknown_to(self, members: Mapping[NodeId, Member]) -> list[Peer]:
        """Return the configured peers that the state does not know yet, by name."""
        peers = (peer for peer in self._configured if peer.public_key)  # the simulator has no keys
        unknown = (peer for peer in peers if peer.id not in members)
        return sorted(unknown, key=lambda peer: peer.name)

    def lacks_peers(self, members: Mapping[NodeId, Member]) -> bool:
        """Return whether the state lacks a configured peer whose name is free."""
        taken = {member.name for member in members.values() if not member.is_removed}
        return any(peer.name not in taken for peer in self.unknown_to(members))

    def overruled_by(self, members: Mapping[NodeId, Member]) -> set[str]:
        """Return the names of the configured clients that have other rights in the state."""
        clients = (peer for peer in self._configured if peer.role is PeerRole.CLIENT)
        pairs = ((peer, members[peer.id]) for peer in clients if peer.id in members)
        rights = attrgetter("access.role", "access.stacks")  # the file can give no others
        return {
            row.name for peer, row in pairs if not row.is_removed and rights(row) != rights(peer)
        }

    def _peer(self, member: Member, *, is_in_raft: bool) -> Peer | None:
        """Return the member as a peer; None if its row cannot be used.

        A member keeps the rights of a manager as long as Raft counts it as one.
        """
        is_manager = is_in_raft or (member.role is MemberRole.MANAGER and not member.leaves)
        is_client = member.role is MemberRole.CLIENT
        role = PeerRole.CLIENT if is_client else PeerRole.WORKER
        role = PeerRole.MANAGER if is_manager else role
        address = self.moved.get(member.id, member.address)
        try:
            return self._peer_of(evolve(member, address=address), role)
        except Invalid as error:
            log.warning("member %s cannot connect: %s", member.name, error.message)
            return None

    def _set(self, peers: Iterable[Peer]) -> None:
        self.allowed = tuple(sorted(peers, key=lambda peer: peer.id))
        self.managers = tuple(peer for peer in self.allowed if peer.role is PeerRole.MANAGER)


def _is_manager(peer: Peer) -> bool:
    return peer.role is PeerRole.MANAGER


def is_cut_off(member: Member, conf: ConfState) -> bool:
    """Return whether a removed member may not connect any more.

    As long as Raft counts its vote, the others may need it for a quorum, also to remove it.
    """
    return member.is_removed and member.id not in conf.members


def _peer_of(member: Member, role: PeerRole) -> Peer:
    return Peer(
        id=member.id,
        name=member.name,
        role=role,
        public_key=member.public_key,
        address=member.address or None,
        access=member.access,
    )


# --- rosters, which tell each node the managers and its own role ----------------------------------


ROSTER = "session.roster"
"""The stream of a node's rosters: the present one, and then each new one."""

MANAGERS = "managers"
"""The call with which clients ask for the managers."""


def roster_of(membership: Membership, node_id: NodeId) -> Roster:
    """Return the roster of this node."""
    managers = [
        KnownManager(name=peer.name, public_key=peer.public_key, address=peer.address)
        for peer in membership.managers
        if peer.address is not None
    ]
    is_manager = membership.manager(node_id) is not None
    return Roster(
        role=NodeRole.MANAGER if is_manager else NodeRole.WORKER,
        managers=tuple(sorted(managers, key=lambda manager: manager.name)),
        founders=membership.founders,
        as_of=membership.as_of,
        is_locked=membership.is_locked,
    )


class Rosters:
    """Serves the stream of rosters on a manager."""

    def __init__(self, membership: Membership, endpoint: Endpoint) -> None:
        self._membership = membership
        endpoint.on_stream(ROSTER, self._serve, roles=NODES)
        endpoint.on_call(MANAGERS, self._tell_managers, roles=EVERYONE)

    async def _tell_managers(self, request: Request) -> Reply:
        """Return the managers as this one knows them. Works without a quorum."""
        return Reply(None, (codec.encode(roster_of(self._membership, request.peer.id)),))

    async def _serve(self, request: Request) -> AsyncIterator[Chunk]:
        sent: Roster | None = None
        with self._membership.watching() as news:
            while True:
                news.clear()
                roster = roster_of(self._membership, request.peer.id)
                if roster != sent:
                    sent = roster
                    yield Chunk(None, (codec.encode(roster),))
                await news.wait()
