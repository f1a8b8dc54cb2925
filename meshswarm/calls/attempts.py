"""Send a client's requests to one manager after the other, until one answers."""

import asyncio
import os
import random
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence

from attrs import frozen

from meshswarm.errors import (
    NO_QUORUM,
    NOTHING_CHANGED,
    Conflict,
    Denied,
    Invalid,
    KeyRefused,
    Locked,
    MeshswarmError,
    NoRoom,
    OutcomeUnknown,
    Unavailable,
)
from meshswarm.formats.text_codes import UNKNOWN_TABLE
from meshswarm.ids import NodeId
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import NodeLink, reach
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.store.tables import Table
lazy from meshswarm.store.news import NEWS
lazy from meshswarm.store.versions import UPGRADE_FIRST

# --- the attempts at one request ------------------------------------------------------------------

PATIENCE_S = 10.0
"""The time for which a request is sent to one manager after the other before it fails."""

CONNECTING_TIMES = 12
"""The factor by which `PATIENCE_S` grows while the first connection is still being made.

Managers that are down refuse connections or time out. A busy manager or client only takes longer.
"""

FIRST_TRY_S = 0.7
TRY_S = 3.0
"""The time that one manager has to answer, in the first round and in later ones.

A short first time makes a frozen manager cost little.
"""

HAND_OVER_S = 3.0
"""The time that a leader with a nearly full disk has to hand over to another manager."""

SLOWEST = 10.0
"""The largest factor by which attempts take longer on a host whose processors are busy."""

PAUSE_S = 0.05
PAUSE_MAX_S = 0.5
"""The pause after each round of the managers. It doubles up to this maximum, with jitter."""


def processor_wait_s() -> float:
    """Return for how many seconds this thread has waited for a processor since it started.

    Return 0 if the kernel does not report that (Linux's Documentation/scheduler/sched-stats.rst).
    """
    try:
        descriptor = os.open("/proc/thread-self/schedstat", os.O_RDONLY)
        try:
            return int(os.read(descriptor, 100).split()[1]) / 1e9
        finally:
            os.close(descriptor)
    except OSError, IndexError:
        return 0.0


UNLOCK = "meshswarm cluster unlock"


@frozen
class Patience:
    """The limits of how long requests wait for the cluster."""

    limit_s: float = PATIENCE_S
    on_wait: Callable[[str], None] | None = None
    """Called with the reason, once for each request that has waited for half of the limit."""


PATIENCE: Patience = Patience()


