"""Drive Raft's core: tick it, make its writes durable, send its messages, and apply its entries.

The core decides everything (`raft`). The driver carries out each `Ready` in the order that
`raft.ready` prescribes. All of it runs on the event loop and is never re-entered. Only large or
slow writes, and entries that may write many tasks, go to threads, which report back to the loop.
Ticks come from the same loop, so a node whose loop is stuck sends no heartbeats either.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.cluster.consensus.delayed_sends import DelayedSends
from meshswarm.cluster.consensus.early_apply import ApplyThread, EarlyApply
from meshswarm.cluster.consensus.leader_fitness import ElectionNotes, LeaderFitness
from meshswarm.cluster.consensus.loss_notes import INCOMPLETE, LossNotes
from meshswarm.cluster.consensus.state_hash import RollingHash
from meshswarm.cluster.journal.journal import Journal, JournalWrite
from meshswarm.cluster.metrics import DriverMetrics
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.cluster.snapshots.files import Stored
from meshswarm.cluster.snapshots.schedule import Snapshots
from meshswarm.cluster.snapshots.sending import Call
from meshswarm.errors import NO_QUORUM, Denied, OutcomeUnknown, Unavailable
from meshswarm.ids import ClusterId, Index, NodeId, Term
from meshswarm.raft.core import RaftCore
from meshswarm.raft.messages import InstallSnapshot, Message
from meshswarm.raft.ready import Ready
from meshswarm.raft.types import ConfChange, Entry, EntryKind, PeerNews, Snapshot
from meshswarm.store.apply import Applied
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Key, Table, View

log = logging.getLogger("meshswarm.raft")

Waiter = Callable[[Outcome | Unavailable], None]
"""Called with the outcome of an entry, or with the reason why it is unknown."""

NOT_CONFIRMED = "no majority of the managers confirmed the read in time"

GIVEN_UP_AT_ONCE = 500
"""How many of the oldest waiting proposals or reads a tick checks, so that no turn takes long."""

TURN_S = 0.02
"""After this time, the driver leaves Raft's remaining work to the next turn of the event loop."""


