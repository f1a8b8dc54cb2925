"""Read one service with its configs and secrets from the state in a backup.

That takes a process of its own, for the reason that `key_process` gives.
"""

import io
import sys

from attrs import field, frozen

from meshswarm.cluster.outbound.command import output_of
from meshswarm.features.backup.file import BackupReader
from meshswarm.features.backup.keys import BackupSecret
from meshswarm.features.backup.leader.key_process import DERIVE_S
from meshswarm.features.backup.leader.session import Session
from meshswarm.features.backup.repository import STATE_FILE, snapshots
from meshswarm.features.backup.restic import Restic
from meshswarm.formats import codec
from meshswarm.model import file as files
from meshswarm.model.backup import PartKind
from meshswarm.model.service import ServiceSpec
from meshswarm.store.lookups.backups import spec_named
from meshswarm.store.view_encoding import view_of_slices

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.features.backup.leader.saved_service")


@frozen
class SavedService:
    """A service as it was, with the content of each of its files. Secrets are still sealed."""

    spec: ServiceSpec
    contents: tuple[tuple[bytes, str], ...] = field(repr=False)
    """The bytes of each file, and the id of the key that has sealed them."""
    digests: frozenset[str] = frozenset()
    """Its images and project files that only the cluster had."""


async def saved_service(session: Session, backup: str, name: str) -> SavedService | None:
    """Return the service as the backup has it; None if it has no state, or no such service."""
    credentials = session.credentials
    restic = Restic(credentials.repository, session.folder)
    states = await snapshots(restic, PartKind.STATE.value, f"backup={backup}")
    if not states:
        return None
    state = await restic.output("--no-lock", "dump", states[-1].id, f"/{STATE_FILE}")
    question = codec.encode((credentials.passphrase, state, name))
    answer = codec.decode(await output_of(PROGRAM, question, DERIVE_S), list[SavedService])
    return next(iter(answer), None)


def _read(passphrase: bytes, state: bytes, name: str) -> list[SavedService]:
    view = view_of_slices(
        BackupReader(io.BytesIO(state), BackupSecret.passphrase(passphrase)).slices()
    )
    if (spec := spec_named(view, name)) is None:
        return []
    contents = []
    for use in spec.task.files:
        row = view.content(use) or view.file(use.kind, use.source)
        if row is None:
            return []
        data = row.sealed if isinstance(row, files.Secret) else row.data
        contents.append((data, getattr(row, "key_id", "")))
    return [SavedService(spec, tuple(contents), frozenset(spec.task.digests & view.images.keys()))]


if __name__ == "__main__":
    asked = codec.decode(sys.stdin.buffer.read(), tuple[bytes, bytes, str])
    sys.stdout.buffer.write(codec.encode(_read(*asked)))
