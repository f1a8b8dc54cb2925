"""Forward requests about tasks and nodes to agents: logs, pipes and statistics.

A client asks any manager. This manager asks the one that serves the node's session, and that one
asks the agent. All of this uses the bulk lane.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from meshswarm.cluster.agents.last_heard import LastHeard
from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.cluster.agents.sessions import AgentSessions
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.errors import Conflict, Denied, Invalid, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import CALL, ON_AGENT, STREAM, WAY
from meshswarm.mesh.peers import EVERYONE, Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.access import check_reader
from meshswarm.model.entry import STATUS
from meshswarm.model.node import Node
from meshswarm.model.task import Task
from meshswarm.store.command_access import Touched, check_stacks, stack_of
from meshswarm.store.guards.powers import check_entering
from meshswarm.store.guards.restores import stack_of_trial
from meshswarm.store.lookups.previews import with_previews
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

LONGEST_CALL_S = 3_600.0
"""The time after which a call ends even if its caller still waits."""

CatchUp = Callable[[], Awaitable[object]]
"""Waits until this manager's view has all that is committed. Raises `Unavailable`."""


async def _before_refusal(catch_up: CatchUp | None) -> None:
    """Catch up before a refusal: the caller may have asked a manager that is ahead of this one."""
    if catch_up is not None:
        await catch_up()


class Relay:
    """Registers the methods on the endpoint, and remembers where each open pipe leads."""

    def __init__(
        self,
        driver: Driver,
        sessions: AgentSessions,
        heard: LastHeard,
        endpoint: Endpoint,
        managers: Callable[[NodeId], Peer | None],
        catch_up: CatchUp | None = None,
    ) -> None:
        self._driver = driver
        self._sessions = sessions
        self._heard = heard
        self._endpoint = endpoint
        self._managers = managers
        self._catch_up = catch_up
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
        await self._learn_of_task(request)
        self._check_reader(request, "this log")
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
        await self._learn_of_task(request)
        self._check_reader(request, "this task")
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
            case {"node": str() as node_id} if await self._knows(NodeId(node_id)):
                pass
            case _:
                raise NotFound(
                    "a request for statistics must name a node of the cluster",
                    hint="meshswarm node ls",
                )
        link, method = self._way(NodeId(node_id), request)
        return await link.call(Lane.BULK, method, request.body, timeout_s=STATS_TIMEOUT_S)

    async def _knows(self, node_id: NodeId) -> bool:
        if node_id not in self._driver.feed.view.nodes:
            await _before_refusal(self._catch_up)
        return node_id in self._driver.feed.view.nodes

    async def _learn_of_task(self, request: Request) -> None:
        """Catch up with the leader, unless the view has the request's task on a node."""
        try:
            is_placed = _task(self._driver.feed.view, request).node_id is not None
        except NotFound:
            is_placed = False
        if not is_placed:
            await _before_refusal(self._catch_up)

    def _check_reader(self, request: Request, what: str) -> None:
        """Raise `Denied` if the task is hidden from the client, without naming its service."""
        view = self._driver.feed.view
        if (access := with_previews(view, request.peer.access)).stacks:
            task = _task(view, request)
            stack = task.stack or stack_of_trial(view, task.service_name)
            check_reader(access, stack or stack_of(task.service_name, access.stacks, view), what)

    def _check_stacks(self, request: Request) -> None:
        """Raise `Denied` if the client may not change the task's stack, or lacks its powers."""
        view, peer = self._driver.feed.view, request.peer
        task = _task(view, request)
        service = Touched("service", task.service_name, task.stack)
        check_stacks([service], peer.name, peer.access, view)
        check_entering(view, task, peer.name, peer.access)

    # --- ways ---------------------------------------------------------------------------------

    def _way_to_task(self, request: Request) -> tuple[Link, str]:
        task = _task(self._driver.feed.view, request)
        if task.node_id is None:
            yet = " yet" if task.is_live else ""
            raise NotFound(f"task {task.name} has no node{yet}, so it has no {request.method}")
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


class NodeRelay:
    """Registers the methods on the endpoint.

    `link_to` returns the link to a node that has its session here, and `server_of` the manager
    that has the session of another node.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        view: Callable[[], View],
        link_to: Callable[[NodeId], Link | None],
        server_of: Callable[[NodeId], Peer | None],
        catch_up: CatchUp | None = None,
    ) -> None:
        self.methods: dict[str, NodeMethod] = {}
        """The methods that are passed on, each with its allowed callers. Others are refused."""
        self._endpoint = endpoint
        self._view = view
        self._link_to = link_to
        self._server_of = server_of
        self._catch_up = catch_up
        endpoint.on_call(WAY, self._way, roles=EVERYONE)
        endpoint.on_call(CALL, self._call, roles=EVERYONE)
        endpoint.on_stream(STREAM, self._stream, roles=EVERYONE)

    async def _way(self, request: Request) -> Reply:
        node = await self._node(request.body)
        return Reply(self._endpoint.id if self._link_to(node.id) else self._server(node).id)

    async def _call(self, request: Request) -> Reply:
        link, method, body = await self._next_hop(request)
        return await link.call(Lane.BULK, method, body, request.payloads, timeout_s=LONGEST_CALL_S)

    async def _stream(self, request: Request) -> AsyncIterator[Chunk]:
        link, method, body = await self._next_hop(request)
        async with link.stream(Lane.BULK, method, body, request.payloads) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _next_hop(self, request: Request) -> tuple[Link, str, object]:
        """Check the request, and return the link, method and body that carry it on."""
        match request.body:
            case {"node": node_id, "method": str() as method, "body": body, **rest}:
                node = await self._node(node_id)
            case _:
                raise Invalid("a request for an agent has a node, a method and a body")
        if method not in self.methods:
            raise NotFound(f"agents do not answer `{method:.100}`")
        call = NodeCall(peer=request.peer, node_id=node.id, method=method, body=body)
        is_checked = request.peer.role is not PeerRole.MANAGER
        if is_checked and self.methods[method].needs_newest and self._catch_up is not None:
            await self._catch_up()
        try:
            self.methods[method].check(self._view(), call)
        except Conflict, Denied, NotFound, Unavailable:
            await _before_refusal(self._catch_up)
            self.methods[method].check(self._view(), call)
        if self.methods[method].is_by_stack and request.peer.access.stacks:
            stacks = with_previews(self._view(), request.peer.access).stacks
            body = codec.structure(body, dict[str, Any]) | {"stacks": stacks}
        if (link := self._link_to(node.id)) is not None:
            return link, ON_AGENT + method, body
        if "forwarded" in rest:
            raise _no_session(node)
        envelope = {"node": node.id, "method": method, "body": body, "forwarded": True}
        return self._endpoint.link(self._server(node)), request.method, envelope

    async def _node(self, node_id: object) -> Node:
        key = NodeId(node_id if isinstance(node_id, str) else "")
        if key not in self._view().nodes and self._catch_up is not None:
            await self._catch_up()  # a manager that has just started is still applying its log
        node = self._view().nodes.get(key)
        if node is None:
            raise NotFound(f"there is no node {node_id!r:.100}", hint="meshswarm node ls")
        return node

    def _server(self, node: Node) -> Peer:
        server = self._server_of(node.id)
        if server is None or server.id == self._endpoint.id:
            raise _no_session(node)
        return server


def _no_session(node: Node) -> Unavailable:
    return Unavailable(f"no manager has a session with node {node.name}", hint="meshswarm node ls")
