"""Make the log of a new cluster's first manager from a backup.

The log begins with a snapshot that has exactly the state in the backup. One entry follows, which
gives up the old cluster's nodes (`store.handlers.restored`). The new manager is the only voter.
"""

from collections.abc import Sequence

from nacl.public import PublicKey, SealedBox

from meshswarm.cluster.journal.journal import Journal, JournalWrite
from meshswarm.cluster.manager_node import Identity
from meshswarm.cluster.members.recovery import written
from meshswarm.cluster.snapshots.files import write_snapshot
from meshswarm.features.backup.file import BackupReader
from meshswarm.ids import Index, Term
from meshswarm.mesh.keys import raw
from meshswarm.model.member import MemberRole
from meshswarm.pacing import wall_clock
from meshswarm.raft.types import ConfState, Entry, HardState, SnapshotMeta
from meshswarm.store.commands import encode_command
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.topics.members import BeginAnew, NewMember


async def restore(
    journal: Journal,
    reader: BackupReader,
    slices: Sequence[bytes],
    identity: Identity,
    public_key: bytes,
    address: str,
) -> None:
    """Fill a new journal with the state in `slices`, which `reader` has read to the end.

    `public_key` and `address` are those of the new manager. Raises the error of a disk that fails.
    """
    assert reader.ending is not None, "a backup is restored only once it was checked"
    contents = reader.contents
    meta = SnapshotMeta(contents.index, contents.term, ConfState((identity.node_id,)))
    stored = write_snapshot(journal.directory, identity.cluster_id, meta, slices, journal.key)
    box = SealedBox(PublicKey(raw(public_key)))
    begin = BeginAnew(
        always_holds=True,
        manager=NewMember(
            id=identity.node_id,
            name=identity.name,
            role=MemberRole.MANAGER,
            public_key=public_key,
            address=address,
        ),
        secrets_keys={
            key_id: box.encrypt(reader.keys.opened(sealed))
            for key_id, sealed in contents.secrets_keys.items()
        },
    )
    entry = LogEntry(
        at_ms=wall_clock.now_ms(),
        by=identity.name,
        request=None,
        command=encode_command(begin),
    )
    term, index = Term(contents.term + 1), Index(contents.index + 1)
    await written(
        journal,
        JournalWrite(
            token=1,
            snapshot=stored,
            entries=(Entry(index, term, entry.encoded()),),
            hard_state=HardState(term=term, vote=identity.node_id, commit=index),
        ),
    )
