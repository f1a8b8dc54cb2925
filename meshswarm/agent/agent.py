"""Provide the agent, which connects the parts of this package."""

import asyncio
import logging
import os
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import assert_never

from attrs import Factory, evolve, frozen

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.fence.host_fence import HostFence
from meshswarm.agent.fence.interface import Fence
from meshswarm.agent.fence.node_lease import NodeLease
from meshswarm.agent.files.file_store import FileStore
from meshswarm.agent.files.files_dir import FilesRoot, home_of
from meshswarm.agent.host_facts import SymptomReporter, describe
from meshswarm.agent.network.settings import NetworkSettings
from meshswarm.agent.network.traffic import Traffic
from meshswarm.agent.part_restarts import keep_up
from meshswarm.agent.probes.runner import ProbeRunner
from meshswarm.agent.reporter import Reporter
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.runtimes.process.runtime import ProcessRuntime, root_of
from meshswarm.agent.saved.state_file import EpochFile, MemoryFile, boot_ms
from meshswarm.agent.saved.state_keys import LockableKeys, StateKeys
from meshswarm.agent.serving.requests import PipeServer, serve_logs, serve_stats
from meshswarm.agent.session import Session
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.agent.statuses import is_fenced_unheard
from meshswarm.agent.supervisor import Supervisor
from meshswarm.agent.task_record import Probed, TaskRecord
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats.encryption.key_file import DataKey
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink, serve_call
from meshswarm.mesh.peers import Peer
from meshswarm.model.node import NodeDescription
from meshswarm.model.resources import DeviceOffer
from meshswarm.model.roster import Roster
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.network import trial
from meshswarm.pacing.wall_clock import now_ms as wall_ms
from meshswarm.store.assignments import AssignmentChange
lazy from meshswarm.agent.runtimes.docker.runtime import DockerRuntime

log = logging.getLogger(__name__)

RESOLVE_TIMEOUT_S = 1.0
"""How long to wait for a manager's host name. The node's description leaves out names that are not
resolved by then."""

RETRY_LOCK_S = 60.0
"""The time after which the agent tries again to lock its data."""

Work = Callable[[], Coroutine[object, object, None]]
"""A part of a node that runs until it is cancelled."""


