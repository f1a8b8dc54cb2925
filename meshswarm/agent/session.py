"""Keep a session with one manager at a time: it sends assignments and takes statuses.

The manager sends the node's assignments on a stream, and acknowledges its heartbeats. If the stream
ends or heartbeats stay unacknowledged, the agent dials the next manager. The loss of a session
touches no task.
"""

import asyncio
import logging
import math
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial

from attrs import evolve

from meshswarm.agent import manager_choice
from meshswarm.agent.expiry_clock import ExpiryClock
from meshswarm.agent.lease import Lease
from meshswarm.agent.saved.state_file import EpochFile, boot_ms
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.errors import Conflict, Denied, KeyRefused, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import NodeLink, reach
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, whole_of
from meshswarm.model.file import FileUse
from meshswarm.model.node import NodeDescription
from meshswarm.model.roster import KnownManager, Roster
from meshswarm.store.assignments import AssignmentChange, SessionHello
from meshswarm.store.commands import Command, RegisterNode, encode_command
from meshswarm.store.outcome import outcome_of
from meshswarm.store.topics.members import RemoveMember
from meshswarm.store.topics.nodes import AnnounceRestart, AnnounceShutdown

log = logging.getLogger(__name__)

OPEN_TIMEOUT_S = 5.0
"""How long a manager may take for the first message of a session. One without a quorum sends
none."""

RECONNECT_S = 0.1
"""How long a further attempt waits for the connection to a manager, which is dialed in the
background all the time. A round over lost managers must end before this node counts as down."""

PROPOSE_TIMEOUT_S = 10.0
FETCH_TIMEOUT_S = 10.0
KEPT_TIMEOUT_S = 3.0

DECODE_AT_ONCE = 8 * 1024
"""How many bytes of assignments the event loop decodes itself, in about a millisecond. Larger
changes are decoded in a thread."""

REFUSED_S = 5.0
"""How long managers may refuse this node's key before that is logged. A manager that lags behind
the log does not know a new key yet."""

KEY_REFUSED = (
    "no manager knows the key of this node, and none confirms that the node was removed. Its "
    "tasks keep running. If managers are locked, run `meshswarm cluster unlock`. Otherwise, to "
    "let the host join again, stop this node, delete its data directory, settings and key, and "
    "run `meshswarm node join TOKEN`"
)

DESCRIBE_INTERVAL_S = 20.0
"""How often the agent checks what this host offers."""


