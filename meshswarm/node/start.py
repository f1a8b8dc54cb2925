"""Decide in which role a node starts, and which members it knows then.

The settings file names the founders of a cluster. Later the roster in the data directory is newer,
since members come and go without anybody editing files. But an address that was changed in the file
since the last start counts: hosts may have moved while the whole cluster was down.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from attrs import Factory, frozen

from meshswarm.cluster.journal.check import LIVE
from meshswarm.cluster.members import joining
from meshswarm.errors import Conflict, Corrupt, MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.model.access import Access
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import Roster
from meshswarm.settings import PeerRow, Settings
from meshswarm.store.versions import too_old

log = logging.getLogger("meshswarm.node")

STARTED = ".started"
"""The suffix of the file that `note_first_start` writes."""


@frozen(kw_only=True)
class StoredRoster:
    """The newest roster, and the addresses in the settings file at the last start."""

    roster: Roster
    addresses: Mapping[NodeId, str] = Factory(dict)


STATUS_S = 3.0
"""How long a starting node waits for the managers to name their releases."""


@frozen(kw_only=True)
class NodeStart:
    """A node's role at its start, and everybody that it knows then."""

    role: NodeRole
    peers: tuple[Peer, ...]
    """Everybody that the node knows, itself and clients included."""
    founders: tuple[NodeId, ...] = ()
    """The managers with which the log begins, if the settings file does not name them."""
    moved: Mapping[NodeId, str] = Factory(dict)
    """The addresses that were changed in the settings file since the last start."""
    as_of: tuple[int, int] = (0, 0)
    """Term and index of the log entry with which the managers changed last, see `Roster`."""

    @property
    def managers(self) -> tuple[Peer, ...]:
        """Return the managers that the node knows."""
        return tuple(peer for peer in self.peers if peer.role is PeerRole.MANAGER)


def start_of(settings: Settings, stored: StoredRoster | None) -> NodeStart:
    """Return the role in which the node starts, and the members that it knows.

    :raises Conflict: if the node was removed from the cluster.
    """
    if stored is not None and stored.roster.is_removed:
        raise removed_node(settings.node.data_dir)
    clients = [
        Peer(
            name=client.name,
            role=PeerRole.CLIENT,
            public_key=client.public_key,
            access=Access(role=client.role, stacks=client.stacks),
        )
        for client in settings.clients
    ]
    if stored is None:
        peers = (peer_of(row, row.role) for row in settings.peers)
        return NodeStart(role=settings.me.role, peers=(*peers, *clients))
    moved = {
        row.id: row.address
        for row in settings.peers
        if row.address and stored.addresses.get(row.id, row.address) != row.address
    }
    return NodeStart(
        role=stored.roster.role,
        peers=(*_nodes(settings, stored.roster, moved), *clients),
        founders=stored.roster.founders,
        moved=moved,
        as_of=stored.roster.as_of,
    )


def refuse_lost_data(settings: Settings, stored: StoredRoster | None) -> None:
    """Raise `NotFound` if this manager must have a log, has none, and knows no other manager that
    could send it everything.

    Before its first start, it has the first join tokens of its cluster, or a restored log.
    """
    directory, name = settings.node.data_dir, settings.node.name
    has_data = (directory / LIVE).exists() or (directory / joining.FILE).exists()
    if has_data or not (settings.node.expects_data or _has_started(settings)):
        return
    if stored is None or (
        stored.roster.role is NodeRole.MANAGER and len(stored.roster.managers) < 2
    ):
        raise NotFound(
            f"the data of {name} is gone, and it does not begin its cluster anew",
            where=str(directory),
            hint=f"if other managers run: `meshswarm node rm {name}` there, then delete the "
            "settings and the key here, and join again; otherwise: `meshswarm cluster restore`",
        )


