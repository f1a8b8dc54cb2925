"""Send the whole state to a client that writes a backup, and the key for secrets with it."""

import hashlib
from collections.abc import AsyncIterator

from meshswarm import __version__
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.consensus.state_hash import DIGEST_BYTES
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.errors import Invalid
from meshswarm.features.backup.file import Contents, Ending
from meshswarm.formats import codec
from meshswarm.ids import ClusterId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Request, in_parts
from meshswarm.pacing import wall_clock
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_slices


class BackupSource:
    """Answers requests for backups on a manager."""

    def __init__(
        self,
        driver: Driver,
        proposals: Proposals,
        encryption: SecretEncryption,
        endpoint: Endpoint,
        cluster_id: ClusterId,
        cluster_name: str,
        name: str,
    ) -> None:
        self._driver = driver
        self._proposals = proposals
        self._encryption = encryption
        self._cluster_id = cluster_id
        self._cluster_name = cluster_name
        self._name = name
        endpoint.on_stream("backup", self._serve, roles={PeerRole.CLIENT})

    async def _serve(self, request: Request) -> AsyncIterator[Chunk]:
        """Stream `Contents`, the state in slices, and `Ending`.

        The state has everything acknowledged before the request. Changes go on meanwhile, and are
        not part of it.
        """
        match request.body:
            case {"public_key": bytes() as public_key}:
                pass
            case _:
                raise Invalid("a request for a backup must have its public key")
        view = await self._proposals.read()
        copies = self._encryption.copies_for(public_key, view)
        contents = contents_of(view, self._cluster_id, self._cluster_name, self._name, copies)
        yield Chunk(codec.unstructure(contents))
        digest, count, turns = hashlib.blake2b(digest_size=DIGEST_BYTES), 0, self._driver.feed.turns
        await turns.next()
        for part in view_slices(view):
            digest.update(part)
            count += 1
            yield Chunk(None, in_parts(part))
            await turns.next()
        yield Chunk(codec.unstructure(Ending(slices=count, fingerprint=digest.digest())))


def contents_of(
    view: View, cluster_id: ClusterId, cluster_name: str, manager: str, copies: dict[str, bytes]
) -> Contents:
    """Describe a backup of the view that begins now. `copies` are its keys for secrets."""
    return Contents(
        cluster_id=cluster_id,
        cluster_name=cluster_name,
        index=view.index,
        term=view.term,
        at_ms=wall_clock.now_ms(),
        manager=manager,
        version=__version__,
        secrets_keys=copies,
    )