class Attempts:
    """The attempts to get an answer to one request, until the time is up."""

    def __init__(self, links: Sequence[Link], patience: Patience) -> None:
        self._links = list(links)
        self._left = list(links)
        self._now = time.monotonic  # the clock of the event loop
        self._patience = patience
        self._on_wait = patience.on_wait
        self._began = self._counts_from = self._now()
        self._waited_before_s = processor_wait_s()
        self._pause_s = PAUSE_S
        self._is_first_round = True
        self._said: dict[str, Unavailable] = {}
        self._may_have_been_done = False

    def try_s(self, link: Link) -> float:
        """Return how long this manager may take to answer.

        A manager without a connection never gets more than the time of the first round. On a host
        with busy processors the time is longer, because the answer has to wait there too.
        """
        if not self._said:  # the first attempt: no time has passed
            return max(0.1, min(FIRST_TRY_S, self._patience.limit_s))
        limit_s = FIRST_TRY_S if self._is_first_round or not link.is_up else TRY_S
        passed_s = self._now() - self._began
        ran_s = max(passed_s - self._starved_s, passed_s / SLOWEST)
        slowness = passed_s / ran_s if ran_s > 0 else 1.0
        return max(0.1, min(limit_s * slowness, self._left_s))

    async def next(self) -> Link | None:
        """Return the manager to ask next, after a pause between rounds; None if the time is up."""
        if not self._left:
            if self._are_all_refused or self._are_all_locked or self._no_space is not None:
                return None
            pause_s = self._pause_s * random.uniform(0.5, 1.0)
            self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
            if pause_s >= self._left_s:
                return None
            await asyncio.sleep(pause_s)
            # Connected managers come first: waiting for a lost one may use up the time.
            self._left = sorted(self._links, key=lambda link: not link.is_up)
            self._is_first_round = False
        if self._said and self._left_s <= 0:
            return None
        self._tell_waiting()
        return self._left.pop(0)

    def note(self, link: Link, error: Unavailable) -> None:
        """Remember the last answer of this manager."""
        self._said[f"{link.peer.name} ({link.peer.address})"] = error
        self._may_have_been_done |= isinstance(error, OutcomeUnknown)

    def error(self, *, repeatable: bool) -> MeshswarmError:
        """Return the error for the caller, with the last answer of each manager."""
        if self._are_all_refused:
            return denied(sorted(self._said))
        if self._no_space is not None and not self._may_have_been_done:
            return self._no_space
        if self._are_all_locked:
            return Locked(
                "all managers are locked: they wait for the unlock key",
                hint=UNLOCK,
            )
        is_unknown = self._may_have_been_done and not repeatable
        end = "whether it was carried out is unknown" if is_unknown else NOTHING_CHANGED
        waited_s = max(self._patience.limit_s, round(self._now() - self._began))
        return (OutcomeUnknown if is_unknown else Unavailable)(
            f"no manager could answer within {waited_s:g} s",
            outlook=end,
            details=[f"{who}: {said.message}" for who, said in sorted(self._said.items())],
            hint=self._hint,
        )

    @property
    def _hint(self) -> str:
        """Return the command that helps, as far as the managers know it."""
        if any(isinstance(said, Locked) for said in self._said.values()):
            return UNLOCK
        if any(said.hint == NO_QUORUM for said in self._said.values()):
            return NO_QUORUM
        return "`meshswarm cluster status` shows what each manager can tell"

    @property
    def _left_s(self) -> float:
        """Return the seconds that are left.

        The time does not count while the first connections are still being made.
        """
        now, limit_s = self._now(), self._patience.limit_s
        is_up = any(link.is_up for link in self._links)
        if not is_up and any(link.is_connecting for link in self._links):
            self._counts_from = now
        end = min(self._counts_from + limit_s, self._began + CONNECTING_TIMES * limit_s)
        return end + self._starved_s - now

    @property
    def _starved_s(self) -> float:
        """Return how long this thread has waited for a processor since the attempt began.

        This time says nothing about the managers, so it extends the deadline.
        """
        return processor_wait_s() - self._waited_before_s

    @property
    def _are_all_refused(self) -> bool:
        """Return whether no manager knows our key, so that asking again is of no use."""
        refused = [error for error in self._said.values() if isinstance(error, KeyRefused)]
        return len(refused) == len(self._links)

    @property
    def _are_all_locked(self) -> bool:
        """Return whether every manager waits for its unlock key."""
        locked = [error for error in self._said.values() if isinstance(error, Locked)]
        return len(locked) == len(self._links)

    @property
    def _no_space(self) -> NoRoom | None:
        """Return the error of a leader with a nearly full disk, if it has found no successor."""
        if self._now() - self._began < HAND_OVER_S:
            return None
        return next((said for said in self._said.values() if isinstance(said, NoRoom)), None)

    def _tell_waiting(self) -> None:
        waited_s = self._now() - self._began
        if self._on_wait is None or not self._said or waited_s < self._patience.limit_s / 2:
            return
        who, said = sorted(self._said.items())[0]
        self._on_wait(f"still waiting for an answer of the cluster; {who}: {said.message}")
        self._on_wait = None


def denied(managers: Sequence[str]) -> Denied:
    """Return the error for a client whose key no manager knows; `managers` names all managers."""
    return Denied(
        "no manager knows the key of this client",
        details=[f"{manager}: our key is not in its list" for manager in managers],
        hint="it was revoked, or belongs to another cluster: an admin of the cluster gives access "
        "with `meshswarm client add NAME --role ROLE`",
    )