async def refuse_old_managers(endpoint: Endpoint, managers: Iterable[Peer]) -> None:
    """Raise `Conflict` if all other managers that answer are too old for this release.

    The stored rows cannot say that, because all hosts may have been upgraded while they were down.
    One old manager beside newer ones stops nobody: they refuse its registration.
    """
    reasons: list[str | None] = []

    async def ask(manager: Peer) -> None:
        try:
            reply = await endpoint.link(manager).call(Lane.DATA, "status", timeout_s=STATUS_S)
        except MeshswarmError as error:
            log.debug("%s does not name its release: %s", manager.name, error.message)
            return
        match reply.body:
            case {"version": str() as version}:
                reasons.append(too_old(manager.name, version))

    async with asyncio.TaskGroup() as group:
        for manager in managers:
            if manager.id != endpoint.id:
                group.create_task(ask(manager), name=f"release of {manager.name}")
    if reasons and all(reasons):
        raise Conflict(f"{reasons[0]}. `sudo /opt/meshswarm/go-back` restores this host's release")


def note_first_start(settings: Settings) -> None:
    """Note beside the key that the only founder of a cluster has a log now.

    The key usually outlives the data, and the founder must then not begin an empty cluster.
    """
    founders = [row for row in settings.peers if row.role is NodeRole.MANAGER]
    if founders == [settings.me] and not (settings.node.expects_data or _has_started(settings)):
        try:
            replace_file(settings.key_file.with_suffix(STARTED), settings.cluster.id.encode())
        except OSError as error:
            log.warning("cannot note the first start, so set `node.expects_data`: %s", error)


def _has_started(settings: Settings) -> bool:
    note = settings.key_file.with_suffix(STARTED)
    return note.exists() and note.read_bytes() == settings.cluster.id.encode()


def removed_node(data_dir: Path) -> Conflict:
    """Return the error for a node that was removed from its cluster."""
    return Conflict(
        "this node was removed from the cluster, and its key can never return",
        where=str(data_dir),
        hint="to let the host join again, delete its data directory, settings and key, and run "
        "`meshswarm node join TOKEN`",
    )


def addresses_of(settings: Settings) -> dict[NodeId, str]:
    """Return the addresses in the settings file, to compare them at the next start."""
    return {row.id: row.address for row in settings.peers if row.address}


def _nodes(settings: Settings, roster: Roster, moved: Mapping[NodeId, str]) -> Iterator[Peer]:
    """Yield the managers of the roster, and the other nodes of the settings file as workers."""
    managers = {peer.id: peer for peer in managers_in(roster)}
    for peer in managers.values():
        address = moved.get(peer.id, peer.address)
        yield Peer(name=peer.name, role=peer.role, public_key=peer.public_key, address=address)
    names = {peer.name for peer in managers.values()}
    for row in settings.peers:
        if row.id not in managers and row.name not in names:
            yield peer_of(row, roster.role if row == settings.me else NodeRole.WORKER)


def managers_in(roster: Roster) -> list[Peer]:
    """Return the managers of the roster as peers."""
    role = PeerRole.MANAGER
    return [
        Peer(name=manager.name, role=role, public_key=manager.public_key, address=manager.address)
        for manager in roster.managers
    ]


def peer_of(row: PeerRow, role: NodeRole) -> Peer:
    """Return the peer of the settings file in this role."""
    return Peer(
        name=row.name,
        role=PeerRole(role.value),
        public_key=row.public_key,
        address=row.address or None,
    )


FILE = "roster"


@frozen
class RosterFile:
    """The file `roster` in a node's data directory."""

    directory: Path

    def load(self) -> StoredRoster | None:
        """Return the roster; None if this node has never had one.

        :raises Corrupt: if the file cannot be read.
        """
        file = self.directory / FILE
        try:
            return codec.decode(file.read_bytes(), StoredRoster, lenient=True)
        except FileNotFoundError:
            return None
        except codec.Undecodable as error:
            raise Corrupt(
                "the file that names the managers cannot be read",
                where=str(file),
                hint="remove the file: the node then starts with the managers in its settings file",
            ) from error

    def save(self, roster: StoredRoster) -> None:
        """Replace the roster durably. Raises `OSError`."""
        replace_file(self.directory / FILE, codec.encode(roster))
