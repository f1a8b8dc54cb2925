"""Run the control loop on the leader: decide what is missing, and propose it.

One batch is under way at a time, and the next pass sees a view that contains it. So controllers
never decide on outdated data. Only this leader may append the batch, because another leader might
carry it out on a different view. A change of leader does no harm: the new leader looks at
everything once.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence

from meshswarm.cluster.agents.last_heard import LastHeard
from meshswarm.cluster.change_feed import Watch
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.decide import DECISIVE, Decision, decide
from meshswarm.control.nodes.events import leads, node_events
from meshswarm.control.pass_state import Kept
from meshswarm.control.scheduling.rebalance import Rounds
from meshswarm.errors import Unavailable
from meshswarm.formats.wording import span
from meshswarm.ids import NodeId, ServiceId, Term
from meshswarm.store.commands import Batch, Simple
from meshswarm.store.topics.nodes import RecordNodeEvent
from meshswarm.store.view import Key, Table, View
lazy from meshswarm.cluster.consensus.driver import Driver
lazy from meshswarm.cluster.consensus.proposals import Proposals
lazy from meshswarm.cluster.log_clock import LogClock

log = logging.getLogger("meshswarm.control")

LOOK_AGAIN_S = 0.25
"""How often the leader checks for silent nodes if nothing else happens."""

SLICES = 120
"""In this number of passes, every service is examined once, even if it has not changed."""

RETRY_S = 0.05
"""The pause after a batch that could not be committed."""

LONG_S = 0.01
"""A pass that takes longer than this is followed by a rest."""

LATE_S = 0.05
"""The event loop counts as busy if its timers fire later than this."""

REST_MAX_S = 2.0
"""The longest rest, however busy the event loop is."""

COMPLAIN_S = 10.0
"""The time between two log lines about batches that were not committed."""

MAX_LIGHT = 2_000
"""How many tasks a cluster may have for passes on the event loop."""


Decide = Callable[..., Decision]


def is_light(view: View) -> bool:
    """Return whether a pass is short enough for the event loop. A longer one runs in a thread."""
    return len(view.tasks) <= MAX_LIGHT


class ControlLoop:
    """Runs the leader's control loop. `ask` makes other managers look for silent nodes.

    A forecast has no `clock` to correct.
    """

    def __init__(
        self,
        driver: Driver,
        proposals: Proposals,
        heard: LastHeard,
        awake_s: Callable[[], float],
        settings: ClusterSettings,
        ask: Callable[[Sequence[NodeId]], None],
        clock: LogClock | None = None,
    ) -> None:
        self._clock = clock
        self._driver = driver
        self._proposals = proposals
        self._heard = heard
        self._awake_s = awake_s
        self._ask = ask
        self._policy = settings.liveness
        self._led_since = 0.0
        self._led_in = Term(0)
        self._leads = asyncio.Event()
        self._round: list[ServiceId] = []
        self._slice = 0
        self._decide: Decide = decide
        self._look_again_s = LOOK_AGAIN_S
        self._kept = Kept()
        self._complained_at = -COMPLAIN_S
        self._took_s = 0.0
        self._settings = settings
        self._rounds = Rounds()
        self._recorded_in = Term(0)
        """The last term for which this manager has recorded that it leads."""
        driver.on_role_change(self._note_role)

    def _note_role(self) -> None:
        if self._driver.core.leads:
            self._leads.set()
        else:
            self._leads.clear()

    async def run(self) -> None:
        """Run the control loop whenever this node leads, until cancelled."""
        while True:
            await self._leads.wait()
            log.info("the control loop starts")
            with self._driver.feed.watching(DECISIVE) as watch:
                await self._reign(watch)
            log.info("the control loop stops")
            self._kept = Kept()  # the cache would keep old tasks in memory

    async def _reign(self, watch: Watch) -> None:
        """Decide and propose while this node leads in one term. The caches hold only that long."""
        revisit: frozenset[Key] | None = None
        term = self._driver.core.term
        while self._leads.is_set() and self._driver.core.term == term:
            if revisit is None:
                await self._has_applied_all()
            if self._clock is not None and not await self._keep_time(self._clock):
                revisit = None
                continue
            view, dirty = watch.take()
            known = None
            if dirty is not None and revisit is not None:
                known = dirty | revisit | self._next_slice(view)
            revisit, pause_s = await self._decide_once(view, known)
            await self._rest()
            if self._settings.rebalance and not revisit:
                await self._rebalance(view)
            await self._sleep(watch, pause_s)

    async def _keep_time(self, clock: LogClock) -> bool:
        """Return True if a pass may run. Otherwise wait for the clocks, or set the time back.

        That happens between two passes, so that no batch has times from before the correction.
        """
        if clock.is_awaited:
            await asyncio.sleep(RETRY_S)
            return False
        term, command = self._driver.core.term, await clock.due_correction()
        if command is None or term != self._driver.core.term:
            return command is None
        log.warning("the cluster's time is set back by %s", span(command.from_ms - command.to_ms))
        with clock.correcting():
            try:
                await self._proposals.append_own(command)
            except Unavailable as error:
                self._complain(1, error)
            await self._has_applied_all()
        return False

    def _next_slice(self, view: View) -> frozenset[Key]:
        """Return a few services to examine without a reason, in case a bug has missed a change."""
        if not self._round:
            self._round = sorted({*view.services, *view.tasks_by_service}, reverse=True)
            self._slice = -(-len(self._round) // SLICES)
        taken = [self._round.pop() for _ in range(min(self._slice, len(self._round)))]
        return frozenset((Table.SERVICES, service_id) for service_id in taken)

    async def _has_applied_all(self) -> None:
        """Wait until everything in this leader's log is applied here, or until it no longer leads.

        The log may contain decisions of earlier leaders, and decisions of this leader that were not
        confirmed in time. Without them, the leader would decide the same things again.
        """
        last = self._driver.core.status().last_index
        while self._leads.is_set() and self._driver.feed.view.index < last:
            try:
                async with asyncio.timeout(RETRY_S):
                    await self._driver.applied(last)
            except TimeoutError:
                continue

    async def _decide_once(
        self, view: View, dirty: frozenset[Key] | None
    ) -> tuple[frozenset[Key] | None, float]:
        """Make one pass. Returns the keys that the next pass must also examine, and the longest
        pause before that pass, in seconds.

        If the batch could not be committed, the next pass examines everything (None).
        """
        now_ms = self._proposals.log_time_ms()
        now, term = self._awake_s(), self._driver.core.term
        if term != self._led_in:
            self._led_in, self._led_since = term, now
        liveness = self._heard.liveness(now, self._led_since)
        began = asyncio.get_running_loop().time()
        arguments = view, dirty, liveness, self._policy, now_ms, self._kept
        if is_light(view):
            decision = self._decide(*arguments)
        else:
            decision = await asyncio.to_thread(self._decide, *arguments)
        self._took_s = asyncio.get_running_loop().time() - began
        self._ask(decision.suspects)
        for refused in decision.refused:
            log.warning("a decision cannot be carried out: %s", refused)
        commands = (*decision.commands, *self._chronicle(view, decision.commands, term))
        if commands:
            batch = Batch(commands=commands, cause=decision.cause)
            try:
                await self._proposals.append_own(batch)
            except Unavailable as error:
                self._complain(len(batch.commands), error)
                return None, RETRY_S
            self._recorded_in = term
        pause_s = self._look_again_s
        if decision.wake_at_ms is not None and (decision.commands or decision.wake_at_ms > now_ms):
            pause_s = min(pause_s, max(0.0, (decision.wake_at_ms - now_ms) / 1_000))
        return decision.revisit, pause_s

    def _chronicle(
        self, view: View, commands: Sequence[Simple], term: Term
    ) -> Iterator[RecordNodeEvent]:
        """Return the node events that these commands cause. The first batch of a term also records
        the new leader."""
        own = self._driver.core.id
        if term != self._recorded_in and own in view.nodes:
            yield leads(own, term)
        yield from node_events(view, commands)

    def _complain(self, commands: int, error: Unavailable) -> None:
        """Log the error, but not every time: a nearly full disk may fail every attempt."""
        now = asyncio.get_running_loop().time()
        if now - self._complained_at >= COMPLAIN_S:
            self._complained_at = now
            log.warning("a batch of %d was not confirmed: %s", commands, error)

    async def _rebalance(self, view: View) -> None:
        """Move a few tasks to better nodes from time to time, if the cluster is calm."""
        clock_ms = round(1_000 * asyncio.get_running_loop().time())
        arguments = view, self._proposals.log_time_ms(), clock_ms
        if is_light(view):
            moved = self._rounds.next(*arguments)
        else:
            moved = await asyncio.to_thread(self._rounds.next, *arguments)
        if moved is None:
            return
        try:
            await self._proposals.append_own(Batch(commands=(moved,), cause="rebalancing"))
        except Unavailable as error:
            self._complain(1, error)

    async def _rest(self) -> None:
        """Rest after a long pass for as long as the pass took.

        The rest continues until the event loop has finished the resulting work. A manager that
        places tasks faster than it can serve the agents would fall silent itself.
        """
        if self._took_s < LONG_S:
            return
        now = asyncio.get_running_loop().time
        began = now()
        wait_s = self._took_s
        while True:
            asleep = now()
            await asyncio.sleep(wait_s)
            late_s = now() - asleep - wait_s
            if late_s < LATE_S or now() - began >= REST_MAX_S:
                return
            wait_s = LATE_S

    async def _sleep(self, watch: Watch, pause_s: float) -> None:
        try:
            async with asyncio.timeout(pause_s):
                await watch.wait()
        except TimeoutError:
            return
