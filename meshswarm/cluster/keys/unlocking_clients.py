"""Remember the admins of the cluster beside a locked manager's data.

Clients are part of the replicated state, which a locked manager cannot read. Without this file,
nobody could connect to it and unlock it. It has names and public keys only.
"""

from collections.abc import Iterable
from pathlib import Path

from attrs import frozen

from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access

FILE = "admins"


@frozen(kw_only=True)
class Admin:
    """A client that may do everything."""

    name: str
    public_key: bytes


def admins_of(peers: Iterable[Peer]) -> tuple[Admin, ...]:
    """Return the admins among these peers, by name."""
    clients = (peer for peer in peers if peer.role is PeerRole.CLIENT and peer.access == Access())
    admins = (Admin(name=client.name, public_key=client.public_key) for client in clients)
    return tuple(sorted(admins, key=lambda admin: admin.name))


def save(directory: Path, admins: tuple[Admin, ...]) -> None:
    """Replace the file in this directory, durably. Raises `OSError`."""
    replace_file(directory / FILE, codec.encode(admins, tuple[Admin, ...]))


def load(directory: Path) -> tuple[Peer, ...]:
    """Return the admins in the file; nobody if there is no readable file."""
    try:
        data = (directory / FILE).read_bytes()
        admins = codec.decode(data, tuple[Admin, ...], lenient=True)
    except OSError, codec.Undecodable:
        return ()
    return tuple(
        Peer(name=admin.name, role=PeerRole.CLIENT, public_key=admin.public_key) for admin in admins
    )
