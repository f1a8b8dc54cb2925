"""Forward requests about tasks and nodes to agents: logs, pipes and statistics.

A client asks any manager. This manager asks the one that serves the node's session, and that one
asks the agent. All of this uses the bulk lane.
"""

from collections.abc import AsyncIterator, Awaitable, Callable

from meshswarm.cluster.agents.last_heard import LastHeard
from meshswarm.cluster.agents.node_relay import NodeRelay
from meshswarm.cluster.agents.sessions import AgentSessions
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.entry import STATUS
from meshswarm.model.task import Task
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.view import View

USERS = frozenset({PeerRole.CLIENT, PeerRole.MANAGER})

AGENT = "task."
"""On agents, the names of the relayed methods begin with this prefix."""

MAX_PIPES = 64
"""How many pipes one manager forwards at a time. Further ones are refused."""

INPUT_TIMEOUT_S = 10.0
STATS_TIMEOUT_S = 3.0
"""How long an agent may take for one call. The agent acknowledges input within half of this time,
even if the task does not read the input."""


class Relay:
    """Registers the methods on the endpoint, and remembers where each open pipe leads."""

    def __init__(
        self,
        driver: Driver,
        sessions: AgentSessions,
        heard: LastHeard,
        endpoint: Endpoint,
        managers: Callable[[NodeId], Peer | None],
        catch_up: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self._driver = driver
        self._sessions = sessions
        self._heard = heard
        self._endpoint = endpoint
        self._managers = managers
        self._pipes: dict[tuple[NodeId, str], tuple[Link, str]] = {}
        self.nodes = NodeRelay(
            endpoint, lambda: driver.feed.view, sessions.link_to, self._server_of, catch_up
        )
        endpoint.on_stream("logs", self._logs, roles=USERS)
        endpoint.on_stream("pipe", self._pipe, roles=USERS)
        endpoint.on_call("pipe.input", self._input, roles=USERS)
        endpoint.on_call("stats", self._stats, roles=USERS)
        endpoint.on_call(STATUS, self._stats, roles=USERS)

    async def _logs(self, request: Request) -> AsyncIterator[Chunk]:
        """Stream a task's output."""
        link, method = self._way_to_task(request)
        async with link.stream(Lane.BULK, method, request.body) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _pipe(self, request: Request) -> AsyncIterator[Chunk]:
        """Open a pipe to a task. Its input takes the same way while the pipe is open."""
        match request.body:
            case {"pipe": str() as name}:
                key = (request.peer.id, name)
            case _:
                raise Invalid("a request for a pipe must name the pipe")
        self._check_stacks(request)
        link, method = self._way_to_task(request)
        if key in self._pipes:
            raise Conflict(f"a pipe {name} is open already")
        if len(self._pipes) >= MAX_PIPES:
            raise Unavailable(f"{MAX_PIPES} pipes are open already", hint="try again later")
        self._pipes[key] = (link, f"{method}.input")
        try:
            async with link.stream(Lane.BULK, method, request.body) as chunks:
                async for chunk in chunks:
                    yield chunk
        finally:
            del self._pipes[key]

    async def _input(self, request: Request) -> Reply:
        match request.body:
            case [str() as name, *_]:
                way = self._pipes.get((request.peer.id, name))
            case _:
                raise Invalid("input must name its pipe")
        if way is None:
            return Reply(True)  # the pipe has ended, and its stream says so
        link, method = way
        timeout_s = INPUT_TIMEOUT_S
        return await link.call(
            Lane.BULK, method, request.body, request.payloads, timeout_s=timeout_s
        )

    async def _stats(self, request: Request) -> Reply:
        """Return the present resource usage of a node and its tasks, or its entry's status."""
        match request.body:
            case {"node": str() as node_id} if NodeId(node_id) in self._driver.feed.view.nodes:
                pass
            case _:
                raise NotFound(
                    "a request for statistics must name a node of the cluster",
                    hint="meshswarm node ls",
                )
        link, method = self._way(NodeId(node_id), request)
        return await link.call(Lane.BULK, method, request.body, timeout_s=STATS_TIMEOUT_S)

    def _check_stacks(self, request: Request) -> None:
        """Raise `Denied` if the task's service belongs to a stack that the client may not
        change."""
        view, peer = self._driver.feed.view, request.peer
        task = _task(view, request)
        service = Touched("service", task.service_name, task.stack)
        check_stacks([service], peer.name, peer.access, view)

    # --- ways ---------------------------------------------------------------------------------

    def _way_to_task(self, request: Request) -> tuple[Link, str]:
        task = _task(self._driver.feed.view, request)
        if task.node_id is None:
            raise NotFound(f"task {task.name} has no node yet, so it has no {request.method}")
        return self._way(task.node_id, request)

    def _server_of(self, node_id: NodeId) -> Peer | None:
        server = self._heard.server_of(node_id)
        return self._managers(server) if server else None

    def _way(self, node_id: NodeId, request: Request) -> tuple[Link, str]:
        is_forwarded = request.peer.role is PeerRole.MANAGER
        return self.way_to(node_id, request.method, is_forwarded=is_forwarded)

    def way_to(
        self, node_id: NodeId, method: str, *, is_forwarded: bool = False
    ) -> tuple[Link, str]:
        """Return the next link and method on the way to a node. At most one other manager is in
        between."""
        link = self._sessions.link_to(node_id)
        if link is not None:
            return link, f"{AGENT}{method}"
        peer = self._server_of(node_id)
        node = self._driver.feed.view.nodes.get(node_id)
        if peer is None or is_forwarded:
            raise Unavailable(
                f"no manager has a session with node {node.name if node else node_id}",
                hint="meshswarm node ls",
            )
        return self._endpoint.link(peer), method


def _task(view: View, request: Request) -> Task:
    """Return the task that a request names."""
    match request.body:
        case {"task": str() as task_id}:
            pass
        case _:
            raise Invalid(f"a request for {request.method} must name a task")
    task = view.tasks.get(TaskId(task_id))
    if task is None:
        raise NotFound(f"there is no task {task_id!r}", hint="meshswarm ps SERVICE")
    return task
