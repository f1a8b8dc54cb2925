"""Get commands into the log, and confirm reads.

Clients and agents may use any manager. The leader appends their commands; the other managers
forward them to the leader. The answer follows after the command is committed and applied, so every
later read sees its effect, whatever fails next. Each attempt has one deadline. After it, the answer
is `OutcomeUnknown` if the command may still be committed, or `Unavailable` if it was never sent.
"""

import asyncio
from collections.abc import Callable, Sequence

import attrs

from meshswarm.cluster.consensus.driver import NOT_CONFIRMED, Driver, unconfirmed
from meshswarm.cluster.log_clock import HostClocks, LogClock
from meshswarm.cluster.members.version_filter import VersionFilter
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.errors import (
    NO_QUORUM,
    Conflict,
    Denied,
    Invalid,
    MeshswarmError,
    NoRoom,
    OutcomeUnknown,
    Unavailable,
)
from meshswarm.formats import codec
from meshswarm.ids import Index, NodeId
from meshswarm.mesh.batching import Batching
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.mesh.requests import Reply
from meshswarm.store.commands import Command, encode_command
from meshswarm.store.log_entry import LogEntry, Request
from meshswarm.store.outcome import Outcome, outcome_of
from meshswarm.store.view import View

HAND_OVER_S = 2.0
"""The shortest time to wait for a transfer of leadership."""

FORWARD, READ_INDEX, HAND_OVER = "propose.forward", "read_index", "hand_over"
"""The calls that managers make to the leader over the mesh."""

PAUSE_S = 0.02
"""The pause between two attempts, so that a change of leader does not cause a flood of requests."""

MAX_CONFIRMED = 10_000
"""How many reads share one confirmation at most."""

LOOK_S = 0.05
"""How often a waiting request checks whether the leader can be reached."""


