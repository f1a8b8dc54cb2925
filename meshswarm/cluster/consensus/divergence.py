"""Exchange fingerprints of the managers' states, and stop a manager with a wrong one.

If a majority agrees on another state than this manager's, the manager must not go on: it would
serve wrong data and, as leader, base its decisions on them. It stops its node. A note beside the
journal keeps the node from starting again, since the snapshot is wrong too. An operator moves the
directory away; the node then starts empty and gets everything from the others.

If no majority agrees, nobody can say which state is right. Then no manager stops, and all log an
error.
"""

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from meshswarm import __version__
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.state_hash import (
    Agreement,
    Comparison,
    Fingerprint,
    Kind,
    state_fingerprint,
)
from meshswarm.cluster.journal.mark import sync_directory, sync_file
from meshswarm.errors import Corrupt, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import Index, NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.pacing.waiting import unhurried
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.cluster")

FINGERPRINT = "fingerprint"
"""The mesh notification [version, kind, index, digest]."""

SHARE = 0.25
"""The share of one core's time that the fingerprint of a state may take."""


class Divergence:
    """Compares this manager's state with the others'."""

    def __init__(
        self,
        driver: Driver,
        endpoint: Endpoint,
        managers: Callable[[], Iterable[Peer]],
        directory: Path,
    ) -> None:
        self.differing: dict[NodeId, Index] = {}
        """The other managers with a different state, each with the last index at which the states
        differed."""
        self._driver = driver
        self._endpoint = endpoint
        self._managers = managers
        self._directory = directory
        self._me = driver.core.id
        self._comparison = Comparison(self._me)
        self._views: deque[View] = deque(maxlen=1)
        """The view whose fingerprint is due. A newer one replaces it."""
        self._due = asyncio.Event()
        self._has_ended = False
        driver.state_hash.tell = self._tell
        driver.state_hash.due = self._note_due
        endpoint.on_notify(FINGERPRINT, self._on_fingerprint, roles={PeerRole.MANAGER})

    async def run(self) -> None:
        """Compute fingerprints of whole states when due, one at a time, outside the event loop."""
        try:
            while True:
                await self._due.wait()
                self._due.clear()
                await self._compare_state()
        finally:
            self._has_ended = True

    async def _compare_state(self) -> None:
        try:
            self._tell(await asyncio.to_thread(state_fingerprint, self._views.pop(), self._paced))
        except Exception:  # the manager works without this comparison
            log.exception("cannot compare the state with that of the other managers")

    def _paced(self, parts: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the parts slowly, and give up when the manager ends, so as not to delay that."""
        for part in unhurried(parts, SHARE):
            if self._has_ended:
                raise Unavailable("the manager ended while its state was compared")
            yield part

    def _note_due(self, view: View) -> None:
        self._views.append(view)
        self._due.set()

    def _tell(self, mine: Fingerprint) -> None:
        body = [__version__, mine.kind.value, int(mine.index), mine.digest]
        for peer in self._managers():
            if peer.id != self._me:
                with suppress(Unavailable):  # the endpoint is closing
                    self._endpoint.link(peer).notify(Lane.CONTROL, FINGERPRINT, body)
        self._take_in(self._me, mine)

    def _on_fingerprint(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        match body:
            case [str() as version, str() as kind, int() as index, bytes() as digest] if (
                kind in _KINDS
            ):
                pass
            case _:
                raise codec.Undecodable(f"not a fingerprint: {body!r:.100}")
        # Another version may include other data, so its fingerprints cannot be compared.
        if version == __version__:
            self._take_in(peer.id, Fingerprint(_KINDS[kind], Index(index), digest))

    def _take_in(self, node: NodeId, fingerprint: Fingerprint) -> None:
        voters = self._driver.core.status().conf.voters
        verdict = self._comparison.add(node, fingerprint, voters)
        if verdict is None:
            return
        if fingerprint.kind is Kind.STATE:  # equal effects of entries do not prove equal states
            for peer in verdict.agreeing:
                if self.differing.get(peer, verdict.index) < verdict.index:
                    del self.differing[peer]
        for peer in sorted(verdict.differing):
            self.differing[peer] = verdict.index
            self._cry(peer, fingerprint.kind, verdict)
        if verdict.is_mine_wrong:
            self._stop(verdict.index)

    def _cry(self, peer: NodeId, kind: Kind, verdict: Agreement) -> None:
        log.error(
            "the managers' states differ kind=%s index=%d here=%s there=%s: %s",
            kind.value,
            verdict.index,
            self._me,
            peer,
            "a majority agrees" if verdict.is_decided else "no majority agrees (yet)",
        )

    def _stop(self, index: Index) -> None:
        what = f"up to entry {index} the others agree on a state that is not this manager's"
        self._driver.fail(must_not_run(self._directory, what))
        try:
            write_note(self._directory, what)
        except OSError as error:
            log.error(
                "cannot write the note that keeps this manager from starting again: %s", error
            )


_KINDS = {kind.value: kind for kind in Kind}


# --- the note beside a diverged journal -----------------------------------------------------------


NOTE = "diverged"
"""The file in the journal's directory that describes the difference."""

NOTE_BYTES = 1_000
"""How much of the note is read."""


def refuse_diverged(directory: Path) -> None:
    """Raise `Corrupt` if this manager stopped here because its state had diverged."""
    what = read_note(directory)
    if what is not None:
        raise must_not_run(directory, what)


def must_not_run(directory: Path, what: str) -> Corrupt:
    """Return the error for a diverged state, with the steps for the operator."""
    return Corrupt(
        f"this manager's state has diverged: {what}",
        where=str(directory),
        hint=f"keep it for a bug report: `mv {directory} {directory}.diverged`; then start the "
        "node again, and the other managers send it everything",
    )


def write_note(directory: Path, what: str) -> None:
    """Keep the node from starting again on this directory."""
    with (directory / NOTE).open("w", encoding="utf-8") as file:
        file.write(f"{what}\n")
        file.flush()
        sync_file(file.fileno())
    sync_directory(directory)


def read_note(directory: Path) -> str | None:
    """Return the note that forbids nodes to start on this directory; None if there is no note."""
    path = directory / NOTE
    if not path.is_file():
        return None
    with path.open("rb") as file:
        return os.pread(file.fileno(), NOTE_BYTES, 0).decode("utf-8", "replace").strip()