class Agent:
    """Runs a node's tasks. Create it before the endpoint is opened, since it registers handlers.

    `managers` are all managers of the cluster, including this node if it is one. `data_dir` belongs
    to the agent alone. `runtimes` replaces the runtimes from the settings, for tests;
    `surroundings` replaces the host, for the simulator. `on_roster` is called with this node's role
    and the managers, at first and after each change. `wrapping` encrypts the agent's data keys;
    without it, the agent saves its state without encryption. Without `network`, tasks reach only
    those of their own node.

    The features use its public attributes, and add to `parts` and `describers` before it runs
    (`node.agent_features`).
    """

    def __init__(
        self,
        endpoint: Endpoint,
        settings: AgentSettings,
        identity: AgentIdentity,
        managers: Sequence[Peer],
        data_dir: Path,
        runtimes: Sequence[Runtime] | None = None,
        surroundings: Surroundings | None = None,
        on_roster: Callable[[Roster], None] | None = None,
        wrapping: DataKey | None = None,
        network: NetworkSettings | None = None,
    ) -> None:
        host = self.host = surroundings or Surroundings()
        self._lockable: LockableKeys | None = None
        self._is_locked: bool | None = None
        self._has_roster = asyncio.Event()
        self.settings, self.identity, self.data_dir = settings, identity, data_dir
        root = self.files_root = FilesRoot(home_of(settings.files_dir), identity.node_id)
        keys = StateKeys()
        if wrapping is not None:
            keys = self._lockable = LockableKeys(data_dir, wrapping, root)
        self.space = DiskSpace(settings, identity.name, data_dir)
        fence = host.fence
        if runtimes is None:
            fence = fence or HostFence(data_dir, _engine_of(settings), root.permits)
            runtimes = make_runtimes(settings, identity, data_dir, root, keys)
        self.runtimes = {runtime.kind: runtime for runtime in runtimes}
        self.endpoint = endpoint
        self._ways = [peer.address for peer in managers if peer.address is not None]
        memory = MemoryFile(data_dir / "state.cbor", identity.cluster_id, identity.node_id, keys)
        self._disk = host.calls("agent contact", 1)
        self._contact = NodeLease(data_dir / "contact", host.boot_ms, self._disk)
        self._lease = self._contact.lease
        self.traffic = self._traffic_of(network, settings, identity, data_dir) if network else None
        self.session = Session(
            endpoint,
            identity,
            settings,
            managers,
            self._describe,
            self._assigned,
            self._lease,
            EpochFile(data_dir / "epoch"),
            boot_ms=host.boot_ms,
            rng=host.rng,
            on_roster=self._take_roster if on_roster or wrapping else None,
            follow_routes=self.traffic.stream.follow if self.traffic else None,
        )
        self.record_watchers: list[Callable[[TaskRecord], None]] = []
        self._on_roster = on_roster
        self._reporter = Reporter(identity.node_id, self.session.propose, host.rng)
        self._prober = ProbeRunner(self.runtimes, self._probed)
        self.supervisor = Supervisor(
            self.runtimes,
            memory,
            self._reporter.say,
            FileStore(root, self.session.fetch, host.calls, identity.name),
            host.wall_ms,
            alone_ms=lambda: self._lease.alone_ms(host.boot_ms()),
            on_record=self._look,
            calls=host.calls,
            traffic=self.traffic,
        )
        self._serve()
        self._open_to_features()
        self._add_fence(fence)

    def _open_to_features(self) -> None:
        self.symptoms = SymptomReporter(self.identity, self.session.propose)
        self.symptoms.on_change = self.session.describe_again
        if (docker := self.runtimes.get(RuntimeKind.DOCKER)) is not None:
            self.symptoms.sources.append(lambda: docker.board.condition)
        if self.traffic is not None:
            self.symptoms.of_links = self.traffic.symptoms
        self.parts = self._own_parts()
        """The work that `run` keeps going, by name."""
        self.describers: list[Callable[[NodeDescription], Awaitable[NodeDescription]]] = []
        """Functions that add their facts to each description of the node."""
        self.before_shutdown: list[Work] = []
        self.before_removal: list[Work] = []
        """Work that must end before the host shuts down, and before a removed node stops."""
        self.before_absence: list[Work] = []
        """Work that must end before the node stops while its tasks run on."""

    def _add_fence(self, fence: Fence | None) -> None:
        self.session.before_registering = self._contact.before_registering
        if fence is not None:
            renewals = self._contact.renewals(fence, self.supervisor, self.runtime_of)
            self.supervisor.renewals, self.parts["fence"] = renewals, renewals.run
            self._prober.was_held = renewals.was_held
            for runtime in self.runtimes.values():
                runtime.board.before_step = renewals.before_step

    def _own_parts(self) -> dict[str, Work]:
        parts: dict[str, Work] = {
            "supervisor": self.supervisor.run,
            "reporter": self._reporter.run,
            "session": self.session.run,
            "contact": partial(self._contact.keep_saved, lambda: self.supervisor.has_leases),
            "prober": self._prober.run,
            "lock": self._follow_lock,
            "symptoms": self.symptoms.run,
        }
        return parts if self.traffic is None else parts | {"network": self.traffic.run}

    def _serve(self) -> None:
        serve_logs(self.endpoint, self.runtime_of, self.settings.log_bytes_max)
        serve_stats(self.endpoint, self.runtimes.values(), self.data_dir)
        if self.traffic is not None:
            serve_call(self.endpoint, trial.METHOD, self.traffic.try_overlay)
            serve_call(self.endpoint, trial.ROUND_TRIPS, self.traffic.round_trips)
        for runtime in self.runtimes.values():
            runtime.board.spec_of = self._spec_of
            if self.traffic is not None:
                runtime.board.sharing_names = self.traffic.sharing_names
                runtime.board.expecting = self.traffic.newcomers.expecting
        self._pipes = PipeServer(self.endpoint, self.runtime_of)
        # Only the real Docker runtime has this part, and importing its class would load the SDK.
        if registries := getattr(self.runtimes.get(RuntimeKind.DOCKER), "registries", None):
            registries.serve(self.endpoint, lambda: self.session.link)

    def _traffic_of(
        self, network: NetworkSettings, settings: AgentSettings, me: AgentIdentity, data_dir: Path
    ) -> Traffic:
        engine = _engine_of(settings)
        return Traffic(network, me, data_dir, engine, lambda: self.session.describe_again())

    @property
    def records(self) -> Mapping[TaskId, TaskRecord]:
        """Return the record of each task of this node."""
        return self.supervisor.records

    @property
    def manager(self) -> Peer | None:
        """Return the manager that serves this node; None between sessions."""
        return self.session.manager

    def fenced_services(self) -> list[str]:
        """Return the services whose leases have run out here, if no manager has learned that."""
        contact_ms = self.host.wall_ms() - self.supervisor.alone_ms()
        fence, names = self.supervisor.renewals, set[str]()
        for record in self.records.values():
            is_cut = fence is not None and fence.is_cut(record)
            if record.assignment and is_fenced_unheard(record, contact_ms, is_cut=is_cut):
                names.add(record.assignment.task.service_name)
        return sorted(names)

    async def run(self) -> None:
        """Work until cancelled. All containers and processes then keep running.

        If a part fails, the error is logged and the part starts again. The other parts and the node
        go on.

        :raises Conflict: if the cluster refuses this node for good.
        """
        async with asyncio.TaskGroup() as group:
            for name, work in self.parts.items():
                kept_up = keep_up(f"agent {name}", work, fatal=(Conflict,))
                group.create_task(kept_up, name=f"agent {name}")

    def _take_roster(self, roster: Roster) -> None:
        self._is_locked = roster.is_locked
        self._has_roster.set()
        if self._on_roster is not None:
            self._on_roster(roster)

    async def _follow_lock(self) -> None:
        """Keep the saved files of this agent locked while the cluster is locked."""
        while True:
            await self._has_roster.wait()
            self._has_roster.clear()
            keys, is_locked = self._lockable, self._is_locked
            if keys is not None and is_locked is not None:
                try:
                    await self._disk.finish(partial(keys.follow, is_locked=is_locked))
                except (OSError, RuntimeFailure) as error:
                    log.warning("cannot lock what this agent has saved: %s", error)
                    await asyncio.sleep(RETRY_LOCK_S)
                    self._has_roster.set()

    async def announce_restart(self, restart_ms: int, timeout_s: float) -> None:
        """Ask the cluster, before stopping, to leave this node's tasks alone for `restart_ms`."""
        try:
            async with asyncio.timeout(timeout_s):
                await self.session.announce_restart(restart_ms)
        except (TimeoutError, MeshswarmError) as error:
            log.warning("stopping without an announcement: %s", str(error) or "no answer")
            return
        if self.supervisor.has_leases:
            await self._contact.extended()
        log.info("announced a restart within=%gs", restart_ms / 1_000)

    async def reach(self, node_id: NodeId) -> NodeLink:
        """Return the way to a node's agent. Raises `Unavailable`."""
        return await self.session.reach(node_id)

    async def leave(self) -> list[str]:
        """Take this node out of the cluster, as `Session.leave` does. Its tasks move first."""
        return await self.session.leave()

    async def stop_tasks(self, timeout_s: float) -> None:
        """Stop and remove all tasks, since this node no longer belongs to the cluster."""
        try:
            async with asyncio.timeout(timeout_s):
                await self.supervisor.end_all()
                # The regular sweep would come too late. Only the real Docker runtime has networks.
                if sweep := getattr(self.runtimes.get(RuntimeKind.DOCKER), "sweep_networks", None):
                    await sweep()
        except TimeoutError:
            log.warning("%d tasks do not stop, and are left alone", len(self.records))
        except RuntimeFailure as failure:
            log.warning("cannot remove the networks of the tasks: %s", failure.message)
        if self.traffic is not None:
            await self.traffic.leave()

    def _look(self, record: TaskRecord) -> None:
        self._prober.look(record)
        for watcher in self.record_watchers:
            watcher(record)
        if self.supervisor.renewals is not None:
            self.supervisor.renewals.look(record)
        if self.traffic is not None:
            self.traffic.look(record)

    def _assigned(self, change: AssignmentChange) -> None:
        self.supervisor.assign(change)
        for runtime in self.runtimes.values() if change.full or change.retained is not None else ():
            runtime.board.retained = frozenset(change.retained or ())
        groups = self.supervisor.volume_groups
        if groups is not None and (change.full or change.volume_groups is not None):
            groups.take(change.volume_groups or ())

    def _probed(self, task_id: TaskId, said: Probed) -> None:
        self.supervisor.probed(task_id, said)

    async def _describe(self) -> NodeDescription:
        ways = [await self.endpoint.resolved(way, RESOLVE_TIMEOUT_S) for way in self._ways]
        found = [way for way in ways if way is not None]
        facts = await self.host.describe(self.runtimes.values(), self.settings.devices, found)
        if self.traffic is not None:
            facts = evolve(facts, wire=await self.traffic.wire(facts.addresses))
        for described in self.describers:
            facts = await described(facts)
        return evolve(facts, forbidden=self.settings.forbid, is_witness=self.identity.is_witness)

    def _spec_of(self, task_id: TaskId) -> TaskSpec | None:
        record = self.supervisor.records.get(task_id)
        return record.assignment.spec if record and record.assignment else None

    def runtime_of(self, task_id: TaskId) -> Runtime | None:
        """Return the runtime that has the task; None if no runtime has it."""
        for runtime in self.runtimes.values():
            if runtime.board.look(task_id) is not None:
                return runtime
        return None