class Session:
    """An agent's session with the manager that serves it at present.

    `describe` returns the host's description. `on_change` is called with the assignments that a
    manager sends. `lease` measures how long no manager has known of this node. `epoch` refuses
    managers from before a recovery.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        identity: AgentIdentity,
        settings: AgentSettings,
        managers: Sequence[Peer],
        describe: Callable[[], Awaitable[NodeDescription]],
        on_change: Callable[[AssignmentChange], None],
        lease: Lease,
        epoch: EpochFile,
        *,
        boot_ms: Callable[[], int] = boot_ms,
        rng: random.Random | None = None,
        on_roster: Callable[[Roster], None] | None = None,
        follow_routes: Callable[[Link], Coroutine[None, None, None]] | None = None,
    ) -> None:
        assert managers, "an agent needs a manager to speak to"
        self._endpoint = endpoint
        self._identity = identity
        self._heartbeat_s = settings.beat_ms / 1_000
        self._managers = manager_choice.in_order(managers, identity.node_id)
        self._on_roster = on_roster
        self._follow_routes = follow_routes
        self._is_outdated = asyncio.Event()
        self._roster: Roster | None = None
        self._group: asyncio.TaskGroup | None = None
        self._describe = describe
        self._on_change = on_change
        self._lease = lease
        self._epoch = epoch
        self._sequence = 0
        self._description: NodeDescription | None = None
        self._serving: Link | None = None
        self._heartbeats = manager_choice.ManagerChoice(beat_s=self._heartbeat_s, answered_s=0.0)
        self._boot_ms = boot_ms
        self.clock = ExpiryClock(boot_ms)
        self._random = rng or random.Random()
        self.before_registering: Callable[[], Awaitable[None]] | None = None
        """Is awaited once the lease is shortened for a registration; may raise `Unavailable`."""
        self.is_vital: Callable[[], bool] = lambda: False
        """Returns whether the managers have no majority without this node."""
        endpoint.on_notify("session.beat_ack", self._on_ack)
        endpoint.on_notify("session.probe", self._on_probe)

    @property
    def manager(self) -> Peer | None:
        """Return the manager that serves this node; None between sessions."""
        return self._serving.peer if self._serving else None

    @property
    def managers(self) -> Sequence[Peer]:
        """Return all managers, as the newest roster names them."""
        return self._managers

    @property
    def link(self) -> Link:
        """Return the link to the manager that serves this node. Raises `Unavailable`."""
        if self._serving is None:
            raise Unavailable("no manager serves this node")
        return self._serving

    async def reach(self, node_id: NodeId) -> NodeLink:
        """Return the way to another node's agent. Raises `Unavailable`."""
        return await reach([self._endpoint.link(manager) for manager in self._managers], node_id)

    async def _follow_rosters(self, link: Link) -> None:
        """Learn from this manager of new managers, and of a new role of this node."""
        try:
            async with link.stream(Lane.DATA, "session.roster", None) as chunks:
                async for chunk in chunks:
                    self._take_roster(codec.decode(whole_of(chunk), Roster, lenient=True))
        except MeshswarmError as error:
            log.debug("%s names no managers: %s", link.peer.name, error.message)

    def _take_roster(self, roster: Roster) -> None:
        self._roster = roster
        managers = [
            Peer(
                name=manager.name,
                role=PeerRole.MANAGER,
                public_key=manager.public_key,
                address=manager.address,
            )
            for manager in roster.managers
        ]
        if managers:
            self._managers = manager_choice.in_order(managers, self._identity.node_id)
        if self._on_roster is not None:
            self._on_roster(roster)

    async def run(self) -> None:
        """Keep a session open until cancelled.

        :raises Conflict: if the cluster refuses this node for good: its name belongs to another
            key, or a newer process of it runs.
        """
        async with asyncio.TaskGroup() as group:
            self._group = group
            group.create_task(self._send_heartbeats(), name="session heartbeats")
            group.create_task(self._keep_described(), name="session description")
            await self._keep_open()

    async def propose(self, command: Command) -> None:
        """Let the cluster carry out a command; raise its refusal, or `Unavailable` if no manager
        took it.

        Only for commands that may be carried out twice: after `OutcomeUnknown` callers repeat them.
        """
        await _propose_to(self.link, command)

    async def announce_restart(self, restart_ms: int) -> None:
        """Ask the cluster to wait for `restart_ms` before it replaces this node's tasks.

        :raises MeshswarmError: the cluster's refusal, or `Unavailable` if no manager took the
        request.
        """
        command = AnnounceRestart(
            node_id=self._identity.node_id,
            incarnation=self._identity.incarnation,
            restart_ms=restart_ms,
        )
        await self._announce(command)
        self._lease.extended(restart_ms)

    async def announce_shutdown(self) -> None:
        """Tell the cluster that this host shuts down. Raises as `announce_restart` does."""
        me = self._identity
        await self._announce(AnnounceShutdown(node_id=me.node_id, incarnation=me.incarnation))

    async def _announce(self, command: Command) -> None:
        try:
            await self.propose(command)
        except Denied, Unavailable:
            await self._propose_elsewhere(command)

    async def leave(self) -> list[str]:
        """Take this node out of the cluster. Raises the cluster's refusal, or `Unavailable`.

        Returns a sentence for each task whose data keeps the node from leaving.
        """
        kept: list[str] = []
        try:  # first, because a manager that leaves starts again as a worker
            reply = await self.link.call(Lane.DATA, "session.kept", timeout_s=KEPT_TIMEOUT_S)
            kept = codec.structure(reply.body, list[str])
        except MeshswarmError as error:
            log.info("no manager says which tasks keep this node: %s", error.message)
        await self.propose(RemoveMember(member_id=self._identity.node_id, force=True))
        return kept

    async def _propose_elsewhere(self, command: Command) -> None:
        """Propose to another manager than the one that serves this node. A node that has just
        stopped being a manager needs this: it serves itself, but hears no leader any more, or the
        leader takes no commands from it."""
        others = [peer for peer in self._managers if peer.id != self._identity.node_id]
        failure: MeshswarmError = Unavailable("no other manager is known")
        for manager in others:
            try:
                return await _propose_to(self._endpoint.link(manager), command)
            except MeshswarmError as error:
                failure = error
        raise failure

    async def fetch(self, use: FileUse) -> bytes:
        """Return the content of a config or secret that a task of this node uses; raise a manager's
        refusal."""
        body = [use.kind.value, use.source, int(use.version)]
        reply = await self.link.call(Lane.DATA, "session.file", body, timeout_s=FETCH_TIMEOUT_S)
        match reply.payloads:
            case (bytes() as content,):
                return content
            case _:
                raise codec.Undecodable("the manager sent no content")

    # --- one session ------------------------------------------------------------------------------

    async def _keep_open(self) -> None:
        failures = 0
        refused_at: float | None = None
        served: NodeId | None = None
        logged: dict[str, str] = {}
        while True:
            manager = manager_choice.next_to_try(self._managers, failures, served)
            try:
                if failures >= len(self._managers):
                    await self._endpoint.link(manager).ready(RECONNECT_S)
                async for change in self._changes(manager):
                    failures, refused_at, served = 0, None, manager.id
                    logged.clear()
                    self._on_change(change)
            except Conflict:
                raise
            except MeshswarmError as error:
                is_repeated = logged.get(manager.name) == error.message
                logged[manager.name] = error.message
                level = logging.DEBUG if is_repeated else logging.WARNING
                log.log(level, "session manager=%s over: %s", manager.name, error.message)
                if isinstance(error, KeyRefused):
                    refused_at = self._note_refusal(refused_at)
                    if await self._is_removed(manager):
                        self._note_removal(manager)
            finally:
                self._serving = None
            failures += 1
            await asyncio.sleep(
                manager_choice.pause_s(failures, len(self._managers), self._random.random())
            )

    def _note_refusal(self, since: float | None) -> float:
        """Log one error when the managers have refused this node's key for `REFUSED_S`.

        `since` is the time of the first refusal, or None if this is the first. Pass the result to
        the next call. It is infinite once the error is logged.
        """
        now = asyncio.get_running_loop().time()
        if since is None:
            return now
        if since + REFUSED_S <= now:
            log.error(KEY_REFUSED)
            return math.inf
        return since

    async def _is_removed(self, manager: Peer) -> bool:
        """Return whether this manager confirms that the node was removed.

        A refused connection proves nothing: anybody on the way can fake it, and a manager may not
        know this node yet. Only this answer comes from the manager's state, and is authenticated. A
        manager from before a recovery does not count.
        """
        link = self._endpoint.link(manager)
        if not link.is_up:
            return False
        try:
            reply = await link.call(Lane.DATA, "session.removal", None, timeout_s=PROPOSE_TIMEOUT_S)
            match reply.body:
                case int() as epoch:
                    self._epoch.check(epoch, manager.name)
                    return True
        except MeshswarmError as error:
            log.info("%s does not confirm a removal: %s", manager.name, error.message)
        return False

    def _note_removal(self, manager: Peer) -> None:
        """Report that this node was removed, so that it ends its tasks."""
        if self._on_roster is not None:
            log.error("this node was removed from the cluster, says %s", manager.name)
            self._on_roster(evolve(self._roster or self._first_roster(), is_removed=True))

    def _first_roster(self) -> Roster:
        """Return what this node knew when it started."""
        managers = [
            KnownManager(name=manager.name, public_key=manager.public_key, address=manager.address)
            for manager in self._managers
            if manager.address is not None
        ]
        return Roster(role=self._identity.role, managers=tuple(managers))

    async def _changes(self, manager: Peer) -> AsyncIterator[AssignmentChange]:
        """Yield the assignments that a manager sends; raise `Unavailable` when it falls silent."""
        loop = asyncio.get_running_loop()
        link = self._endpoint.link(manager)
        link.open(Lane.CONTROL, Lane.BULK)  # so that the manager can call us
        self._description = self._description or await self._describe()
        hello = SessionHello(registration=self._registration(self._description))
        self._lease.registering(self._boot_ms())
        if self.before_registering is not None:
            await self.before_registering()
        async with link.stream(Lane.DATA, "session.open", codec.unstructure(hello)) as chunks:
            try:
                async with asyncio.timeout(OPEN_TIMEOUT_S):
                    first = await anext(chunks)
            except (TimeoutError, StopAsyncIteration) as error:
                raise Unavailable(f"{manager.name} did not open a session") from error
            self._epoch.check(_epoch_in(first), manager.name)
            log.info("session manager=%s open", manager.name)
            self._serving = link
            self._heartbeats = evolve(self._heartbeats, answered_s=loop.time())
            streams = {
                "session rosters": self._follow_rosters if self._on_roster else None,
                "session routes": self._follow_routes,
            }
            beside = [
                self._group.create_task(follow(link), name=name)
                for name, follow in streams.items()
                if follow is not None and self._group is not None
            ]
            try:
                yield await _change_of(first)
                async for chunk in self._chunks(manager, chunks):
                    yield await _change_of(chunk)  # not within a time limit: it would be lost
            finally:
                for task in beside:
                    task.cancel()

    async def _chunks(self, manager: Peer, chunks: AsyncIterator[Chunk]) -> AsyncIterator[Chunk]:
        """Yield the manager's messages; raise `Unavailable` when it falls silent."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                async with asyncio.timeout_at(self._heartbeats.dead_s):
                    chunk = await anext(chunks)
            except TimeoutError as error:
                self._heartbeats = self._heartbeats.awake_until(loop.time())
                if loop.time() >= self._heartbeats.dead_s:
                    raise Unavailable(f"{manager.name} does not acknowledge heartbeats") from error
                continue
            except StopAsyncIteration as error:
                raise Unavailable(f"{manager.name} ended the session") from error
            yield chunk

    # --- heartbeats
    # ----------------------------------------------------------------------------------

    async def _send_heartbeats(self) -> None:
        """Send heartbeats. They come from the event loop, so an agent whose loop hangs falls
        silent."""
        while True:
            self._send_heartbeat()
            await asyncio.sleep(self._heartbeat_s)

    def _send_heartbeat(self) -> None:
        if self._serving is not None:
            self._sequence += 1
            self._lease.sent(self._sequence, self._boot_ms())
            heartbeat = [self._identity.incarnation, self._sequence]
            self._serving.notify(Lane.CONTROL, "session.beat", heartbeat)

    def _on_probe(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        """Answer a manager that asks whether this node lives."""
        if self._serving is not None and peer.id == self._serving.peer.id:
            self._send_heartbeat()

    def _on_ack(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        match body:
            case [int(), int() as vouched]:
                pass
            case _:
                raise codec.Undecodable(f"not the acknowledgement of a heartbeat: {body!r:.100}")
        if self._serving is not None and peer.id == self._serving.peer.id:
            self._lease.vouched(vouched)
            self.clock.hear(payloads)
            self._heartbeats = evolve(
                self._heartbeats, answered_s=asyncio.get_running_loop().time()
            )

    # --- who we are -------------------------------------------------------------------------------

    def describe_again(self) -> None:
        """Register the host's description soon, even if it has not changed."""
        self._is_outdated.set()

    async def _keep_described(self) -> None:
        """Register again whenever the description of the host has changed."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(DESCRIBE_INTERVAL_S):
                    await self._is_outdated.wait()
                    self._is_outdated.clear()
                    self._description = None
            description = await self._describe()
            if description == self._description or self._serving is None:
                continue
            try:
                await self.propose(self._registration(description))
                self._description = description
            except Conflict:
                raise
            except MeshswarmError as error:  # tried again after the next interval
                log.warning("cannot register what changed: %s", error.message)

    def _registration(self, description: NodeDescription) -> RegisterNode:
        return RegisterNode(
            node_id=self._identity.node_id,
            name=self._identity.name,
            role=self._identity.role,
            address=self._identity.address,
            incarnation=self._identity.incarnation,
            labels=self._identity.labels,
            description=description,
        )


async def _propose_to(link: Link, command: Command) -> None:
    """Let this manager carry out a command, and raise its refusal."""
    body = [encode_command(command), None]
    reply = await link.call(Lane.DATA, "propose", body, timeout_s=PROPOSE_TIMEOUT_S)
    outcome = outcome_of(reply.body)
    if outcome.error is not None:
        raise outcome.error


def _epoch_in(first: Chunk) -> int:
    """Return the epoch that a manager names with its first assignments, if there was a recovery."""
    match first.body:
        case None:
            return 0
        case int() as epoch:
            return epoch
        case _:
            raise codec.Undecodable(f"not an epoch: {first.body!r:.100}")


async def _change_of(chunk: Chunk) -> AssignmentChange:
    data = whole_of(chunk)
    decode = partial(codec.decode, data, AssignmentChange, lenient=True)
    return decode() if len(data) < DECODE_AT_ONCE else await asyncio.to_thread(decode)
