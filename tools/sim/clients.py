"""Simulated clients, and the users behind them who deploy, scale and remove services."""

import random
from collections.abc import Sequence

from attrs import astuple

from meshswarm.errors import Unavailable
from meshswarm.forecast.clock import EventLoop
from meshswarm.ids import ClientId, NodeId
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Reply
from meshswarm.model.node import Availability
from meshswarm.model.rollout import FailureAction, UpdateOrder, UpdatePolicy
from meshswarm.model.service import Mode, RestartPolicy, RuntimeKind, Service, ServiceSpec, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.commands import (
    Command,
    PauseRollout,
    PutStack,
    RemoveService,
    RemoveStack,
    RestartService,
    ResumeRollout,
    RollBackService,
    ScaleService,
    UpdateNode,
    encode_command,
)
from meshswarm.store.log_entry import Request
from meshswarm.store.outcome import Outcome, outcome_of
from meshswarm.store.view import View
from tools.sim import job_workload
from tools.sim.endpoint import SimEndpoint, peer
from tools.sim.process import READ, SharedParts

CALL_MS = 7_000
"""How long a client waits for the answer of one manager."""

STACKS = ("shop", "blog", "jobs")
MAX_REPLICAS = 4

JOBS_SHARE = 0.5
"""The share of commands that concern jobs, in worlds with jobs."""

ONE_AT_MOST = "db"
"""The service of each stack that often has `stop_after`, so that no slot ever runs two tasks."""

KEEPS_DATA = ("blog", "cron")
DATA = (Mount(kind=MountKind.VOLUME, source="blog_data", target="/data"),)
"""The volume of the service `KEEPS_DATA`."""

BUDGETS = {("shop", "db"): 1, ("blog", "db"): 0, ("blog", "web"): 0}
"""`max_unavailable` of some services, as (stack, service)."""

STARTS_FIRST = "web"
"""The service of each stack that is updated start-first."""


class Caller:
    """A client that asks any manager, and repeats the request until one answers."""

    def __init__(self, name: str, loop: EventLoop, shared: SharedParts, rng: random.Random) -> None:
        self.id = ClientId(name)
        self.loop = loop
        self._shared, self._rng = shared, rng
        me = peer(name, PeerRole.CLIENT)
        self._endpoint = SimEndpoint(me, 1, loop, shared.network, shared.destinations)
        self._sequence = 0
        self._at: Peer | None = None
        """The manager that the next request goes to; None if it is to be chosen."""

    async def propose(self, command: Command) -> Outcome:
        """Have a command carried out exactly once, and return its outcome.

        Repeats the request under the same number until a manager answers.
        """
        self._sequence += 1
        request = Request(client=self.id, sequence=self._sequence, acknowledged=self._sequence - 1)
        history = self._shared.checkers.history
        history.sends(request)
        while True:
            try:
                outcome = await self._submit(command, request)
            except Unavailable:
                await self.loop.sleep(self._rng.randrange(50, 500))
                continue
            history.acknowledges(request, outcome)
            self._tell(command, outcome)
            return outcome

    async def propose_once(self, command: Command) -> Outcome:
        """Try to have a command carried out, once and without a request number.

        Raise `OutcomeUnknown` if the command may have been carried out, and another `Unavailable`
        if it surely was not.
        """
        outcome = await self._submit(command, None)
        self._tell(command, outcome)
        return outcome

    async def _submit(self, command: Command, request: Request | None) -> Outcome:
        name = None if request is None else list(astuple(request))
        reply = await self._ask("propose", [encode_command(command), name])
        return outcome_of(reply.body)

    def _tell(self, command: Command, outcome: Outcome) -> None:
        text = f"{self.id} {type(command).__name__} at {outcome.index}"
        self._shared.network.trace.log("ack", text)

    async def read(self) -> View:
        """Return a view that includes everything that was acknowledged before the call."""
        history = self._shared.checkers.history
        while True:
            asked_after = history.newest_ack
            try:
                view = (await self._ask(READ, None)).body
            except Unavailable:
                await self.loop.sleep(self._rng.randrange(50, 500))
                continue
            assert isinstance(view, View), f"a read gives {view}"
            history.reads(asked_after, view)
            return view

    async def _ask(self, method: str, body: object) -> Reply:
        """Ask one manager, usually the one that answered the last request."""
        if self._at is None or self._rng.random() < 0.1:
            self._at = self._rng.choice(self._shared.managers)
        link = self._endpoint.link(self._at)
        try:
            return await link.call(Lane.DATA, method, body, timeout_s=CALL_MS / 1_000)
        except Unavailable:
            self._at = None
            raise


