"""Decide when a node has to start again, and empty its host before a shutdown.

A node starts again in another role, or with the key that unlocks it. Its newest roster is saved for
the next start.
"""

import asyncio
import logging

from attrs import field, frozen

from meshswarm.agent.agent import Agent
from meshswarm.agent.init_system import host_shuts_down, is_stopped_for_good
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.control.nodes.kept_tasks import awaited_tasks
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import NODES, Lane
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.node import NodeRole
from meshswarm.model.node_condition import ConditionKind, NodeCondition
from meshswarm.model.roster import Roster
from meshswarm.node import systemd
from meshswarm.node.start import RosterFile, StoredRoster, managers_in
from meshswarm.settings import Settings

log = logging.getLogger("meshswarm.node")


@frozen
class Again:
    """The reason why a node has to start again, and the key with which it was unlocked."""

    why: str
    unlock_key: bytes | None = field(repr=False)


class RoleWatch:
    """Follows the rosters that this node's agent gets.

    `addresses` are those in the settings file, which the next start compares. `stop` is set when
    the node has to start again or was removed.
    """

    def __init__(
        self, file: RosterFile, addresses: dict[NodeId, str], role: NodeRole, stop: asyncio.Event
    ) -> None:
        self.is_removed = False
        self.is_asked_to_stop = False
        self.is_shutdown = False
        """Whether the request to stop said that the host shuts down."""
        self.manager: ManagerNode | None = None
        """The manager of this node, if it is one and can read its data."""
        self.worker_endpoint: Endpoint | None = None
        """The endpoint of this node, if it is a worker. Only present managers may connect to it."""
        self._file = file
        self._addresses = addresses
        self._role = role
        self._stop = stop
        self._new_role: NodeRole | None = None
        self._unlock_key: bytes | None = None
        self._newest: StoredRoster | None = None
        self._news = asyncio.Event()

    def take(self, roster: Roster) -> None:
        """Take a roster of the managers."""
        self._newest = StoredRoster(roster=roster, addresses=self._addresses)
        self._news.set()

    async def run(self) -> None:
        """Save and follow each new roster until cancelled. The disk does not hold up the event
        loop."""
        saved: StoredRoster | None = None
        while True:
            await self._news.wait()
            self._news.clear()
            newest = self._newest
            assert newest is not None, "news without a roster"
            if newest != saved:
                try:
                    await asyncio.to_thread(self._file.save, newest)
                except OSError as error:  # the next start will know older managers
                    log.warning("cannot save which managers there are: %s", error)
                else:
                    saved = newest
            self._follow(newest.roster, is_saved=newest == saved)

    def _follow(self, roster: Roster, *, is_saved: bool) -> None:
        """Act on a roster. A new role that could not be saved would be lost at the next start."""
        if roster.is_removed:
            self.is_removed = True
            self._stop.set()
        elif roster.role is self._role:
            if self.manager is not None:
                self.manager.learn_managers(managers_in(roster), roster.as_of)
            elif self.worker_endpoint is not None and roster.managers:
                self.worker_endpoint.set_managers(managers_in(roster))
        elif is_saved:
            self._new_role = roster.role
            self._stop.set()

    async def tell_managers(self, request: Request) -> Reply:
        """Name the managers to a client. The client may know this worker as a former manager."""
        stored = self._file.load()
        if stored is None:
            raise Unavailable("this node does not know the managers yet")
        return Reply(None, (codec.encode(stored.roster),))

    def stop_for_good(self, *, is_shutdown: bool = False) -> None:
        """Stop the node because somebody asks for it, also if it is about to start again."""
        self.is_asked_to_stop = True
        self.is_shutdown |= is_shutdown
        self._stop.set()

    def unlocked(self, unlock_key: bytes) -> None:
        """Start the node again, as a manager that can read its data."""
        self._unlock_key = unlock_key
        self._stop.set()

    def again(self, unlock_key: bytes | None) -> Again | None:
        """Return why the node has to start again; None if it need not. `unlock_key` is the key that
        it has had until now."""
        if self.is_asked_to_stop:
            return None
        if self._unlock_key is not None:
            return Again("with the unlock key", self._unlock_key)
        return Again(f"as a {self._new_role.value}", unlock_key) if self._new_role else None


# --- telling a shutdown of the host from a restart of the node ------------------------------------

