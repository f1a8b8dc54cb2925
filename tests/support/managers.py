"""Real managers in one process: real sockets, CURVE, journals on disk and elections; no agents.

`async with managers(tmp_path) as cluster:` gives three of them with short timeouts; each can be
stopped as if its process had been killed, and started again on the same directory.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from meshswarm.cli.main import main
from meshswarm.client import Client, connected
from meshswarm.cluster.log_clock import HostClocks
from meshswarm.cluster.manager_node import Identity, ManagerNode
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.formats.encryption.key_file import wrapping_key
from meshswarm.ids import ClientId, ClusterId
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.service import RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.node.leader_features import serve_features
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.commands import Command, PutService, encode_command
from meshswarm.store.log_entry import Request
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Table, View
from tests.support.patience import PATIENCE_S

FAST = ClusterSettings(
    heartbeat_ms=20,
    election_timeout_ms=200,
    beat_ms=100,
    liveness=LivenessPolicy(suspect_ms=300, down_ms=600),
    proposal_timeout_s=3.0,
    min_free_bytes=0,
    reserved_log_bytes=0,
)
"""Short enough for tests, long enough for a busy machine."""

OPS = keys.generate()
OPS_PEER = Peer(name="ops", role=PeerRole.CLIENT, public_key=OPS.public)
"""A client, for tests that run commands: `managers(tmp_path, clients=(OPS_PEER,))`."""


def idle_service(name: str) -> PutService:
    """A command whose only effect is a row."""
    task = TaskSpec(runtime=RuntimeKind.PROCESS, command=("sleep", "9"))
    return PutService(spec=ServiceSpec(name=name, replicas=0, task=task))


class Manager:
    """One manager: its keys and directory stay, its process comes and goes."""

    def __init__(self, name: str, directory: Path, cluster: Managers) -> None:
        self.name = name
        self.keys = keys.generate()
        self.address: str | None = None
        self.manager_node: ManagerNode | None = None
        self.as_of = (0, 0)
        """The entry of the log since which it knows the managers, from its last roster."""
        self.endpoint: Endpoint | None = None
        self._directory = directory
        self._cluster = cluster
        self._task: asyncio.Task[None] | None = None
        self._starts = 0
        self._proposed = 0
        self.known: Callable[[], list[Peer]] = cluster.peers
        """Whom it knows when it starts."""
        self.failure: Exception | None = None
        self.ahead_ms = 0
        """The error of its wall clock."""

    @property
    def peer(self) -> Peer:
        return Peer(
            name=self.name,
            role=PeerRole.MANAGER,
            public_key=self.keys.public,
            address=self.address,
        )

    @property
    def role(self) -> str:
        return self.manager_node.driver.core.status().role.value if self.manager_node else "stopped"

    @property
    def follows(self) -> bool:
        """Whether it hears a leader."""
        return (
            self.manager_node is not None
            and self.manager_node.driver.core.status().leader is not None
        )

    def has_members(self) -> bool:
        """Return whether its state names the members. If not, urge the leader to write them.

        A new cluster's leader takes up to a second for that. The entry would then come before,
        during or after a test, depending on the speed of the machine.
        """
        if self.manager_node and self.keys.id in self.manager_node.driver.feed.view.members:
            return True
        if (leader := self._cluster.leader) is not None:
            leader.manager_node.driver.feed.wake(Table.MEMBERS)
        return False

    async def run(self) -> None:
        self._starts += 1
        self.endpoint = endpoint = Endpoint(
            self.keys,
            name=self.name,
            incarnation=self._starts,
            listen=self.address or "127.0.0.1:0",
            peers=self._cluster.peers(),
        )
        async with endpoint.opened():
            self.address = endpoint.address
            await self._cluster.all_listen()
            endpoint.set_peers(self.known())
            identity = Identity(cluster_id=ClusterId("test"), node_id=self.keys.id, name=self.name)
            membership = Membership.of(self.known(), self._cluster.founders, as_of=self.as_of)
            settings = self._cluster.settings
            try:
                wrapping = wrapping_key(keys.raw(self.keys.secret))
                restored = ManagerNode.recover(
                    self._directory, identity, membership, settings, wrapping
                )
            except MeshswarmError as failure:
                self.failure = failure
                return
            clocks = HostClocks(wall_ms=lambda: now_ms() + self.ahead_ms, is_kept=lambda: False)
            self.manager_node = ManagerNode(
                identity, membership, endpoint, restored, settings, self.keys, clocks=clocks
            )
            serve_features(self.manager_node, endpoint)
            try:
                await self.manager_node.run()
            except ExceptionGroup as failure:
                self.failure = failure.exceptions[0]
            finally:
                self.manager_node = None

    async def stop(self) -> None:
        """End it without a hand-over, as a crash would."""
        assert self._task is not None
        self._task.cancel()
        await asyncio.wait([self._task])
        self._task = None

    async def propose(self, command: Command) -> Outcome:
        """Have the command carried out once by way of this manager, although leaders may change.

        Raises the error of a refusal. To see the answer without a leader, ask `manager_node`.
        """
        self._proposed += 1
        request = Request(client=ClientId(f"{self.name}-{self._proposed}"), sequence=1)
        encoded = encode_command(command)
        outcome = await _answered(
            lambda: self._manager_node.proposals.submit(encoded, request, self.name)
        )
        if outcome.error is not None:
            raise outcome.error
        return outcome

    async def read(self) -> View:
        """Return a view with everything acknowledged before, although leaders may change."""
        return await _answered(lambda: self._manager_node.proposals.read())

    @property
    def _manager_node(self) -> ManagerNode:
        assert self.manager_node is not None, f"{self.name} does not run: {self.failure}"
        return self.manager_node

    def start(self) -> None:
        self._task = self._cluster.tasks.create_task(self.run(), name=self.name)


class Managers:
    """The managers of one test."""

    def __init__(
        self,
        tmp_path: Path,
        count: int,
        settings: ClusterSettings,
        clients: tuple[Peer, ...],
        tasks: asyncio.TaskGroup,
    ) -> None:
        self.settings = settings
        self.tasks = tasks
        self.clients = clients
        self.members = [
            Manager(f"n{number}", tmp_path / f"n{number}", self) for number in range(1, count + 1)
        ]
        self._directory = tmp_path
        self.founders = [member.keys.id for member in self.members]
        self._listening = asyncio.Event()

    async def newcomer(self, name: str, *known: Manager) -> Manager:
        """One more manager, which runs and listens. The others do not know it yet. It knows all of
        them, or only those named."""
        manager = Manager(name, self._directory / name, self)
        if known:
            manager.known = lambda: [manager.peer, *(manager.peer for manager in known)]
        self.members.append(manager)
        manager.start()
        await until(lambda: manager.address is not None)
        return manager

    def peers(self) -> list[Peer]:
        return [*(member.peer for member in self.members), *self.clients]

    async def command(self, *arguments: str) -> int:
        """Run `meshswarm ARGUMENTS` in a thread of its own, as `OPS_PEER`; its exit code."""
        peers = [member.peer for member in self.members]

        @asynccontextmanager
        async def connect(_: Path | None) -> AsyncIterator[Client]:
            async with connected(OPS, name="ops", managers=peers) as client:
                yield client

        return await asyncio.to_thread(main, arguments, connect)

    async def all_listen(self) -> None:
        if all(member.address for member in self.members):
            self._listening.set()
        await self._listening.wait()

    @property
    def leader(self) -> Manager | None:
        """The leader that a majority follows, with the control loop's term begun."""
        leaders = [member for member in self.members if member.role == "Leader"]
        return leaders[0] if len(leaders) == 1 else None

    async def leads(self, *, not_: Manager | None = None) -> Manager:
        """The leader, as soon as there is one (other than `not_`) that has written the members."""
        await until(lambda: self.leader not in (None, not_) and self.leader.has_members())
        assert self.leader is not None
        return self.leader


async def _answered[T](ask: Callable[[], Awaitable[T]]) -> T:
    """Ask until there is a leader that answers, as clients do; fail after `PATIENCE_S`."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                return await ask()
            except Unavailable:
                await asyncio.sleep(0.02)


async def until(condition: Callable[[], bool]) -> None:
    """Return once the condition holds; fail after `PATIENCE_S`."""
    async with asyncio.timeout(PATIENCE_S):
        while not condition():  # noqa: ASYNC110 -- tests look from outside; nothing to be told by
            await asyncio.sleep(0.005)


@asynccontextmanager
async def managers(
    tmp_path: Path,
    count: int = 3,
    settings: ClusterSettings = FAST,
    clients: tuple[Peer, ...] = (),
) -> AsyncIterator[Managers]:
    """`count` running managers; all are stopped at the end."""
    async with asyncio.TaskGroup() as tasks:
        cluster = Managers(tmp_path, count, settings, clients, tasks)
        for member in cluster.members:
            member.start()
        try:
            yield cluster
        finally:
            for member in cluster.members:
                if member._task is not None:
                    await member.stop()