class Driver:
    """Runs the Raft core of one manager."""

    def __init__(
        self,
        core: RaftCore,
        journal: Journal,
        feed: ChangeFeed,
        settings: ClusterSettings,
        send: Callable[[Message], bool],
        call: Call,
        cluster_id: ClusterId,
        snapshot: Stored | None,
        has_space: Callable[[NodeId], bool],
    ) -> None:
        self.core = core
        self.feed = feed
        self.metrics = DriverMetrics()
        say = log.warning, log.error
        self.fitness = LeaderFitness(core, journal.disk, settings, has_space, *say)
        self.state_hash = RollingHash(
            feed.view, window=settings.state_window, state_every_ms=settings.state_every_ms
        )
        self._journal = journal
        self._failure: Exception | None = None
        self._is_over = False
        self._settings = settings
        self._send = send
        self._parts = asyncio.TaskGroup()
        self._waiting: dict[Index, tuple[Term, Waiter, float]] = {}
        self._last_leader: NodeId | None = None
        self._reads: dict[object, asyncio.Future[Index]] = {}
        self._loop = asyncio.get_running_loop()
        self._now = self._loop.time
        self._notices = DelayedSends(self._catch_up, self._loop)
        self._elections = ElectionNotes(journal.disk, settings, self._now)
        self._has_input = False
        self._is_turn_ending = False
        self.snapshots = Snapshots(
            core,
            feed,
            journal,
            settings,
            call,
            cluster_id,
            snapshot.meta.index if snapshot else Index(0),
            pump=self.end_turn_soon,
            install=self._step_snapshot,
        )
        self._arrived: tuple[Stored, View] | None = None
        self._losses = LossNotes(journal)
        self._early_apply = EarlyApply()
        self._thread = ApplyThread(feed, self._finish_for_thread)
        self._applied: list[tuple[Index, asyncio.Future[None]]] = []
        self._role_listeners: list[Callable[[], None]] = []

    # --- running ------------------------------------------------------------------------------

    async def run(self) -> None:
        """Tick until cancelled. A failed disk ends this with the journal's error. The mesh runs a
        moment longer, but messages that arrive then are ignored."""
        try:
            async with self._parts as parts:
                parts.create_task(self._tick_forever(), name="raft-ticks")
                parts.create_task(self.snapshots.run(parts), name="raft-snapshots")
                parts.create_task(self._losses.run(), name="raft-losses")
                parts.create_task(self._thread.run(), name="raft-apply")
        finally:
            self._is_over = True
            await self.snapshots.close()

    async def _tick_forever(self) -> None:
        """Tick at a steady pace. Ticks that a stalled loop has missed are not made up for.

        Otherwise a node that slept would start elections without a reason.
        """
        now = self._now
        self.end_turn_soon()
        period = self._settings.tick_ms / 1_000
        due = now()
        while True:
            due = max(due + period, now())
            await asyncio.sleep(due - now())
            self._journal.raise_if_failed()
            if self._failure is not None:
                raise self._failure
            lag_s = now() - due
            self.metrics.loop_lag_ms.add(1_000 * lag_s)
            self._carefully(self._tick, lag_s)
            self._pump()

    def _tick(self, lag_s: float) -> None:
        self._elections.ticked(lag_s)
        self.fitness.look(lag_s)
        self.core.tick()
        self._give_up_waiting()

    def _give_up_waiting(self) -> None:
        """Answer the proposals that have waited for longer than `proposal_timeout_s`: their outcome
        is unknown."""
        oldest_s = self._now() - self._settings.proposal_timeout_s
        for index, (_, waiter, since_s) in list(islice(self._waiting.items(), GIVEN_UP_AT_ONCE)):
            if since_s < oldest_s:
                del self._waiting[index]
                waiter(unconfirmed())

    def end_turn(self) -> None:
        """Process the results of a batch of messages. The mesh calls this after each batch. After
        other inputs, call `end_turn_soon`."""
        if self._has_input:
            self._pump()

    def end_turn_soon(self) -> None:
        """End the turn after the other inputs that arrive now."""
        self._has_input = True
        if not self._is_turn_ending:
            self._is_turn_ending = True
            self._loop.call_soon(self._end_this_turn)

    def _end_this_turn(self) -> None:
        self._is_turn_ending = False
        self.end_turn()

    def _carefully(self, work: Callable[..., None], *arguments: object) -> None:
        """Do `work` unless the driver has ended or failed. An error in it ends the node.

        Messages and completions arrive in callbacks, where nobody would see an error. A core that
        broke an invariant, or whose `Ready` was only half carried out, must not go on.
        """
        if self._failure is None and not self._is_over:
            try:
                work(*arguments)
            except Exception as error:
                log.exception("consensus failed here: the node stops")
                self._failure = error

    def _pump(self) -> None:
        self._has_input = False
        self._carefully(self._carry_out_all)

    def _carry_out_all(self) -> None:
        """Carry out everything that is ready. After some time, leave the rest to the next turn.

        A restarted node may have to apply a hundred thousand entries, and must answer meanwhile.
        """
        deadline = self._now() + TURN_S
        while self.core.has_ready():
            self._carry_out(self.core.ready())
            if self._now() >= deadline:
                self.end_turn_soon()
                break
        if self.core.leads:
            self._notices.look(self.core.news)
        self._losses.look(is_recovering=self.core.is_recovering)

    def _carry_out(self, ready: Ready) -> None:
        self._send_all(ready.messages)
        arrived = self._install(ready.snapshot) if ready.snapshot is not None else None
        if ready.token is not None:
            self._save(ready, ready.token, arrived)
        if ready.committed:  # after the write, because others wait for that
            self._apply(ready.committed)
        for state in ready.read_states:
            if (read := self._reads.pop(state.context, None)) is not None and not read.done():
                read.set_result(state.index)
        for context in ready.rejected_reads:
            if (read := self._reads.pop(context, None)) is not None and not read.done():
                read.set_exception(Unavailable("leadership was lost before the read was confirmed"))
        for peer in ready.snapshot_requests:
            self.snapshots.supply(peer)
        if ready.soft_state is not None:
            self._note_role()
        if self.core.leads and len(ready.entries) == 1 and self._applies_here():
            self._early_apply.look(self.feed.view, ready.entries)  # last, since nobody waits for it

    def _save(self, ready: Ready, token: int, arrived: Stored | None) -> None:
        """Write to the journal. The messages that wait for the write are sent when it is
        durable."""
        write = JournalWrite(
            token=token,
            entries=ready.entries,
            hard_state=ready.hard_state,
            snapshot=arrived,
            damage=INCOMPLETE if self.core.is_recovering else "",
        )
        if not self._journal.write_at_once(write, partial(self._send_promises, token)):
            self._journal.submit(write, partial(self._persisted, token))

    def _persisted(self, token: int) -> None:
        self._carefully(self._send_promises, token)
        self.end_turn_soon()

    def _send_promises(self, token: int) -> None:
        self._send_all(self.core.persisted(token))

    def _send_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if isinstance(message, InstallSnapshot):
                self.snapshots.send(message)
            elif not self._send(message):
                self.core.unreachable(message.to)

    def _catch_up(self, news: PeerNews) -> None:
        if self.core.catch_up(news):
            self._pump()

    # --- input --------------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process a peer's message at once, and carry out the results at the end of the turn.

        Carry out the results immediately if the whole log is committed now, or if reads are
        confirmed. Waiting for the end of the turn would only delay the answers.
        """
        self._has_input = True
        self._elections.heard(message.from_)
        self._carefully(self.core.step, message)
        if self.core.is_settled:
            self._pump()

    def propose(self, data: bytes, waiter: Waiter) -> None:
        """Append `data` on the leader. `waiter` gets its outcome, or an error after
        `proposal_timeout_s`.

        Raises `raft.NotLeader` or `raft.ProposalRefused` (both `Unavailable`) if nothing was done.
        """
        self._journal.disk.refuse_if_low()
        if len(self._waiting) >= self._settings.max_pending_proposals:
            raise Unavailable(
                f"{self._settings.max_pending_proposals} proposals are waiting already"
            )
        term, index = self.core.propose([data])
        self._has_input = True
        replaced = self._waiting.pop(index, None)
        self._waiting[index] = (term, waiter, self._now())
        if replaced is not None:  # from an earlier term; another leader may have the entry
            replaced[1](OutcomeUnknown("another leader replaced the entry in this manager's log"))

    async def confirmed_index(self) -> Index:
        """Return an index that covers everything acknowledged before now (thesis section 6.4).

        Raises `raft.NotLeader` if this manager does not lead, and `Unavailable` if it stops leading
        or if no majority answers within `proposal_timeout_s`.
        """
        self.metrics.reads += 1
        context = self.metrics.reads
        self.core.read_index(context)
        read: asyncio.Future[Index] = self._loop.create_future()
        self._reads[context] = read
        self.end_turn_soon()
        try:
            async with asyncio.timeout(self._settings.proposal_timeout_s):
                return await read
        except TimeoutError:
            raise Unavailable(NOT_CONFIRMED, hint=NO_QUORUM) from None
        finally:
            self._reads.pop(context, None)

    def transfer_leadership(self, to: NodeId | None) -> None:
        """Begin to transfer leadership. Raises `raft.NotLeader`."""
        self.core.transfer_leadership(to)
        self.end_turn_soon()

    def change_members(self, change: ConfChange) -> tuple[Term, Index]:
        """Begin a membership change on the leader. Returns the term and index of its entry. The
        change takes effect when the entry is applied.

        Raises `raft.NotLeader` or `raft.ConfChangeRefused`.
        """
        position = self.core.propose_conf_change(change)
        self.end_turn_soon()
        return position

    @property
    def has_space(self) -> bool:
        """Whether this manager's disk has space for more of the log."""
        return not self._journal.disk.low_space

    def fail(self, error: Exception) -> None:
        """End the node with this error. Until then, the driver processes nothing more."""
        if self._failure is None:
            self._failure = error

    def lost_contact(self, peer: NodeId | None) -> None:
        """Note that the connection to a peer broke; see `RaftCore.lost_contact`."""
        if peer is not None:
            self._elections.broke(peer)
        self._carefully(self.core.lost_contact, peer)

    # --- roles --------------------------------------------------------------------------------

    def on_role_change(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever the leader or the reported role changes."""
        self._role_listeners.append(listener)

    def _note_role(self) -> None:
        status = self.core.status()
        self._elections.led_by(status.leader)
        log.info(
            "role changed node=%s role=%s term=%d leader=%s",
            status.id,
            status.role.value,
            status.term,
            status.leader,
        )
        if status.removed:
            self._failure = Denied(
                "this node was removed from the cluster",
                hint="to bring the host back, let it join again, with a new key and an empty data "
                "directory",
            )
        if status.leader is not None:
            self.metrics.leader_changes += self._last_leader not in (None, status.leader)
            self._last_leader = status.leader
        self.snapshots.note_role()
        for listener in self._role_listeners:
            listener()

    # --- apply --------------------------------------------------------------------------------

    def _applies_here(self) -> bool:
        """Return whether the next entries are applied on the event loop."""
        is_small = len(self.feed.view.tasks) <= self._settings.max_tasks_on_loop
        return is_small and not self._thread.is_busy

    def _apply(self, committed: Sequence[Entry]) -> None:
        if self._applies_here():
            self._finish(committed, self._early_apply.apply_all(self.feed.view, committed))
        else:
            self._thread.add(committed)

    def _finish_for_thread(self, committed: Sequence[Entry], results: Sequence[Applied]) -> None:
        self._carefully(self._finish, committed, results)
        if self._failure is not None:
            self._thread.forget()
        self.end_turn_soon()

    def _finish(self, committed: Sequence[Entry], results: Sequence[Applied]) -> None:
        """Answer the proposers of applied entries, and publish the last view."""
        for entry, applied in zip(committed, results, strict=True):
            if self._waiting:
                self._settle(entry, applied.outcome)
            self.state_hash.note(applied.view, applied.outcome, applied.changed)
        view, changed = results[-1].view, (result.changed for result in results)
        self.feed.publish(view, frozenset[Key]().union(*changed))
        self.core.applied(view.index)
        if any(entry.kind is EntryKind.CONF_CHANGE for entry in committed):
            self.feed.wake(Table.MEMBERS)  # who is a manager also depends on Raft's membership
        self._wake_appliers(view.index)
        self.snapshots.note_applied(view.index)

    async def applied(self, index: Index) -> None:
        """Wait until everything up to `index` is applied here."""
        if self.feed.view.index >= index:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._applied.append((index, waiter))
        try:
            await waiter
        finally:
            self._applied = [pair for pair in self._applied if pair[1] is not waiter]

    def _wake_appliers(self, index: Index) -> None:
        for wanted, waiter in self._applied:
            if wanted <= index and not waiter.done():
                waiter.set_result(None)

    def _settle(self, entry: Entry, outcome: Outcome) -> None:
        """Tell the proposer of the entry at this index the outcome."""
        waiting = self._waiting.pop(entry.index, None)
        if waiting is not None:
            term, waiter, since_s = waiting
            if term == entry.term:
                waiter(outcome)
            else:
                waiter(Unavailable("another leader took over before the command was committed"))
            self.metrics.commit_ms.add(1_000 * (self._now() - since_s))

    # --- snapshots ----------------------------------------------------------------------------

    def _step_snapshot(
        self, message: InstallSnapshot, stored: Stored | None, view: View | None
    ) -> None:
        """Process a leader's snapshot. `stored` and `view` are its file and state, or None if the
        core does not want the snapshot."""
        self._arrived = (stored, view) if stored is not None and view is not None else None
        self._carefully(self.core.step, message)
        self._pump()
        if self._arrived is not None:  # the core needs the snapshot no more
            self.snapshots.discard(self._arrived[0])
            self._arrived = None

    def _install(self, snapshot: Snapshot) -> Stored:
        """Replace this manager's older state by the leader's."""
        assert self._arrived is not None, f"the state of {snapshot.meta} is not at hand"
        (stored, view), self._arrived = self._arrived, None
        assert view.index == snapshot.meta.index, f"{view.index} in a snapshot of {snapshot.meta}"
        for index in sorted(self._waiting):
            if index <= view.index:
                _, waiter, _ = self._waiting.pop(index)
                waiter(
                    OutcomeUnknown(
                        "a snapshot replaced the log, and may contain the command or not"
                    )
                )
        self._thread.forget()
        self.snapshots.installed(view.index)
        self.feed.publish(view, None)
        self.state_hash.restart(view)
        self.core.applied(view.index)
        self._wake_appliers(view.index)
        log.info("installed a snapshot index=%d term=%d", snapshot.meta.index, snapshot.meta.term)
        return stored


def unconfirmed() -> OutcomeUnknown:
    """Return the error for a command that was not confirmed in time."""
    why = "no majority of the managers confirmed it in time"
    return OutcomeUnknown(f"{why}; the command may still be carried out", hint=NO_QUORUM)