def _engine_of(settings: AgentSettings) -> str:
    return settings.docker_host or os.environ.get("DOCKER_HOST", "")


def make_runtimes(
    settings: AgentSettings,
    identity: AgentIdentity,
    data_dir: Path,
    files: FilesRoot,
    keys: StateKeys,
) -> tuple[Runtime, ...]:
    """Return the runtimes that the settings name. Docker's library is loaded only if one of them
    needs it."""
    made: list[Runtime] = []
    for kind in settings.runtimes:
        match kind:
            case RuntimeKind.PROCESS:
                made.append(
                    ProcessRuntime(
                        root_of(data_dir),
                        cluster_id=identity.cluster_id,
                        node_id=identity.node_id,
                        node_name=identity.name,
                        log_bytes=settings.log_bytes_max,
                        files=files,
                        keys=keys,
                    )
                )
            case RuntimeKind.DOCKER:
                made.append(
                    DockerRuntime(
                        cluster_id=identity.cluster_id,
                        node_id=identity.node_id,
                        node_name=identity.name,
                        host=settings.docker_host,
                        forbidden=settings.forbid,
                        folders_file=data_dir / "folders.json",
                        parallel=settings.max_parallel_starts,
                        log_bytes=settings.log_bytes_max,
                        files=files,
                    )
                )
            case _:
                assert_never(kind)
    return tuple(made)


Describe = Callable[
    [Iterable[Runtime], tuple[DeviceOffer, ...], Iterable[str]], Awaitable[NodeDescription]
]


@frozen(kw_only=True)
class Surroundings:
    """The clocks, random numbers and threads that an agent uses, and the description of its host.

    The simulator replaces them.
    """

    wall_ms: Callable[[], int] = wall_ms
    boot_ms: Callable[[], int] = boot_ms
    """Milliseconds since the host was booted; nobody sets this clock."""
    rng: random.Random = Factory(random.Random)
    calls: Callable[[str, int], Calls] = Calls
    """Makes a group of threads for blocking calls, from its name and its size."""
    describe: Describe = describe
    fence: Fence | None = None
    """Replaces the host's watchdog. An agent whose runtimes are replaced has no other fence."""
