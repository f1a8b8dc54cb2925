"""Serve the sessions of agents. Any manager can serve a session, and a change of leader does not
end it.

A session is one stream: the agent registers, then gets its full set of assignments, and then every
change. Heartbeats are separate messages. A manager that hears no leader and no quorum stops
acknowledging heartbeats, so that its agents look for another manager.

When a node falls silent, the leader does not wait for the next reports of the other managers. It
asks them at once. Each of them requests a heartbeat from the node, if it can reach it, and reports
whom it has heard.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import suppress

from meshswarm.cluster.agents.last_heard import HeardReport, HeartbeatVouching, LastHeard
from meshswarm.cluster.agents.route_feed import RouteFeed
from meshswarm.cluster.change_feed import Watch
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.keys.registry_logins import RegistryLogins
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.nodes.kept_tasks import why_node_stays
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId, Version
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import NODES, Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts
from meshswarm.mesh.shared_state import refused_twin
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.node import Node, NodeRole
from meshswarm.store.assignments import AssignmentChange, Encoder, SentAssignments, SessionHello
from meshswarm.store.commands import RegisterNode
from meshswarm.store.handlers.files import is_for
from meshswarm.store.versions import RELEASE, managers_know, too_old
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.sessions")

OPEN, BEAT, BEAT_ACK, PROBE = "session.open", "session.beat", "session.beat_ack", "session.probe"
HEARD, HEARD_ACK, ASK = "heard", "heard.ack", "heard.ask"
FILE = "session.file"
KEPT = "session.kept"
REMOVAL = "session.removal"

MAX_ASKED = 100
"""The most suspects that one question to the other managers names. The next question names the
others."""

ASK_AGAIN_S = 0.25
"""The shortest time between two questions about suspects."""

ANSWER_S = 0.05
"""How long a manager collects the answers of suspects before it reports them to the manager that
asked."""


GATHER_S = 0.1
"""The time between two changes that an agent gets. Changes in between are sent together."""


class AgentSessions:
    """Serves this manager's sessions, and exchanges reports about nodes with the other managers."""

    def __init__(
        self,
        driver: Driver,
        proposals: Proposals,
        endpoint: Endpoint,
        heard: LastHeard,
        awake_s: Callable[[], float],
        managers: Callable[[], tuple[Peer, ...]],
        settings: ClusterSettings,
        encryption: SecretEncryption,
        epoch: Callable[[], int],
    ) -> None:
        self._driver = driver
        self._proposals = proposals
        self._endpoint = endpoint
        self._heard = heard
        self._awake_s = awake_s
        self._managers = managers
        self._settings = settings
        self._encryption = encryption
        self._epoch = epoch
        self._clock = proposals.clock
        self._turns = driver.feed.turns
        self._serving: dict[NodeId, int] = {}
        self._serving_peers: dict[NodeId, Peer] = {}
        self._in_part: set[NodeId] = set()
        """The nodes that registered during an upgrade, so that their rows lack the new fields."""
        self._watches: dict[NodeId, Watch] = {}
        """The event that wakes the session of each node."""
        self._vouching = HeartbeatVouching(driver.core.id)
        self._asked: dict[NodeId, Peer] = {}
        """For each suspect, the manager that asked about it and gets a report as soon as the
        suspect answers."""
        self._askers: dict[NodeId, Peer] = {}
        """The managers that get the next report, at most `ANSWER_S` from now."""
        self._asked_at = -ASK_AGAIN_S
        self.routes = RouteFeed(driver.feed, endpoint, lambda: self._others)
        self._logins = RegistryLogins(
            endpoint, lambda: driver.feed.view, encryption, managers, proposals.read
        )
        self._twins = Twins(endpoint, heard, lambda: driver.feed.view, settings.liveness)
        endpoint.on_stream(OPEN, self._serve, roles=NODES)
        endpoint.on_call(FILE, self._give, roles=NODES)
        endpoint.on_call(KEPT, self._why_kept, roles=NODES)
        endpoint.on_call(REMOVAL, self._confirm_removal, roles={PeerRole.REMOVED})
        endpoint.on_notify(BEAT, self._on_heartbeat)
        endpoint.on_notify(HEARD, self._on_heard, roles={PeerRole.MANAGER})
        endpoint.on_notify(HEARD_ACK, self._on_heard_ack, roles={PeerRole.MANAGER})
        endpoint.on_notify(ASK, self._on_ask, roles={PeerRole.MANAGER})
        driver.on_role_change(self._ask_for_clocks)

    @property
    def _others(self) -> tuple[Peer, ...]:
        """The other managers."""
        return tuple(peer for peer in self._managers() if peer.id != self._driver.core.id)

    @property
    def serving(self) -> frozenset[NodeId]:
        """The nodes that have their session with this manager."""
        return frozenset(self._serving)

    @property
    def _falls_behind(self) -> bool:
        """Whether this follower's disk is stuck, so that its assignments would be stale."""
        core = self._driver.core
        return self._driver.fitness.is_stuck and core.leader not in (None, core.id)

    def link_to(self, node_id: NodeId) -> Link | None:
        """Return the link to a node with a session here; None for other nodes. This manager's own
        agent needs no socket."""
        peer = self._serving_peers.get(node_id)
        if peer is not None and node_id == self._endpoint.id:
            return self._endpoint.link(peer)
        return self._endpoint.accepted(node_id) if peer is not None else None

    async def run(self) -> None:
        """Serve routes to agents, and report to the other managers, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.routes.run(), name="routes")
            await self._keep_reporting()

    async def _keep_reporting(self) -> None:
        """Report to the other managers whom this one has heard, once in each heartbeat interval."""
        while True:
            self._heard.forget(self._driver.feed.view.nodes.keys() | self._serving.keys())
            self._clock.agreed.adjust()
            self._tell(self._others)
            await asyncio.sleep(self._settings.beat_ms / 1_000)

    def _ask_for_clocks(self) -> None:
        """Request reports at once if this manager cannot begin to lead without them."""
        for peer in self._others if self._clock.is_awaited else ():
            with suppress(Unavailable):  # the endpoint is closing
                self._endpoint.link(peer).notify(Lane.CONTROL, ASK, [])

    def ask(self, suspects: Sequence[NodeId]) -> None:
        """Ask the other managers whether they hear these nodes. Does nothing within `ASK_AGAIN_S`
        of the last question."""
        now = self._awake_s()
        if not suspects or now < self._asked_at + ASK_AGAIN_S:
            return
        self._asked_at = now
        asked = list(suspects[:MAX_ASKED])
        self._probe(asked)
        for peer in self._others:
            self._endpoint.link(peer).notify(Lane.CONTROL, ASK, asked)

    def _tell(self, peers: Iterable[Peer]) -> None:
        """Report to these managers whom this one has heard."""
        now = self._awake_s()
        sequence = self._vouching.reporting(_loop_ms())
        has_space, wall_ms = self._driver.has_space, self._proposals.host_time_ms()
        report = codec.unstructure(
            self._heard.report(
                self._serving, now, has_space=has_space, sequence=sequence, wall_ms=wall_ms
            )
        )
        for peer in peers:
            self._endpoint.link(peer).notify(Lane.CONTROL, HEARD, report)

    def _tell_soon(self, asker: Peer) -> None:
        """Report to this manager after `ANSWER_S`, so that one report covers the answers of several
        suspects."""
        if not self._askers:
            asyncio.get_running_loop().call_later(ANSWER_S, self._tell_askers)
        self._askers[asker.id] = asker

    def _tell_askers(self) -> None:
        askers, self._askers = self._askers, {}
        with suppress(Unavailable):  # this timer may outlive the node's endpoint
            self._tell(askers.values())

    def _probe(self, suspects: Iterable[NodeId]) -> None:
        """Request a heartbeat now from the nodes that have their session with this manager."""
        for node_id in suspects:
            link = self.link_to(node_id)
            if link is not None:
                link.notify(Lane.CONTROL, PROBE)

    # --- incoming messages --------------------------------------------------------------------

    def _on_heartbeat(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        match body:
            case [int() as incarnation, int() as sequence]:
                pass
            case _:
                raise codec.Undecodable(f"not a heartbeat: {body!r:.100}")
        if self._serving.get(peer.id) != incarnation:
            return
        now, core = self._awake_s(), self._driver.core
        self._heard.note(peer.id, now)
        self._vouching.heard(peer.id, sequence, _loop_ms())
        is_outdated = self._twins.registered(peer.id) != incarnation or self._can_complete(peer.id)
        if is_outdated and peer.id in self._watches:
            self._watches[peer.id].wake()  # to end the session, so that the node registers again
        if (asker := self._asked.pop(peer.id, None)) is not None:
            self._tell_soon(asker)
        link = self.link_to(peer.id)
        if link is not None and not core.is_disconnected and not self._falls_behind:
            vouched = self._vouching.vouched(peer.id, core.leader)
            # The time is a payload, since agents of release 0.6 refuse a longer body.
            agreed = self._clock.agreed
            time = codec.dumps(agreed.now_ms() if agreed.is_known else 0)
            link.notify(Lane.CONTROL, BEAT_ACK, [sequence, vouched], (time,))

    def _on_heard(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        report = codec.structure(body, HeardReport, lenient=True)
        now, core = self._awake_s(), self._driver.core
        self._heard.note(peer.id, now)
        self._heard.merge(peer.id, report, now)
        self._clock.agreed.hear(peer.id, report.wall_ms)
        if core.leader == core.id:
            self._endpoint.link(peer).notify(Lane.CONTROL, HEARD_ACK, [report.sequence])

    def _on_heard_ack(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        match body:
            case [int() as sequence]:
                self._vouching.confirmed(peer.id, sequence)
            case _:
                raise codec.Undecodable(f"not the number of a report: {body!r:.100}")

    def _on_ask(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        """Answer a manager's question about suspects: report now, and again when the suspects
        answer."""
        if not isinstance(body, list) or not all(isinstance(name, str) for name in body):
            raise codec.Undecodable(f"not a list of nodes: {body!r:.100}")
        suspects = [NodeId(node_id) for node_id in body[:MAX_ASKED] if node_id in self._serving]
        self._asked = dict.fromkeys(suspects, peer)
        self._probe(suspects)
        self._tell([peer])

    # --- one session --------------------------------------------------------------------------

    async def _serve(self, request: Request) -> AsyncIterator[Chunk]:
        """Serve one agent's session until either side ends it."""
        hello: SessionHello = codec.structure(request.body, SessionHello, lenient=True)
        registration, peer = hello.registration, request.peer
        if registration.node_id != peer.id:
            raise Denied(f"{peer.name} opens a session for node {registration.node_id}")
        if reason := too_old(peer.name, registration.description.meshswarm_version):
            raise Denied(reason)
        if self._falls_behind:
            raise Unavailable(f"it cannot follow the log: {self._driver.fitness.unfit_because}")
        await self._refuse_twin(peer, registration.incarnation)
        if managers_know(self._driver.feed.view, RELEASE):
            self._in_part.discard(peer.id)
        else:
            self._in_part.add(peer.id)
        await self._register(registration)
        incarnation = registration.incarnation
        self._serving[peer.id] = incarnation
        self._serving_peers[peer.id] = peer
        self._heard.note(peer.id, self._awake_s())
        log.info("session opened node=%s incarnation=%d", peer.name, incarnation)
        try:
            # From an old view, the agent would be told to stop tasks that it has just got.
            await self._proposals.read()
            if self._twins.registered(peer.id) > incarnation:
                await self._register(registration)  # raises the refusal that the old view hid
            with self._driver.feed.watching_node(peer.id) as watch:
                self._watches[peer.id] = watch
                async for change in self._changes(peer.id, incarnation, watch):
                    yield Chunk(self._epoch() or None, in_parts(change))
        finally:
            if self._serving.get(peer.id) == incarnation:
                del self._serving[peer.id], self._serving_peers[peer.id]
                self._watches.pop(peer.id, None)
                self._vouching.forget(peer.id)
                self._heard.doubt(peer.id, self._awake_s())
            log.info("session closed node=%s incarnation=%d", peer.name, incarnation)

    async def _changes(
        self, node_id: NodeId, incarnation: int, watch: Watch
    ) -> AsyncIterator[bytes]:
        """Yield all assignments of the node, then their changes, each as an encoded
        `AssignmentChange`."""
        sent = SentAssignments(node_id)
        yield await self._encoded(sent.all_in_parts(watch.take()[0]))
        while True:
            await watch.wait()
            if node_id not in self._driver.feed.view.nodes:
                raise Unavailable("the cluster forgot this node while it was away")
            if self._twins.registered(node_id) > incarnation:
                raise Unavailable("a newer process of this node has registered")
            if self._can_complete(node_id):
                raise Unavailable("all managers are upgraded, so the node registers again")
            change = await self._encoded(sent.next_in_parts(*watch.take()))
            if change:
                yield change
                await asyncio.sleep(GATHER_S)

    def _can_complete(self, node_id: NodeId) -> bool:
        """Return whether the log would now take the fields that the node's row lacks."""
        return node_id in self._in_part and managers_know(self._driver.feed.view, RELEASE)

    async def _encoded(self, parts: Iterator[AssignmentChange]) -> bytes:
        """Encode a change, one part in each turn of the event loop. Returns no bytes if it is
        empty."""
        encoder = Encoder()
        await self._turns.next()
        for part in parts:
            encoder.add(part)
            await self._turns.next()
        return encoder.whole()

    async def _refuse_twin(self, peer: Peer, incarnation: int) -> None:
        """Raise `Conflict` if an older process of the node is alive elsewhere."""
        node = self._driver.feed.view.nodes.get(peer.id)
        if node is None or node.incarnation < incarnation:  # a known process needs no leader here
            node = (await self._proposals.read()).nodes.get(peer.id)
        if node is not None and node.incarnation < incarnation:
            await self._twins.refuse(node, incarnation, self._others)

    async def _confirm_removal(self, request: Request) -> Reply:
        """Confirm that a node was removed, and name the epoch of the state that says so."""
        member = self._driver.feed.view.members.get(request.peer.id)
        if member is None or not member.is_removed:
            raise Unavailable("this manager does not know of the removal")
        return Reply(self._epoch())

    async def _why_kept(self, request: Request) -> Reply:
        """Return a sentence for each task that would keep the requesting node from leaving."""
        return Reply(why_node_stays(self._driver.feed.view, request.peer.id))

    async def _give(self, request: Request) -> Reply:
        """Return the content of a config or secret, if a task of the requesting node uses it."""
        match request.body:
            case [("config" | "secret") as kind, str() as name, int() as version]:
                pass
            case _:
                raise Invalid("the request must have the kind, name and version of a file")
        use = FileUse(kind=FileKind(kind), source=name, target="", version=Version(version))
        view = self._driver.feed.view
        if not is_for(view, request.peer.id, use):
            raise Denied(f"no task of {request.peer.name} uses {kind} {name}")
        content = view.content(use)
        if content is None:
            raise NotFound(f"{kind} {name} was removed")
        return Reply(None, (self._encryption.opened(content),))

    async def _register(self, registration: RegisterNode) -> None:
        """Write the node's row unless it is up to date. Raises the error with which the cluster
        refuses the registration."""
        node = self._driver.feed.view.nodes.get(registration.node_id)
        if (
            node is None
            or node.incarnation != registration.incarnation
            or node.name != registration.name
            or node.address != registration.address
            or node.description != registration.description
        ):
            await self._proposals.propose(registration)


