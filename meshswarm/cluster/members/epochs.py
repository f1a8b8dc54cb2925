"""Keep managers with different histories apart after a recovery from a lost quorum.

Each recovery begins an *epoch*, with a number that is larger than every earlier one. Managers name
the epoch in each of Raft's messages, so a message of another epoch never reaches the core. They
also tell each other the number, and the smaller one gives way:

- A manager without data takes part in the larger epoch from then on.
- A manager with data of a smaller epoch stops its node, since its history is not that of the
  cluster any more. The next start moves the outdated data away (`retain_outdated`). The node then
  has no data, and gets everything from the others.

Clusters that were never recovered have epoch 0, and send exactly what earlier releases send.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from meshswarm.cluster.journal.mark import sync_directory, sync_file
from meshswarm.errors import Corrupt, Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import CallHandler, NotifyHandler, Reply, Request

log = logging.getLogger("meshswarm.cluster")

EPOCH = "epoch"
"""The mesh notification [number]."""

TELL_S = 0.5
"""The time between two messages about the epoch to each other manager. So a manager that starts
with outdated data stops before it can do much."""

NUMBER_MAX = (1 << 63) - 1

MANAGERS = frozenset({PeerRole.MANAGER})


def named(kind: str, epoch: int) -> str:
    """Return the name that messages or calls of this kind have in this epoch."""
    return f"{kind}.{epoch}" if epoch else kind


class Epochs:
    """The epoch in which this manager takes part, and the handlers of Raft's messages in it.

    `others` returns the other managers, and `is_empty` whether this manager has no data yet.
    `give_way` is called with the manager that named a larger epoch.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        number: int,
        notifies: Mapping[str, NotifyHandler],
        calls: Mapping[str, CallHandler],
        others: Callable[[], Iterable[Peer]],
        is_empty: Callable[[], bool],
        give_way: Callable[[Peer], None],
    ) -> None:
        self.number = number
        self._endpoint = endpoint
        self._notifies = notifies
        self._calls = calls
        self._others = others
        self._is_empty = is_empty
        self._give_way = give_way
        endpoint.on_notify(EPOCH, self._on_epoch, roles=MANAGERS)
        for epoch in {0, number}:
            self._listen(epoch)

    async def run(self) -> None:
        """Tell the other managers the epoch again and again, if there was a recovery."""
        while True:
            for peer in self._others() if self.number else ():
                self._tell(peer)
            await asyncio.sleep(TELL_S)

    def _listen(self, epoch: int) -> None:
        for kind, handler in self._notifies.items():
            self._endpoint.on_notify(named(kind, epoch), self._taking(epoch, handler), MANAGERS)
        for kind, answer in self._calls.items():
            self._endpoint.on_call(named(kind, epoch), self._answering(epoch, answer), MANAGERS)

    def _taking(self, epoch: int, handler: NotifyHandler) -> NotifyHandler:
        def take(peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
            if epoch == self.number:
                handler(peer, body, payloads)
            else:
                self._tell(peer)

        return take

    def _answering(self, epoch: int, handler: CallHandler) -> CallHandler:
        async def answer(request: Request) -> Reply:
            if epoch != self.number:
                raise Unavailable("this manager takes part in another epoch")
            return await handler(request)

        return answer

    def _tell(self, peer: Peer, number: int | None = None) -> None:
        with suppress(Unavailable):  # the endpoint is closing
            body = [self.number if number is None else number]
            self._endpoint.link(peer).notify(Lane.CONTROL, EPOCH, body)

    def _on_epoch(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        match body:
            case [int() as number] if 0 < number <= NUMBER_MAX:
                pass
            case _:
                raise codec.Undecodable(f"not an epoch: {body!r:.100}")
        if number <= self.number:
            return
        if not self._is_empty():
            for other in self._others():  # the sender may not reach all of them
                self._tell(other, number)
            self._give_way(peer)
            return
        log.info("taking part in epoch=%d, which %s named", number, peer.name)
        self.number = number
        self._listen(number)


# --- data of a smaller epoch ----------------------------------------------------------------------
# The data may have changes that the recovered manager never got, so nothing is deleted.


NOTE = "outdated"
"""The file in the journal's directory that says that its data is outdated."""


class Outdated(Corrupt):
    """The cluster was recovered without this manager. The node has to start again."""


def note_outdated(directory: Path, told_by: str) -> Outdated:
    """Make the next start move the data away. Returns the error with which the node stops.

    Raises `OSError` if the note cannot be written.
    """
    with (directory / NOTE).open("w", encoding="utf-8") as file:
        file.write(f"the cluster was recovered without this manager, says {told_by}\n")
        file.flush()
        sync_file(file.fileno())
    sync_directory(directory)
    return Outdated(
        f"the cluster was recovered without this manager, says {told_by}: its data is outdated",
        where=str(directory),
        hint="start the node again: it retains the old data, and the others send it everything",
    )


def retain_outdated(directory: Path) -> None:
    """Rename the journal's directory if its data is outdated."""
    if not (directory / NOTE).is_file():
        return
    number = 1
    while (retained := directory.with_name(f"{directory.name}.outdated-{number}")).exists():
        number += 1
    directory.rename(retained)
    sync_directory(directory.parent)
    log.warning("moved outdated data to %s: remove it if nobody needs it", retained)
