"""Stand in for a locked manager until somebody brings the unlock key.

The manager's data cannot be read without that key, so this part only tells its status and takes the
key. The agent of the node works meanwhile, with other managers.
"""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from meshswarm import __version__
from meshswarm.answers import LOCKED
from meshswarm.cluster.journal.mark import read_mark
from meshswarm.cluster.journal.records import Head
from meshswarm.cluster.journal.recovery import KEYS, MARK
from meshswarm.cluster.keys.data_protection import UNLOCK_KEY_BYTES, key_id_of
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.errors import Corrupt, Denied, Invalid
from meshswarm.formats.encryption.key_file import KeyFile, read_record, wrapping_key
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import EVERYONE, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.raft.types import HardState

log = logging.getLogger("meshswarm.cluster")

UNLOCK = "unlock"
"""The call that brings the unlock key."""

ANSWER_S = 0.1
"""The time between the answer and `on_unlocked`, which ends the connection to the client."""


class LockedManager:
    """Answers the calls `status` and `unlock`. `on_unlocked` is called with the right key."""

    def __init__(
        self,
        name: str,
        directory: Path,
        settings: ClusterSettings,
        endpoint: Endpoint,
        on_unlocked: Callable[[bytes], None],
    ) -> None:
        self._name = name
        self._directory = directory
        self._settings = settings
        self._endpoint = endpoint
        self._on_unlocked = on_unlocked
        record = read_record(directory / KEYS)
        self._key_id = None if record is None else record.wrapped_by.hex()
        endpoint.answer_as_locked()
        endpoint.on_call("status", self._tell_status, roles=EVERYONE)
        endpoint.on_call(UNLOCK, self._unlock, roles={PeerRole.CLIENT})
        log.warning("this manager is locked: it waits for `meshswarm cluster unlock`")

    async def _unlock(self, request: Request) -> Reply:
        match request.payloads:
            case (bytes() as unlock_key,) if len(unlock_key) == UNLOCK_KEY_BYTES:
                pass
            case _:
                raise Invalid(f"an unlock key has {UNLOCK_KEY_BYTES} bytes")
        wrapping = wrapping_key(unlock_key)
        try:
            await asyncio.to_thread(KeyFile.open, self._directory / KEYS, wrapping)
        except Denied as error:
            raise Denied(
                f"{self._name} was locked with another unlock key",
                hint="use the key that was valid when this manager stopped",
            ) from error
        log.info("unlocked by %s", request.peer.name)
        loop = asyncio.get_running_loop()
        loop.call_later(ANSWER_S, self._on_unlocked, unlock_key)
        return Reply(key_id_of(unlock_key))

    async def _tell_status(self, request: Request) -> Reply:
        """Return the status, as far as it is known without the data."""
        head = await asyncio.to_thread(self._head)
        hard: HardState = head.hard_state
        return Reply(
            {
                "name": self._name,
                "id": self._endpoint.id,
                "version": __version__,
                "raft_state": LOCKED,
                "term": hard.term,
                "last_index": head.last_index,
                "commit_index": hard.commit,
                "applied_index": 0,
                "heartbeat_ms": self._settings.heartbeat_ms,
                "election_timeout_ms": self._settings.election_timeout_ms,
                "mesh": dict(self._endpoint.counters()),
                "unlock_key": self._key_id,
            }
        )

    def _head(self) -> Head:
        try:
            mark = read_mark(self._directory / MARK)
        except Corrupt, OSError:  # which the manager will judge once it is unlocked
            mark = None
        return Head() if mark is None else mark.head