def _loop_ms() -> int:
    """Return the event loop's time in ms. Unlike `AwakeClock`, it includes the time when this
    process was not awake."""
    return int(1_000 * asyncio.get_running_loop().time())


# --- copies of a node -----------------------------------------------------------------------------
# A copy is refused while the original is connected to another manager. If both dial the same
# manager, the mesh refuses the copy: see `mesh.listener`.


LIVES = "session.lives"

LIVES_S = 1.0
"""How long a manager waits for a node's answer when another manager asks whether the node is
alive."""

UNREPORTED_S = 0.5
"""How long to wait for a manager that has not reported the node's session. A frozen one must not
hold up a restarted node until it counts as down."""

REDIAL_S = 1.2
"""How long running workers take to connect to a manager that has started again."""


class Twins:
    """Asks the other managers about older processes of a node, and answers their questions."""

    def __init__(
        self, endpoint: Endpoint, heard: LastHeard, view: Callable[[], View], policy: LivenessPolicy
    ) -> None:
        self._endpoint = endpoint
        self._heard = heard
        self._view = view
        self._now = asyncio.get_running_loop().time
        self._redialed_at = self._now() + min(REDIAL_S, 0.6 * policy.suspect_ms / 1_000)
        endpoint.fence_by(self.registered)
        endpoint.on_call(LIVES, self._lives, roles={PeerRole.MANAGER})

    def registered(self, node_id: NodeId) -> int:
        """Return the node's incarnation in this manager's state. Older processes are replaced."""
        node = self._view().nodes.get(node_id)
        return node.incarnation if node else 0

    async def refuse(self, node: Node, incarnation: int, others: Sequence[Peer]) -> None:
        """Raise `Conflict` if one of these managers hears an older process of the node.

        All are asked, because that process may have a new session, or none at the moment.
        """
        if node.role is NodeRole.WORKER and self._now() < self._redialed_at:
            await asyncio.sleep(self._redialed_at - self._now())
        managers = [peer for peer in others if peer.id != node.id]
        async with asyncio.TaskGroup() as group:
            asked = {
                peer: group.create_task(self._ask(peer, node, incarnation)) for peer in managers
            }
        for manager, answer in asked.items():
            if answer.result():
                self._endpoint.refuse(node.id, node.incarnation)
                raise refused_twin(node.name, manager.name)

    async def _ask(self, manager: Peer, node: Node, incarnation: int) -> bool:
        is_reported = self._heard.server_of(node.id) == manager.id
        timeout_s = 2 * LIVES_S if is_reported else UNREPORTED_S
        try:
            link, asked = self._endpoint.link(manager), [node.id, incarnation]
            if not is_reported and not link.is_up:
                return False
            reply = await link.call(Lane.CONTROL, LIVES, asked, timeout_s=timeout_s)
        except MeshswarmError as error:  # a lost manager must not keep nodes from restarting
            log.info("cannot ask %s whether %s lives: %s", manager.name, node.name, error.message)
            return False
        return reply.body is True

    async def _lives(self, request: Request) -> Reply:
        """Return whether an older process of the node is connected here and answers. The new
        process does not count, although it may connect before or during the wait."""
        match request.body:
            case [str() as node_id, int() as incarnation]:
                return Reply(await self._endpoint.lives(NodeId(node_id), LIVES_S, incarnation))
            case _:
                raise Invalid("the request must name a node")