# --- calls and streams ----------------------------------------------------------------------------


class ManagerCalls:
    """Calls and streams to any of these managers."""

    def __init__(self, links: Sequence[Link], patience: Patience) -> None:
        self.links = list(links)
        """The managers, the one that is asked first in front."""
        self._patience = patience

    @property
    def asks_first(self) -> str:
        """The name of the manager that is asked first: the leader, as far as this client knows."""
        return self.links[0].peer.name

    def dial(self, lane: Lane) -> None:
        """Connect the lane of a later request now, while the requests before it are under way."""
        self.links[0].open(lane)

    async def call(
        self,
        lane: Lane,
        method: str,
        body: object,
        *,
        payloads: tuple[bytes, ...] = (),
        repeatable: bool = False,
    ) -> Reply:
        """Return the first answer of a manager.

        A request that changes nothing is `repeatable`, and never fails with `OutcomeUnknown`.
        """
        tries = Attempts(self.links, self._patience)
        while (link := await tries.next()) is not None:
            try:
                reply = await link.call(lane, method, body, payloads, timeout_s=tries.try_s(link))
            except Unavailable as error:
                tries.note(link, error)
            else:
                self._prefer(link)
                return reply
        raise tries.error(repeatable=repeatable)

    async def chunks(
        self, lane: Lane, method: str, body: Callable[[], object], *, resume: bool = True
    ) -> AsyncGenerator[Chunk]:
        """Yield the chunks of a stream.

        With `resume` a broken stream continues at another manager, with a new `body()`.
        """
        tries = Attempts(self.links, self._patience)
        while (link := await tries.next()) is not None:
            has_begun = False
            try:
                async with link.stream(lane, method, body()) as chunks:
                    async for chunk in chunks:
                        has_begun = True
                        yield chunk
                self._prefer(link)
                return
            except Unavailable as error:
                if has_begun and not resume:
                    raise
                if has_begun:
                    tries = Attempts(self.links, self._patience)
                tries.note(link, error)
        raise tries.error(repeatable=True)

    async def reach(self, node_id: NodeId) -> NodeLink:
        """Return the way to a node's agent. Raises `Unavailable` if no manager hears the node."""
        return await reach(self.links, node_id)

    def _prefer(self, link: Link) -> None:
        if self.links[0] is not link:
            self.links.remove(link)
            self.links.insert(0, link)

    def _turn_to(self, leader: tuple[bytes, ...]) -> None:
        """Ask the leader first from now on. `leader` is empty if the answer did not name one."""
        for link in self.links if leader else ():
            if (link.peer.id.encode(),) == leader:
                self._prefer(link)
                return


# --- the tables that the managers know ------------------------------------------------------------

MARKS = frozendict(knows_fetched=True, knows_vitals=True, knows_problems=True, release="0.7")
"""Part of each request for rows. Clients of 0.6 send all but `release`, and older ones fewer."""


class KnownTables:
    """The tables that a client may request, while some managers may run an earlier release."""

    def __init__(self) -> None:
        self._unknown: set[Table] = set()

    def asked(self, tables: Iterable[Table]) -> dict[str, object]:
        """Return the request for these tables, limited to tables that the managers know. Without
        `tables`, request all."""
        wanted = tuple(tables) or tuple(Table)
        left = [table.value for table in wanted if table not in self._unknown]
        return {"tables": left, **MARKS}

    def forgo_new(self, error: Invalid) -> None:
        """Request only the tables of the release before. Raises `error` again if new tables were
        not its cause, and `Conflict` if the managers lack a table of release 0.6."""
        if NEWS.tables - self._unknown:
            self._unknown |= NEWS.tables
        elif error.message.startswith(UNKNOWN_TABLE):
            raise Conflict(f"the managers run a release before 0.6: {UPGRADE_FIRST}") from error
        else:
            raise error
