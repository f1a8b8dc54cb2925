"""Keep this manager's data encrypted, and locked as long as the cluster is.

A data key is replaced when it is old, and when the cluster is locked or gets another unlock key.
The managers of a locked cluster keep the unlock key in memory and give it to each other, so that
new managers can be locked too. It is on no disk and not in the log.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from attrs import frozen

from meshswarm import __version__
from meshswarm.answers import LOCKED
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.journal.journal import Journal
from meshswarm.cluster.journal.mark import read_mark
from meshswarm.cluster.journal.records import Head
from meshswarm.cluster.journal.recovery import KEYS, MARK
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.errors import (
    Conflict,
    Corrupt,
    Denied,
    Invalid,
    MeshswarmError,
    NotFound,
    Unavailable,
)
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.formats.encryption.key_file import DataKey, KeyFile, read_record, wrapping_key
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import EVERYONE, Lane, Peer, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.access import Access
from meshswarm.pacing import wall_clock
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.raft.types import HardState
from meshswarm.store.commands import encode_command
from meshswarm.store.topics.cluster import LockCluster
from meshswarm.store.view import Table

log = logging.getLogger("meshswarm.cluster")

LOCK, UNLOCK_KEY = "lock", "lock.key"
"""The call with which a client locks the cluster, and that of managers for the unlock key."""

UNLOCK_KEY_BYTES = 32

MAX_AGE_MS = 30 * 24 * 3_600_000
"""After this time a data key is replaced."""

LOOK_S = 3_600.0
"""The time between two checks of the data key's age."""

RETRY_S = 5.0
"""The pause before the next attempt, and between two checks of whether encryption can begin."""

ASK_S = 2.0
"""How long another manager may take to answer."""


def key_id_of(unlock_key: bytes) -> str:
    """Return the id of an unlock key, as the state names it."""
    return wrapping_key(unlock_key).id.hex()


def wrapping_for(directory: Path, own: DataKey, unlock_key: bytes | None) -> DataKey | None:
    """Return the key that opens the data keys in a journal's directory.

    If the manager was locked, this key follows from the unlock key. Otherwise it is `own`, which
    follows from the node's key file. Returns None if the unlock key is missing or wrong. Raises
    `Corrupt`.
    """
    record = read_record(directory / KEYS)
    if record is None or not record.is_locked:
        return own
    wrapping = own if unlock_key is None else wrapping_key(unlock_key)
    return wrapping if wrapping.id == record.wrapped_by else None