ANSWER_S = 6.0
"""How long the cluster may fail to answer. That is enough for an election; then the host goes."""

HAND_OVER_S = 2.0
"""How long a leader waits for a new leader before it goes on with the shutdown."""

SPARE_S = 25.0
"""The time that systemd leaves the node beyond `shutdown_ms`, for the steps before and after."""

LOOK_S = 0.25

AWAITED = "session.awaited"
"""The call with which a node asks for the names of the tasks that delay its shutdown."""

MAX_NAMED = 10


def serve_shutdowns(manager: ManagerNode, endpoint: Endpoint) -> None:
    """Let the manager answer `AWAITED`. It does so only while it has a majority."""

    async def tell(request: Request) -> Reply:
        return Reply(awaited_tasks(await manager.proposals.read(), request.peer.id)[:MAX_NAMED])

    endpoint.on_call(AWAITED, tell, roles=NODES)


async def empty_if_shutdown(
    settings: Settings, agent: Agent, manager: ManagerNode | None, roles: RoleWatch
) -> bool:
    """Empty the host if it shuts down, and return whether the cluster knows of that."""
    limit_s = settings.liveness.shutdown_ms / 1_000
    if not (limit_s and roles.is_asked_to_stop):
        return False
    if not (roles.is_shutdown or await asyncio.to_thread(host_shuts_down)):
        return False
    for work in agent.before_shutdown:
        await work()
    systemd.notify(f"EXTEND_TIMEOUT_USEC={round(1e6 * (limit_s + SPARE_S))}")
    if manager is not None:
        await manager.leave_leadership(HAND_OVER_S)
    return await _empty_host(agent, limit_s)


async def hand_groups_over_if_stop(settings: Settings, agent: Agent, roles: RoleWatch) -> None:
    """Let standbys take this node's volume groups if it will stay away. Nobody would copy them."""
    limit_s, groups = settings.liveness.shutdown_ms / 1_000, agent.supervisor.volume_groups
    if not (limit_s and roles.is_asked_to_stop and groups is not None and groups.has_any()):
        return
    if not await asyncio.to_thread(is_stopped_for_good):
        return
    agent.symptoms.sources.append(
        lambda: NodeCondition(ConditionKind.STOPPING, "its node was stopped")
    )
    systemd.notify(f"EXTEND_TIMEOUT_USEC={round(1e6 * (limit_s + SPARE_S))}")
    try:
        async with asyncio.timeout(ANSWER_S):
            await agent.symptoms.report()
        async with asyncio.timeout(limit_s):
            await _await_tasks(agent)
    except (TimeoutError, MeshswarmError) as error:
        log.warning("the node stops, and its volume groups stay: %s", str(error) or "no answer")


async def _empty_host(agent: Agent, limit_s: float) -> bool:
    """Announce the shutdown, and wait up to `limit_s` until traffic and tasks have left.

    Returns False if the cluster did not record the shutdown, as when it has no majority.
    """
    try:
        async with asyncio.timeout(min(limit_s, ANSWER_S)):
            await agent.session.announce_shutdown()
    except (TimeoutError, MeshswarmError) as error:
        log.warning("the host shuts down, and its tasks stay: %s", str(error) or "no answer")
        return False
    log.info("the host shuts down: waiting up to %g s for its tasks to move", limit_s)
    try:
        async with asyncio.timeout(limit_s):
            await _await_tasks(agent)
            if agent.traffic is not None:
                await agent.traffic.drain_host()
    except TimeoutError:
        log.warning("the host shuts down although not all tasks have moved")
    if agent.traffic is not None:
        await agent.traffic.stop_passing_on()
    return True


async def _await_tasks(agent: Agent) -> None:
    """Wait until no task is awaited. Raises `TimeoutError` if the cluster stops answering."""
    clock = asyncio.get_running_loop().time
    logged: list[str] = []
    async with asyncio.timeout(ANSWER_S) as silence:
        while True:
            try:
                reply = await agent.session.link.call(Lane.DATA, AWAITED, timeout_s=ANSWER_S)
                names = codec.structure(reply.body, list[str])
            except MeshswarmError as error:
                log.debug("no manager says which tasks still move: %s", error.message)
            else:
                if not names:
                    return
                silence.reschedule(clock() + ANSWER_S)
                if names != logged:
                    log.info("waiting for tasks=%s", ",".join(logged := names))
            await asyncio.sleep(LOOK_S)
