"""Open the files in `tests/cluster/released/`, which earlier releases wrote."""

import json
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from meshswarm.cluster.manager_node import Identity, ManagerNode, Restored
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.formats import codec
from meshswarm.formats.encryption.key_file import wrapping_key
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.node.datadir import DirectoryOwner
from meshswarm.raft.types import EntryKind
from meshswarm.store.apply import advance, apply
from meshswarm.store.view import View

FOLDER = Path(__file__).parents[1] / "cluster" / "released"

PASSPHRASE = "the passphrase of a test"
"""Opens the backup files and the repository."""


def unpack_data_directory(release: str, directory: Path) -> Peer:
    """Unpack the data directory of the release's manager, and return that manager."""
    with tarfile.open(FOLDER / f"{release}.tar.xz") as archive:
        archive.extractall(directory)
    pair = keys.load(directory / "node.key")
    return Peer(name="n1", role=PeerRole.MANAGER, public_key=pair.public, address="127.0.0.1:1")


def unpack_volumes(release: str, directory: Path, *folders: str) -> None:
    """Unpack these folders of the release's volumes, with owners and attributes. Needs root."""
    archive = FOLDER / f"{release}-volumes.tar.xz"
    options = ("--xattrs", "--numeric-owner", f"--directory={directory}")
    subprocess.run(["tar", "-xpf", archive, *options, *folders], check=True)


def facts(release: str) -> Any:
    """Return what the release itself has computed from its data; see `tools/keep_release.py`."""
    return json.loads((FOLDER / f"{release}.json").read_text())


def owner_of(directory: Path) -> DirectoryOwner:
    """Return the ids of the cluster and the node to which a data directory belongs."""
    return codec.decode((directory / "owner").read_bytes(), DirectoryOwner)


def recovered(directory: Path, manager: Peer) -> Restored:
    """Open the manager's journal. The caller must close it."""
    owner = owner_of(directory)
    identity = Identity(cluster_id=owner.cluster_id, node_id=owner.node_id, name=manager.name)
    return ManagerNode.recover(
        directory / "raft",
        identity,
        Membership.of([manager]),
        ClusterSettings(),
        wrapping_key(keys.raw(keys.load(directory / "node.key").secret)),
    )


def applied(restored: Restored, view: View | None = None) -> View:
    """Return the state at the end of the log, starting from `view` or else from the snapshot."""
    view = restored.view if view is None else view
    for entry in restored.recovered.entries:
        if entry.index <= view.index:
            continue
        if entry.kind is EntryKind.NORMAL and entry.data:
            view = apply(view, index=entry.index, term=entry.term, data=entry.data).view
        else:
            view = advance(view, index=entry.index, term=entry.term)
    return view


async def last_state(release: str, directory: Path) -> View:
    """Unpack the release's data directory, and return the state in which its manager stopped."""
    restored = recovered(directory, unpack_data_directory(release, directory))
    await restored.journal.close()
    return applied(restored)