class DataProtection:
    """Follows the lock in the state, and renews data keys.

    `own` follows from the node's key file. `unlock_key` is the one with which this manager was
    started, if it was locked.
    """

    def __init__(
        self,
        driver: Driver,
        journal: Journal,
        proposals: Proposals,
        endpoint: Endpoint,
        membership: Membership,
        own: DataKey,
        unlock_key: bytes | None = None,
    ) -> None:
        self._driver = driver
        self._journal = journal
        self._proposals = proposals
        self._endpoint = endpoint
        self._membership = membership
        self._own = own
        self._unlock_keys: dict[str, bytes] = {}
        """By id: the present one, and one with which a client is about to lock the cluster."""
        self._offered = ""
        """The id of the newest key from a client, until this manager is locked with it."""
        self._saved: tuple[Admin, ...] | None = None
        if unlock_key is not None:
            self._unlock_keys[key_id_of(unlock_key)] = unlock_key
        endpoint.on_call(LOCK, self._lock, roles={PeerRole.CLIENT})
        endpoint.on_call(UNLOCK_KEY, self._give, roles={PeerRole.MANAGER})

    @property
    def needs_key(self) -> str | None:
        """The id of the unlock key that this manager will need after a restart; None if it starts
        by itself."""
        keys = self._journal.keys
        return keys.wrapped_by.hex() if keys is not None and keys.is_locked else None

    @property
    def unlock_key(self) -> bytes | None:
        """The unlock key that this manager will need after a restart."""
        return self._unlock_keys.get(self.needs_key or "")

    # --- clients and managers -------------------------------------------------------------------

    async def _lock(self, request: Request) -> Reply:
        """Lock the cluster with a key that the client has made. This may be repeated."""
        match request.body, request.payloads:
            case {"rotate": bool() as rotates}, (bytes() as unlock_key,) if (
                len(unlock_key) == UNLOCK_KEY_BYTES
            ):
                pass
            case _:
                raise Invalid("a request to lock the cluster must have `rotate` and a new key")
        key_id = key_id_of(unlock_key)
        present = next(iter((await self._proposals.read()).cluster_locks), "")
        if rotates and not present:
            raise Conflict(
                "the cluster is not locked, so there is no key to replace",
                hint="meshswarm cluster lock",
            )
        known = {present: self._unlock_keys[present]} if present in self._unlock_keys else {}
        self._unlock_keys = {**known, key_id: unlock_key}
        self._offered = key_id
        command = LockCluster(key_id=key_id, replaces=present if rotates else "")
        name = request.peer.name
        outcome = await self._proposals.submit(encode_command(command), None, name)
        if outcome.error is not None:
            raise outcome.error
        return Reply(key_id)

    async def _give(self, request: Request) -> Reply:
        """Give another manager the unlock key."""
        unlock_key = self._unlock_keys.get(request.body) if isinstance(request.body, str) else None
        if unlock_key is None:
            raise NotFound("this manager does not have that unlock key")
        return Reply(None, (unlock_key,))

    async def found(self, key_id: str) -> bytes:
        """Return the unlock key with this id. Raises `Unavailable` if no manager has it."""
        if key_id in self._unlock_keys:
            return self._unlock_keys[key_id]
        for peer in self._membership.managers:
            if peer.id == self._endpoint.id:
                continue
            with suppress(MeshswarmError):  # then another one has it
                link = self._endpoint.link(peer)
                reply = await link.call(Lane.CONTROL, UNLOCK_KEY, key_id, timeout_s=ASK_S)
                for unlock_key in reply.payloads:
                    if key_id_of(unlock_key) == key_id:
                        return unlock_key
        raise Unavailable(
            "the cluster is locked, but no manager has the unlock key yet",
            hint="if this lasts: meshswarm cluster lock --rotate",
        )

    # --- this manager's files -------------------------------------------------------------------

    async def run(self) -> None:
        """Protect the data until cancelled."""
        if self._journal.keys is None:
            return
        with self._driver.feed.watching(frozenset({Table.CLUSTER_LOCKS, Table.MEMBERS})) as watch:
            while True:
                watch.take()
                pause_s = await self._tried(self._journal.keys)
                await wait_at_most(pause_s, watch.wait())

    async def _tried(self, keys: KeyFile) -> float:
        """Carry out the due steps, and return the time until the next look."""
        try:
            view = await self._proposals.read()  # an old view may lack the lock
        except Unavailable as error:  # such as on a node that becomes a worker
            log.debug("whether the cluster is locked is not known yet: %s", error.message)
            return RETRY_S
        try:
            if self._driver.core.id not in view.nodes:
                return RETRY_S
            self._membership.note_lock(is_locked=bool(view.cluster_locks))
            await self._follow_lock(next(iter(view.cluster_locks), None), keys)
            await self._save_admins()
            now_ms = wall_clock.now_ms()
            if now_ms - keys.made_at_ms > MAX_AGE_MS:
                await asyncio.to_thread(keys.renew, now_ms)
                log.info("a new data key replaces the one of the last month")
            await self._journal.encrypt_anew()
        except (Unavailable, OSError) as error:  # the old files and keys are still in use
            log.warning("cannot renew the encryption of the log: %s", error)
            return RETRY_S
        return LOOK_S

    async def _follow_lock(self, wanted: str | None, keys: KeyFile) -> None:
        """Encrypt the data keys as the state demands."""
        if wanted == self.needs_key:
            return
        if wanted is None:
            await asyncio.to_thread(keys.unlock, self._own)
            log.info("unlocked: this manager starts without a key again")
        else:
            unlock_key = await self.found(wanted)
            await asyncio.to_thread(keys.lock, wrapping_key(unlock_key), wall_clock.now_ms())
            self._unlock_keys[wanted] = unlock_key
            log.info("locked: after a restart, this manager waits for `meshswarm cluster unlock`")
        # A client may have brought the next key meanwhile, and no other manager has that yet.
        self._offered = "" if self._offered == wanted else self._offered
        needed = (wanted, self._offered)
        self._unlock_keys = {k: key for k, key in self._unlock_keys.items() if k in needed}

    async def _save_admins(self) -> None:
        """Save the clients that may unlock this manager, if it is locked."""
        admins = admins_of(self._membership.allowed)
        if self.needs_key is not None and admins != self._saved:
            await asyncio.to_thread(save, self._journal.directory, admins)
            self._saved = admins


# --- the list of admins beside a locked manager's data --------------------------------------------
# Clients are part of the replicated state, which a locked manager cannot read. Without this list,
# nobody could connect to the manager and unlock it. The list has names and public keys only.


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


# --- standing in for a locked manager -------------------------------------------------------------
# The manager's data cannot be read until somebody brings the unlock key, so this part only tells
# its status and takes the key. The agent of the node works meanwhile, with other managers.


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