class Proposals:
    """Carries out commands exactly once and reads the state, on any manager."""

    def __init__(
        self,
        driver: Driver,
        endpoint: Endpoint,
        managers: Callable[[NodeId], Peer | None],
        settings: ClusterSettings,
        name: str,
        version_filter: VersionFilter,
        clocks: HostClocks | None = None,
    ) -> None:
        self._driver = driver
        self._version_filter = version_filter
        self._endpoint = endpoint
        self._managers = managers
        self._settings = settings
        self._name = name
        self._now = asyncio.get_running_loop().time
        self.clock = LogClock(driver, settings, clocks or HostClocks())
        self._leader_known = asyncio.Event()
        self._asking: dict[asyncio.Timeout, NodeId] = {}
        self._confirmations = Batching[None, Index](
            self._confirm_all,
            endpoint.start,
            name="confirmations",
            size_of=lambda _: 0,
            most_items=MAX_CONFIRMED,
            most_bytes=1,
        )
        driver.on_role_change(self._note_leader)

    # --- proposing ----------------------------------------------------------------------------

    async def propose(self, command: Command) -> Outcome:
        """Carry out this node's own command. Raises the error if it is refused, or
        `Unavailable`."""
        outcome = await self.submit(encode_command(command), None, self._name)
        if outcome.error is not None:
            raise outcome.error
        return outcome

    async def submit(self, command: bytes, request: Request | None, by: str) -> Outcome:
        """Carry out an encoded command that `by` has proposed, here or through another manager that
        leads.

        A command that was surely not carried out is tried again until the deadline. So is a named
        request with an unknown outcome, because the state applies it only once. After an attempt
        with an unknown outcome, this method never says that nothing was done.
        """
        unsure: OutcomeUnknown | None = None
        deadline = self._deadline()
        command = self._version_filter.sifted(command)
        while True:
            try:
                leader = await self._leader(deadline)
            except Unavailable:
                if unsure is not None:
                    raise unsure from None
                raise
            try:
                if leader is None:
                    return await self.append(command, request, by, deadline)
                return await self._forward(leader, command, request, by, deadline)
            except OutcomeUnknown as error:
                if request is None:
                    raise
                unsure = error
                await self._pause(deadline, error)
            except NoRoom as error:  # no retry: this lasts until somebody frees space
                raise (unsure or error) from error
            except Unavailable as error:
                await self._pause(deadline, unsure or error)

    async def append(
        self, command: bytes, request: Request | None, by: str, deadline: float | None = None
    ) -> Outcome:
        """Append a command to the log of this leader, and return its outcome once it is applied.

        Every command goes this way. Raises `NotLeader` if this manager does not lead.
        """
        deadline = self._deadline() if deadline is None else deadline
        while self.clock.is_awaited:
            await self._pause(deadline, Unavailable("the leader has not heard the others' clocks"))
        command = self._version_filter.sifted(command)
        entry = LogEntry(at_ms=self.clock.stamp_ms(), by=by, request=request, command=command)
        done: asyncio.Future[Outcome | Unavailable] = asyncio.get_running_loop().create_future()

        def settle(outcome: Outcome | Unavailable) -> None:
            if not done.done():
                done.set_result(outcome)

        self._driver.propose(entry.encoded(), settle)
        self._driver.end_turn_soon()
        try:
            async with asyncio.timeout_at(deadline):
                outcome = await done
        except TimeoutError:
            raise unconfirmed() from None
        if isinstance(outcome, Unavailable):
            raise outcome
        return outcome

    async def append_own(self, command: Command) -> None:
        """Append this leader's own command, but never forward it to another leader. Raises the
        errors of `append`.

        Older managers get only the parts of the command that they know.
        """
        known = self._version_filter.sifted_own(command)
        if known is not None:
            await self.append(encode_command(known), None, self._name)

    def host_time_ms(self) -> int:
        """Return the time of this host's clock."""
        return self.clock.agreed.host.wall_ms()

    def log_time_ms(self) -> int:
        """Return the log time now. Schedules, dates and expiry go by it, not by a host's clock."""
        return self.clock.now_ms()

    async def hand_over(self, target: NodeId | None) -> tuple[NodeId, int]:
        """Transfer leadership to `target`, or to the most up-to-date other voter.

        Returns the new leader and its term. Raises `Invalid` if the node is not a voter. If the old
        leader keeps leading, raises `Conflict` with a `target`, and `Unavailable` without one.
        """
        deadline = self._deadline()
        if target is not None and target not in self._driver.core.status().conf.voters:
            await self.read()  # it may have become a manager just now
            if target not in self._driver.core.status().conf.voters:
                raise Invalid("only managers can lead", hint="meshswarm node ls")
        if target is not None and self._driver.feed.view.is_witness(target):
            raise Invalid("a witness would hand leadership back at once", hint="meshswarm node ls")
        leader = await self._leader(deadline)
        if leader is not None:
            reply = await self._endpoint.link(leader).call(
                Lane.CONTROL, HAND_OVER, [target], timeout_s=self._left(deadline)
            )
            node, term = codec.structure(reply.body, tuple[str, int])
            return NodeId(node), term
        return await self.hand_over_here(target)

    async def hand_over_here(self, target: NodeId | None) -> tuple[NodeId, int]:
        """Transfer leadership from this manager, and wait for the new leader. Raises
        `NotLeader`."""
        # The core gives up after one election timeout.
        patience_s = max(HAND_OVER_S, 2 * self._settings.election_timeout_ms / 1_000)
        deadline = min(self._deadline(), self._now() + patience_s)
        me = self._driver.core.id
        if target == me:
            return me, self._driver.core.term
        self._driver.transfer_leadership(target)
        while True:
            core = self._driver.core
            if core.leader is not None and core.leader != me:
                return core.leader, core.term
            self._leader_known.clear()
            try:
                async with asyncio.timeout_at(deadline):
                    await self._leader_known.wait()
            except TimeoutError:
                if target is None:
                    raise Unavailable("no other manager took leadership over in time") from None
                successor = self._managers(target)
                raise Conflict(
                    f"{successor.name if successor else target} did not take leadership over: "
                    f"{self._name} keeps leading",
                    hint="meshswarm cluster status",
                ) from None

    async def confirm(self) -> Index:
        """Return an index that covers everything acknowledged before now.

        Requests that wait at the same time share one question to the leader. Raises `Unavailable`
        if no leader with a quorum answers in time.
        """
        try:
            async with asyncio.timeout(self._settings.proposal_timeout_s):
                return await self._confirmations.put(None)
        except TimeoutError:
            raise Unavailable("no leader confirmed the read in time", hint=NO_QUORUM) from None

    async def _confirm_all(self, asked: list[None]) -> Sequence[Index]:
        return [await self._confirm()] * len(asked)

    async def _confirm(self) -> Index:
        deadline = self._deadline()
        while True:
            leader = await self._leader(deadline)
            try:
                if leader is not None:
                    reply = await self._ask(leader, Lane.CONTROL, READ_INDEX, [], deadline=deadline)
                    return Index(codec.structure(reply.body, int))
                async with asyncio.timeout_at(deadline):
                    return await self._driver.confirmed_index()
            except Unavailable as error:
                await self._pause(deadline, error)
            except TimeoutError:
                raise Unavailable(NOT_CONFIRMED, hint=NO_QUORUM) from None

    async def read(self) -> View:
        """Return a view with everything acknowledged before this call. Raises `Unavailable`."""
        index = await self.confirm()
        try:
            async with asyncio.timeout(self._settings.proposal_timeout_s):
                await self._driver.applied(index)
        except TimeoutError:
            raise Unavailable(f"this manager has not applied entry {index} yet") from None
        return self._driver.feed.view

    async def ask_leader(self, method: str, body: object) -> Reply | None:
        """Return the leader's answer; None if this manager leads. Raises `Unavailable`."""
        deadline = self._deadline()
        leader = await self._leader(deadline)
        if leader is None:
            return None
        return await self._ask(leader, Lane.DATA, method, body, deadline=deadline)

    # --- finding the leader -------------------------------------------------------------------

    async def _leader(self, deadline: float) -> Peer | None:
        """Wait for a leader until the deadline. Returns None if it is this manager.

        A disconnected manager raises `Unavailable` at once.
        """
        while True:
            core = self._driver.core
            if core.is_disconnected:
                raise self._disconnected()
            if core.leader == core.id:
                return None
            if core.leader is not None:
                peer = self._managers(core.leader)
                if peer is not None and self._endpoint.link(peer).is_up:
                    return peer
            self._leader_known.clear()
            await self._news_of_leader(min(deadline, self._now() + LOOK_S))
            if self._now() >= deadline:
                raise Unavailable("no leader was elected in time", hint=NO_QUORUM)

    def _disconnected(self) -> Unavailable:
        """Return the error of a manager without a leader and a quorum."""
        status = self._driver.core.status()
        voters = [self._managers(voter) for voter in status.conf.voters if voter != status.id]
        missing = [
            peer.name for peer in voters if peer is not None and not self._endpoint.link(peer).is_up
        ]
        if status.last_index or not missing:
            return Unavailable("this manager hears no leader and reaches no quorum", hint=NO_QUORUM)
        verb = "is" if len(missing) == 1 else "are"
        return Unavailable(
            "this manager holds no data yet: the first start of a cluster needs all its managers, "
            f"and {', '.join(missing)} {verb} not reachable",
            hint="meshswarm cluster status",
        )

    async def _news_of_leader(self, until: float) -> None:
        """Wait for another leader, at most until the time `until`. The limit is needed because
        nothing reports that a broken link works again."""
        try:
            async with asyncio.timeout_at(until):
                await self._leader_known.wait()
        except TimeoutError:
            return

    def _note_leader(self) -> None:
        """Wake requests that wait for a leader, and those that wait for the answer of a former one.

        A request whose deadline has just passed wakes up anyway, and asyncio refuses to change it.
        """
        self._leader_known.set()
        leader = self._driver.core.leader
        for limit, asked in self._asking.items():
            if asked != leader and not limit.expired():
                limit.reschedule(self._now())

    async def _ask(
        self,
        leader: Peer,
        lane: Lane,
        method: str,
        body: object,
        payloads: tuple[bytes, ...] = (),
        *,
        deadline: float,
    ) -> Reply:
        """Return the leader's answer. Gives up as soon as another node leads, since a frozen leader
        never answers.

        A leader that takes this node for a worker raises `Unavailable`. This node then learns of
        its new role soon, or the leader does.
        """
        try:
            async with asyncio.timeout_at(deadline) as limit:
                self._asking[limit] = leader.id
                try:
                    return await self._endpoint.link(leader).call(
                        lane, method, body, payloads, timeout_s=self._left(deadline)
                    )
                finally:
                    del self._asking[limit]
        except TimeoutError:
            raise _unknown(f"{leader.name} did not answer while it was the leader") from None
        except Denied as error:
            raise Unavailable(f"{leader.name} refuses this manager: {error.message}") from error

    async def _forward(
        self, leader: Peer, command: bytes, request: Request | None, by: str, deadline: float
    ) -> Outcome:
        name = list(attrs.astuple(request)) if request else None
        try:
            reply = await self._ask(
                leader, Lane.DATA, FORWARD, [name, by], (command,), deadline=deadline
            )
        except MeshswarmError as error:
            if type(error) is MeshswarmError:  # the leader failed before or after the append
                raise _unknown(error.message) from error
            raise
        return outcome_of(reply.body)

    # --- deadlines ----------------------------------------------------------------------------

    def _deadline(self) -> float:
        return self._now() + self._settings.proposal_timeout_s

    def _left(self, deadline: float) -> float:
        return max(0.001, deadline - self._now())

    async def _pause(self, deadline: float, error: Unavailable) -> None:
        """Pause between attempts. At the deadline, raise the last attempt's error."""
        if self._left(deadline) <= PAUSE_S:
            raise error
        await asyncio.sleep(PAUSE_S)


def _unknown(why: str) -> OutcomeUnknown:
    return OutcomeUnknown(f"{why}; the command may still be carried out")
