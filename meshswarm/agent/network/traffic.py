"""Keep this node's network in line with the routes, and order the steps of tasks around that.

A task is prepared once the node has routes that know it. It counts as running once its rules are
loaded. It is stopped once no node sends it new connections, and its open requests have ended.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import chain, islice
from pathlib import Path

from attrs import evolve

from meshswarm.agent.host_facts import addresses_towards
from meshswarm.agent.network.containers import Container
from meshswarm.agent.network.echoes import (
    MISSES,
    Echoes,
    about_silence,
    answering,
    answering_in_full,
    any_answers,
    round_trips_ms,
)
from meshswarm.agent.network.host_network import HostNetwork
from meshswarm.agent.network.newcomers import Newcomers
from meshswarm.agent.network.route_stream import RouteStream
from meshswarm.agent.network.settings import NetworkSettings
from meshswarm.agent.part_restarts import keep_up
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.settings import AgentIdentity
from meshswarm.agent.task_record import TaskRecord
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.entry import ENTRY
from meshswarm.model.network import Wire
from meshswarm.model.node_condition import Symptoms
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.network.attachment import attached
from meshswarm.network.devices import VXLAN_PORT
from meshswarm.network.endpoints import Standing, TaskEndpoint, chosen
from meshswarm.network.outlook import Outlook, symptoms_of
from meshswarm.network.routes import NodeRoute, Routes, ServiceRoute
from meshswarm.network.takeovers import TakeoverHolds, unheard_in
from meshswarm.network.trial import HOLD_S, Tried
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

LOOK_S = 1.0
"""The time between two looks at the netserver, and between two pings to each node."""

REPAIR_S = 10.0
"""The time between two passes that compare everything with the kernel."""

PATIENCE_S = 10.0
"""How long a step of a task waits for routes, or for a pass."""

OWN_HOLD_S = 5.0
"""How long a database that moves waits for the pass that holds its connections back."""

DRAIN_LOOK_S = 0.2
"""The time between two looks at the open requests of a task that leaves."""

URGENT_S = 2.0
"""How long a fenced task on an unhealthy node waits for its traffic to end."""

WAITING_S = 125.0
"""How long a task of the entry that leaves stays for the requests that wait in it."""

MAX_PROBLEMS = 8
"""How many problems of its network a node reports."""


class Traffic:
    """The network of one node. `on_news` is called when the node should describe itself again."""

    def __init__(
        self,
        settings: NetworkSettings,
        me: AgentIdentity,
        data_dir: Path,
        engine: str,
        on_news: Callable[[], None],
    ) -> None:
        self._node_id, self._on_news = me.node_id, on_news
        self._drain_s = settings.drain_ms / 1_000
        self._host = HostNetwork(settings, me, data_dir, engine)
        self._is_due, self._has_passed = asyncio.Event(), asyncio.Event()
        self.stream = RouteStream(self._is_due.set)
        self.followers: list[Callable[[Routes], Awaitable[None]]] = []
        """Each is awaited after a pass, before the node reports the routes as in force."""
        self.has_waiting: Callable[[], bool] = lambda: False
        """Returns whether requests wait in this node's entry."""
        self._containers: dict[TaskId, Container] = {}
        self._unseen: set[TaskId] = set()
        """Containers from before the agent's start, on which the engine has not reported yet."""
        self._silent: frozenset[NodeId] = frozenset()
        self._unheard: frozenset[NodeId] = frozenset()
        self._takeovers = TakeoverHolds()
        self._is_doubted = False
        """Whether the next pass compares everything with the kernel before its time."""
        self._echoes = Echoes()
        self.suspects_loss = asyncio.Event()
        """Set on a sign that a host is lost. Then one unanswered ping makes a node silent."""
        self._outlook: Outlook | None = None
        """The outlook that the last pass has put in force."""
        self._begun = self._ended = 0
        """The numbers of the last pass that began, and of the last one that ended."""
        self._wire = Wire()
        self._problems: tuple[str, ...] = ()
        self._has_left = False
        self._trials = Calls("network-trial", 1)
        self._trial_ends_s = 0.0
        self.newcomers = Newcomers(self._is_due.set)

    async def run(self) -> None:
        """Work until cancelled. Traffic then goes on as it was last planned."""
        parts = {"network": self._keep_applied, "routes": self._report, "pings": self._ping}
        parts["newcomers"] = self.newcomers.run
        try:
            async with asyncio.TaskGroup() as group:
                for name, work in parts.items():
                    group.create_task(keep_up(name, work), name=name)
        finally:
            await self._host.close()

    async def wire(self, addresses: Sequence[str]) -> Wire:
        """Return the wire for the node's description. It reaches managers from `addresses`."""
        # A sole manager may know itself by a name that leads to loopback.
        wires = [node.wire for node in (self.stream.routes or Routes()).nodes.values()]
        far = sorted(wire.address for wire in wires if wire.address and not wire.is_loopback)
        more = addresses_towards(f"{address}:{VXLAN_PORT}" for address in far[:1])
        wire = await self._host.wire([*addresses, *more])
        self._wire = evolve(wire, problems=())
        return evolve(wire, problems=wire.problems + self._problems)

    def need_overlay(self, is_needed: bool) -> None:
        """Note whether the node needs the overlay even if no task does."""
        if is_needed != self._host.is_needed:
            self._host.is_needed = is_needed
            self._is_due.set()

    def symptoms(self) -> Symptoms:
        """Return the nodes to which the overlay is cut, or loses packets."""
        return symptoms_of(self._echoes.links if self._host.is_connected else {})

    async def is_cut_off(self) -> bool:
        """Return whether several other nodes are up, and none of them answers over the overlay."""
        outlook = self._outlook
        if outlook is None or sum(not peer.is_down for peer in outlook.peers.values()) < 2:
            return False
        try:
            return not await asyncio.to_thread(any_answers, outlook)
        except OSError:  # the device is missing
            return True

    async def try_overlay(self, _: Request) -> Reply:
        """Join the overlay for `HOLD_S` even if nothing needs it, and ping the other nodes."""
        self._trial_ends_s = asyncio.get_running_loop().time() + HOLD_S
        if not self._host.is_connected:
            await self._next_pass()
        answered, in_full = set[NodeId](), set[NodeId]()
        problems = list(islice(self._host.problems(), MAX_PROBLEMS))
        if self._outlook is not None and self._host.is_connected:
            try:
                answered = await self._trials.run(answering, self._outlook)
                in_full = await self._trials.run(answering_in_full, self._outlook, answered)
            except OSError as error:
                problems.append(f"it cannot ping the other nodes: {error}")
        tried = Tried(
            answered=tuple(sorted(answered)),
            in_full=tuple(sorted(in_full)),
            problems=tuple(problems),
        )
        return Reply(codec.unstructure(tried))

    async def round_trips(self, request: Request) -> Reply:
        """Measure the round trip to the named nodes. This sets up no device."""
        nodes = codec.structure(request.body, frozenset[NodeId])
        if (outlook := self._outlook) is None:
            return Reply({})
        try:
            return Reply(
                await self._trials.run(round_trips_ms, outlook, nodes, self._host.is_connected)
            )
        except OSError as error:
            raise Unavailable(f"it cannot ping the other nodes: {error}") from error

    async def leave(self) -> None:
        """Remove all devices and rules, and end the netserver, since the node was removed."""
        self._has_left = True
        await self._next_pass()

    # --- the steps of tasks -----------------------------------------------------------------------

    def look(self, record: TaskRecord) -> None:
        """Note a changed record of a task."""
        task_id, held = record.task_id, record.held
        was = self._containers.pop(task_id, None), task_id in self._unseen
        self._unseen.discard(task_id)
        if held is None and not record.looked and record.status.runtime_id:
            self._unseen.add(task_id)
        elif held is not None and held.runtime is RuntimeKind.DOCKER and record.runs:
            self._containers[task_id] = Container(
                id=held.runtime_id,
                address=held.address,
                started_at_ms=held.started_at_ms,
                is_walled=held.is_walled,
            )
        elif held is not None and held.before_start:
            self._containers[task_id] = Container(is_walled=held.is_walled)
        if was != (self._containers.get(task_id), task_id in self._unseen):
            self._is_due.set()

    async def attach(self, assignment: Assignment) -> Assignment:
        """Return the assignment as its runtime must prepare it. Raises `RuntimeFailure`."""
        outlook = await self._reach(assignment.task.fencing.index)
        if outlook is not None:
            return attached(assignment, outlook)
        if _is_routed(assignment):
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, "its routes are not in force here yet")
        return assignment

    async def settle(self, assignment: Assignment | None) -> None:
        """Wait until the kernel fits the task's container, after it was created or started."""
        if assignment is not None and _is_routed(assignment):
            await self._next_pass()

    def is_awaited(self, service_id: ServiceId) -> bool:
        """Return whether the requests of other services wait for this one."""
        route = self._outlook.routes.services.get(service_id) if self._outlook else None
        return route is not None and any(other != service_id for other in route.holds)

    @asynccontextmanager
    async def sharing_names(self, originals: Mapping[str, str]) -> AsyncIterator[None]:
        """Let a container of `run` see the names that its task sees. See `Board.sharing_names`."""
        await self._until(lambda: self._outlook is not None)
        try:
            with self._host.copied(originals):
                await self._next_pass()
                yield
        finally:
            self._is_due.set()

    async def drain(self, assignment: Assignment | None) -> None:
        """Wait until a task that the managers stop has no more traffic.

        A task does not wait if no other task can take its traffic and the entry does not hold it.
        A database also waits for the open requests of the services that are held for it.
        """
        if assignment is None or assignment.task.desired <= DesiredState.RUNNING:
            return
        if assignment.volume_group:
            await self._await_hold(assignment)
        if assignment.task.addresses or assignment.spec.ports:
            is_urgent = (
                assignment.spec.stop_after_s and self._outlook and self._outlook.me.is_unhealthy
            )
            await wait_at_most(URGENT_S if is_urgent else None, self._drain(assignment.task))

    async def _drain(self, task: Task) -> None:
        await self._until(lambda: self._is_out(task.id) or not self.stream.is_offered)
        outlook = self._outlook
        if outlook is None or (route := outlook.routes.services.get(task.service_id)) is None:
            return
        others = chosen(outlook.endpoints.get(route.id, ()))
        is_relieved = any(other.standing is not Standing.LEAVING for other in others)
        endpoint = outlook.routes.tasks.get(task.id)
        if endpoint is None or route.id in outlook.held:  # its clients could not finish
            return
        if is_relieved or route.goes_to_zero or route.holds:
            await self.stream.confirm(outlook.routes.index)
            await self._await_answers(endpoint, route)

    async def _await_hold(self, assignment: Assignment) -> None:
        """Let this node, and then the others, hold back new connections if a streamed set moves."""
        if self._outlook is None or assignment.volume_group not in self._outlook.routes.volume_sets:
            return
        await wait_at_most(OWN_HOLD_S, self._until(lambda: self._is_out(assignment.task.id)))
        if assignment.task.service_id in self._outlook.held:
            await wait_at_most(LOOK_S, self.stream.confirm(self._outlook.routes.index))

    async def drain_host(self) -> None:
        """Wait until all nodes know that this host shuts down, and until its tasks that get no more
        requests have answered the open ones."""
        await self._until(lambda: self._outlook is not None and self._outlook.me.is_away)
        if (outlook := self._outlook) is None or not outlook.own:
            return
        await self.stream.confirm(outlook.routes.index, rounds=1)  # systemd does not wait long
        async with asyncio.TaskGroup() as group:
            for task in outlook.own:
                route = outlook.routes.services.get(task.service_id)
                if route and (route.holds or task not in chosen(outlook.endpoints[route.id])):
                    group.create_task(self._await_answers(task, route), name="open requests")

    async def stop_passing_on(self) -> None:
        """End the connections that go through this host to other nodes, since it shuts down."""
        if self._outlook is not None:
            await self._host.stop_passing_on(self._outlook)

    async def tell_answering(self, request: Request) -> Reply:
        """Return those of the services in the request whose tasks here have open requests."""
        endpoints, busy = self._outlook.endpoints if self._outlook else {}, []
        for service_id in codec.structure(request.body, list[ServiceId]):
            for task in chosen(endpoints.get(service_id, ())):
                try:
                    if task.node_id == self._node_id and await self._host.open_requests(task):
                        busy.append(service_id)
                except OSError as error:  # without `ss`, the service would never stop
                    log.warning("cannot see the open requests of task=%s: %s", task.task_id, error)
        return Reply(busy)

    def _is_out(self, task_id: TaskId) -> bool:
        if self._outlook is None:
            return False
        task = self._outlook.routes.tasks.get(task_id)
        inside = (Standing.SERVING, Standing.SILENT, Standing.STARTING)
        return task is None or task.standing not in inside

    async def _await_answers(self, task: TaskEndpoint, route: ServiceRoute) -> None:
        if route.name == ENTRY:
            await wait_at_most(WAITING_S, self._while_waiting())
        try:
            async with asyncio.timeout(self._drain_s):
                while True:
                    await asyncio.sleep(DRAIN_LOOK_S)  # first, for connections that are on the way
                    if not await self._is_in_use(task, route):
                        return
        except TimeoutError:
            log.info("task=%s is stopped with connections in use", task.task_id)
        except OSError as error:
            log.warning("cannot see the open requests of task=%s: %s", task.task_id, error)

    async def _while_waiting(self) -> None:
        while self.has_waiting():  # noqa: ASYNC110 -- nothing tells when the last one has left
            await asyncio.sleep(DRAIN_LOOK_S)

    async def _is_in_use(self, task: TaskEndpoint, route: ServiceRoute) -> bool:
        """Return whether the task has open requests, or a service that is held for it has.

        The connections of a database say little: a worker may wait on one for ever.
        """
        if (not route.holds or route.id in route.holds) and await self._host.open_requests(task):
            return True
        endpoints = self._outlook.endpoints if self._outlook else {}
        services = [service_id for service_id in route.holds if service_id != route.id]
        running = (Standing.SERVING, Standing.LEAVING)
        clients = [
            x
            for service_id in services
            for x in endpoints.get(service_id, ())
            if x.standing in running
        ]
        for endpoint in clients:
            if endpoint.node_id == self._node_id and await self._host.open_requests(endpoint):
                return True
        for node_id in {client.node_id for client in clients} - {self._node_id}:
            if await self.stream.is_answering(node_id, services):
                return True
        return False

    # --- passes -----------------------------------------------------------------------------------

    async def _reach(self, index: int) -> Outlook | None:
        """Return the outlook once it is as new as this log index; None if that takes too long."""

        def is_new() -> bool:
            return self._outlook is not None and self._outlook.routes.index >= index

        await self._until(lambda: is_new() or not self.stream.is_offered)
        return self._outlook if is_new() else None

    async def _next_pass(self) -> None:
        begun = self._begun
        self._is_due.set()
        await self._until(lambda: self._ended > begun)

    async def _until(self, holds: Callable[[], bool]) -> None:
        """Wait until a condition holds after a pass, at most for `PATIENCE_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                while not holds():
                    await self._has_passed.wait()

    async def _keep_applied(self) -> None:
        clock = asyncio.get_running_loop().time
        began_s = repaired_s = clock()
        while True:
            await wait_at_most(LOOK_S, self._is_due.wait())
            if (is_on_trial := clock() < self._trial_ends_s) != self._host.is_on_trial:
                self._host.is_on_trial = is_on_trial
                self._is_due.set()
            is_doubted = self._is_doubted or clock() >= repaired_s + REPAIR_S
            self._is_doubted = False
            is_due = self._is_due.is_set() or is_doubted or self._outlook is None
            self._is_due.clear()
            self._begun += 1
            # The rules of the earlier process stay until the engine has named its containers.
            is_blind = self._outlook is None and self._unseen and clock() < began_s + PATIENCE_S
            if not is_blind and (is_due or await self._host.keep_serving()):
                await self._apply(is_doubted=is_doubted)
                repaired_s = clock() if is_doubted else repaired_s
            self._note_problems(is_doubted=is_doubted)
            self._ended = self._begun
            self._has_passed.set()
            self._has_passed = asyncio.Event()
            await self._host.forget_attempts(self._is_due.is_set)

    async def _apply(self, *, is_doubted: bool) -> None:
        routes = Routes() if self._has_left else self.stream.routes
        if routes is None:
            return
        me = routes.nodes.get(self._node_id) or NodeRoute(id=self._node_id, name="")
        before, self._unheard = self._unheard, unheard_in(routes)
        if self._unheard - before - self._silent:
            self.suspects_loss.set()
        outlook = Outlook(routes=routes, me=me, silent=self._silent)
        outlook = self._takeovers.added_to(outlook, asyncio.get_running_loop().time())
        containers = {
            key: container for key, container in self._containers.items() if key in routes.tasks
        }
        self._host.newcomers = self.newcomers.found(routes.tasks)
        self._outlook = await self._host.apply(outlook, containers, is_doubted=is_doubted)

    def _note_problems(self, *, is_doubted: bool) -> None:
        """Ask for a new description if the problems have changed, or if the state lacks the wire:
        it is left out while managers of an earlier release run."""
        if self._outlook is None or self._has_left:
            return
        found = chain(about_silence(self._outlook), self._host.problems())
        problems = tuple(islice(found, MAX_PROBLEMS))
        if problems != self._problems or (is_doubted and self._outlook.me.wire != self._wire):
            self._problems = problems
            self._on_news()

    async def _report(self) -> None:
        while True:
            passed = self._has_passed
            if (outlook := self._outlook) is not None:
                for follower in self.followers:
                    await follower(outlook.heard)
                self.stream.report(outlook.routes)
            await passed.wait()

    async def _ping(self) -> None:
        echoes, thread = self._echoes, Calls("network-ping", 1)
        while True:
            await wait_at_most(LOOK_S, self.suspects_loss.wait())
            weight = MISSES if self.suspects_loss.is_set() else 1
            self.suspects_loss.clear()
            silent: frozenset[NodeId] = frozenset()
            if self._outlook is not None and self._host.is_connected:
                try:
                    silent = await thread.run(echoes.silent, self._outlook, weight)
                except OSError as error:  # the pass reports a missing device
                    log.debug("cannot ping the other nodes: %s", error)
                    self._is_doubted = True
            if silent != self._silent:
                # The fault may be here. Repair it before the others judge this node unhealthy.
                self._is_doubted |= bool(silent - self._silent)
                self._silent = silent
                self._is_due.set()


def _is_routed(assignment: Assignment) -> bool:
    """Return whether other nodes send traffic to the task."""
    return bool(assignment.task.addresses) or any(port.is_ingress for port in assignment.spec.ports)