class User:
    """A user who sends one request at a time."""

    def __init__(self, caller: Caller, shared: SharedParts, rng: random.Random) -> None:
        self.id, self.loop = caller.id, caller.loop
        self.is_busy = False
        """Whether a request waits for its answer."""
        self._caller, self._shared, self._rng = caller, shared, rng
        workers = [node for node in shared.shape.node_ids if node.startswith("w")]
        self._commands = CommandGenerator(rng, workers, has_jobs=shared.shape.has_jobs)
        self._wants = True
        self.loop.spawn(self._use())

    def rest(self) -> None:
        """Send no further requests."""
        self._wants = False

    async def _use(self) -> None:
        while True:
            await self.loop.sleep(self._rng.randrange(200, self._shared.shape.think_ms))
            if self._wants:
                self.is_busy = True
                view = await self._caller.read()
                await self._caller.propose(self._commands.next(view))
                self.is_busy = False


class CommandGenerator:
    """Draws the commands of a user. `workers` are the nodes that may be drained."""

    def __init__(
        self, rng: random.Random, workers: Sequence[str], *, has_jobs: bool = False
    ) -> None:
        self._rng, self._workers = rng, workers
        self._has_jobs = has_jobs

    def next(self, view: View) -> Command:
        """Return a random command that makes sense in this view."""
        rng = self._rng
        if self._has_jobs and rng.random() < JOBS_SHARE:
            return job_workload.next_command(rng, view)
        # The services of job runs belong to their jobs: users don't change them.
        runs = {run.service_id for run in view.runs.values() if run.job_id is not None}
        services = [row for row in view.sorted_services() if row.id not in runs]
        kind = rng.randrange(13)
        if kind == 0:
            return RemoveStack(name=rng.choice(STACKS))
        if kind == 1:
            return self._availability(view)
        if kind <= 4 and services:
            service: Service = rng.choice(services)
            if kind == 4 and rng.random() < 0.3:
                return RemoveService(service_id=service.id)
            return ScaleService(service_id=service.id, replicas=rng.randrange(MAX_REPLICAS + 1))
        if kind >= 10 and services:
            return self._turn(rng.choice(services))
        return PutStack(spec=self._stack(rng.choice(STACKS)))

    def _turn(self, service: Service) -> Command:
        """Restart a service, or pause, resume or roll back its rollout."""
        kind = self._rng.choice((PauseRollout, ResumeRollout, RollBackService, RestartService))
        return kind(service_id=service.id)

    def _availability(self, view: View) -> Command:
        """Change the availability of a worker.

        Managers stay active, so that tasks always find a node.
        """
        if not self._workers:
            return RemoveStack(name=self._rng.choice(STACKS))
        return UpdateNode(
            node_id=NodeId(self._rng.choice(self._workers)),
            availability=self._rng.choice(tuple(Availability)),
        )

    def _stack(self, name: str) -> StackSpec:
        parts = self._rng.sample(("web", "db", "cron"), self._rng.randrange(1, 4))
        return StackSpec(name=name, services=tuple(self._service(name, part) for part in parts))

    def _service(self, stack: str, part: str) -> ServiceSpec:
        rng = self._rng
        return ServiceSpec(
            name=f"{stack}_{part}",
            stack=stack,
            mode=Mode.GLOBAL if rng.random() < 0.15 else Mode.REPLICATED,
            replicas=rng.randrange(MAX_REPLICAS + 1),
            max_unavailable=BUDGETS.get((stack, part)),
            update=self._policy(part),
            rollback=self._policy(part),
            task=TaskSpec(
                runtime=RuntimeKind.PROCESS,
                command=("run", f"v{rng.randrange(1, 4)}"),
                mounts=DATA if (stack, part) == KEEPS_DATA else (),
                stop_grace_period_s=rng.choice((0.5, 2.0)),
                restart=RestartPolicy(max_delay_s=2.0, reset_after_s=10.0),
                lost_after_s=rng.choice((None, 8.0)) if part != STARTS_FIRST else None,
                stop_after_s=rng.choice((None, 6.0)) if part == ONE_AT_MOST else None,
            ),
        )

    def _policy(self, part: str) -> UpdatePolicy:
        rng = self._rng
        order = UpdateOrder.START_FIRST if part == STARTS_FIRST else UpdateOrder.STOP_FIRST
        return UpdatePolicy(
            parallelism=rng.randrange(3),
            delay_s=rng.choice((0.0, 0.0, 1.5)),
            order=order,
            failure_action=rng.choice(tuple(FailureAction)),
            monitor_s=rng.choice((1.0, 5.0)),
            max_failure_ratio=rng.choice((0.0, 0.5)),
            healthy_deadline_s=rng.choice((10.0, 60.0)),
            progress_deadline_s=60.0,
            step=rng.random() < 0.1,
        )
