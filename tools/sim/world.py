"""A simulated cluster: its hosts, managers, agents and users, and what can be done to them."""

import gc
import random
import shutil
import tempfile
import weakref
from collections.abc import Callable, Iterable, Mapping
from itertools import combinations
from pathlib import Path

from meshswarm.errors import Denied
from meshswarm.forecast.clock import Clock, EventLoop, Violation, describe
from meshswarm.forecast.disk import Disk
from meshswarm.forecast.hosts import TICK_MS, Host, Shape
from meshswarm.forecast.trace import Listener, Trace
from meshswarm.ids import Index, NodeId
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.raft.quorum import majority_of
from meshswarm.raft.types import ConfState, Role
from tools.sim.checkers.clocks import time_faults
from tools.sim.checkers.control import slot_faults
from tools.sim.checkers.history import RequestHistory
from tools.sim.checkers.raft import RaftChecker
from tools.sim.checkers.register_history import RegisterHistory
from tools.sim.checkers.state import Checkers, StateChecker, TaskChecker
from tools.sim.clients import Caller, User
from tools.sim.endpoint import SimEndpoint
from tools.sim.network import Destination, Network
from tools.sim.process import Process, SharedParts
from tools.sim.register_clients import RegisterClient

MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
"""The directory for a world's few real files, in memory if possible."""


class World:
    """All parts of one simulated cluster, and the only source of random numbers."""

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        self.rng, self.shape = rng, shape
        self.clock = Clock()
        self.trace = Trace(self.clock, listener)
        self.network = Network(self.clock, rng, self.trace)
        self._directory = Path(tempfile.mkdtemp(prefix="meshswarm-sim-", dir=MEMORY))
        weakref.finalize(self, shutil.rmtree, self._directory, ignore_errors=True)
        self.hosts = {NodeId(name): self._host(name) for name in shape.node_ids}
        states = StateChecker()
        founders = tuple(NodeId(name) for name in shape.founder_ids)
        self.checkers = Checkers(
            RaftChecker([(Index(0), ConfState(founders, has_founders=True))]),
            states,
            TaskChecker(self.hosts, lambda: states.newest),
            RequestHistory(),
            RegisterHistory(),
        )
        destinations: dict[str, Destination[SimEndpoint]] = {
            name: Destination(name) for name in shape.node_ids
        }
        self.shared = self._shared_parts(destinations)
        self._processes: dict[NodeId, Process] = {}
        self.removed: set[NodeId] = set()
        """Managers that were removed from the cluster. Their processes have ended and don't start
        again."""
        for node_id in self.hosts:
            self.start(node_id)
        self.operator = self.caller("operator")
        """Changes who is a manager."""
        self.operator_is_busy = False
        self.asked_managers: list[frozenset[NodeId]] = []
        """The managers that the operator has asked for, newest last. Each of these sets may become
        Raft's membership, since a change may be carried out late."""
        self.users = [self._user(name) for name in shape.client_ids]

    def _shared_parts(self, destinations: dict[str, Destination[SimEndpoint]]) -> SharedParts:
        return SharedParts(
            network=self.network,
            destinations=destinations,
            shape=self.shape,
            checkers=self.checkers,
        )

    def caller(self, name: str) -> Caller:
        """Return a new client that sends only the requests of its caller."""
        return Caller(name, EventLoop(self.clock), self.shared, random.Random(name))

    def _user(self, name: str) -> User | RegisterClient:
        rng = random.Random(self.rng.getrandbits(64))
        caller = Caller(name, EventLoop(self.clock), self.shared, rng)
        return (RegisterClient if self.shape.is_bare else User)(caller, self.shared, rng)

    def _host(self, name: str) -> Host:
        is_manager = name in self.shape.manager_ids
        (self._directory / name).mkdir()
        return Host(
            id=NodeId(name),
            role=NodeRole.MANAGER if is_manager else NodeRole.WORKER,
            clock=self.clock,
            rng=self.rng,
            disk=Disk(self.rng, self._directory / name),
            skew_ms=self.rng.randrange(-self.shape.skew_ms, self.shape.skew_ms + 1),
            tick_ms=TICK_MS + self.rng.randrange(-self.shape.drift_ms, self.shape.drift_ms + 1),
        )

    # --- what can be done ---------------------------------------------------------------------

    def start(self, node_id: NodeId) -> None:
        """Start the node's process, unless the node was removed from the cluster."""
        host = self.hosts[node_id]
        assert host.loop is None, f"{node_id} runs already"
        if node_id in self.removed:
            return
        loop = host.loop = EventLoop(self.clock)
        host.incarnation += 1
        loop.run(lambda: self._begin(host, loop))

    def _begin(self, host: Host, loop: EventLoop) -> None:
        def failed(error: Exception) -> None:
            self.clock.after(0, self._failed, None, host, loop, error)

        process = self._new_process(host, loop, failed)
        self._processes[host.id] = process
        self.shared.destinations[host.id].open(loop, process.endpoint)

    def _new_process(
        self, host: Host, loop: EventLoop, failed: Callable[[Exception], None]
    ) -> Process:
        return Process(host, loop, self.shared, failed)

    def _failed(self, host: Host, loop: EventLoop, error: Exception) -> None:
        """Handle the end of a process.

        Allowed reasons are a failed disk and removal from the cluster.
        """
        if host.loop is not loop:
            return
        if host.disk.is_failing:
            self.trace.log("failure", f"the disk of {host.id} refuses")
        elif isinstance(error, BaseExceptionGroup) and error.subgroup(Denied):
            self.trace.log("removal", f"{host.id} is no member any more, and ends")
            self.removed.add(host.id)
        else:
            raise Violation(f"{host.id} ends: {describe(error)}") from error
        self.kill(host.id)

    def kill(self, node_id: NodeId, *, power: bool = False) -> None:
        """End the node's process, as `kill -9` does.

        With `power`, all tasks of the host end too.
        """
        host = self.hosts[node_id]
        assert host.loop is not None, f"{node_id} does not run"
        with host.keeping_files():
            host.loop.end(silently=power)
        host.loop = None
        host.disk.crash()
        self.shared.destinations[node_id].close()
        gone = self._processes.pop(node_id).endpoint.peer
        if power:
            host.lose_power()
            # This file has a time since boot, which a reboot makes useless.
            (host.data_dir / "contact").unlink(missing_ok=True)
        for process in self._processes.values():
            process.endpoint.lost(gone, silently=power)

    def end(self) -> None:
        """End all processes and delete the files."""
        self.clock.end()
        shutil.rmtree(self._directory, ignore_errors=True)
        gc.collect()  # frozen objects are collected late otherwise, after hundreds of worlds

    # --- what can be seen ---------------------------------------------------------------------

    def managers(self) -> list[Process]:
        """Return the processes of all running managers."""
        return [process for process in self._processes.values() if process.manager is not None]

    def has_sound_quorum(
        self,
        without: Iterable[NodeId] = (),
        *,
        also: frozenset[NodeId] | None = None,
        founders: bool = False,
    ) -> bool:
        """Return whether enough voters have a complete log, not counting the nodes in `without`.

        Faults must never go beyond this: nothing can restore what a quorum has lost. It must be
        true for each membership that may be in force, and for those on the way to the managers
        that the operator wants, or to `also`. `founders` adds the first membership, which a wiped
        node assumes.
        """
        lost = set(without)
        disks = {node: host.disk for node, host in self.hosts.items() if node not in lost}
        sound = {node for node, disk in disks.items() if disk.is_whole}
        confs = self.checkers.raft.possible_confs()
        if founders:
            confs.append(ConfState(tuple(NodeId(name) for name in self.shape.founder_ids)))
        voters = {frozenset(conf.voters) for conf in confs}
        for wanted in (*self._wanted(), *([also] if also is not None else [])):
            voters |= {step for conf in confs for step in steps(frozenset(conf.voters), wanted)}
        return all(len(sound & some) >= majority_of(len(some)) for some in voters)

    def can_become(self, managers: frozenset[NodeId]) -> bool:
        """Return whether a sound quorum remains while these nodes become the managers."""
        return self.has_sound_quorum(also=managers)

    def _wanted(self) -> list[frozenset[NodeId]]:
        """Return the sets of managers that the leader may be working towards."""
        rows = self.checkers.states.newest.members
        if not rows:
            return self.asked_managers
        if not self.operator_is_busy:
            self.asked_managers.clear()
        return [wanted_managers(rows), *self.asked_managers]

    def unsettled(self, dead: Iterable[NodeId] = ()) -> list[str]:
        """Return what still differs from what users asked for; empty if the cluster has settled.

        Nodes in `dead` are expected to be down.
        """
        rows = self.checkers.states.newest.members
        removed = {member.id for member in rows.values() if member.is_removed}
        gone = {*dead, *self.removed, *removed}
        alive = [node for node in self.hosts if node not in gone]
        found = self._consensus_faults() + self._member_faults(gone)
        found += [f"{user.id} waits for an answer" for user in self.users if user.is_busy]
        if found := found or self._time_faults():
            return found
        if self.shape.is_bare:
            return []
        view = self.checkers.states.newest
        for node in self.hosts:
            row = view.nodes.get(node)
            if row is None and node in removed:
                continue
            if node not in alive and not self.checkers.states.knew(node):
                continue  # it died before any leader knew of it
            wanted = NodeState.READY if node in alive else NodeState.DOWN
            if row is None or row.state is not wanted:
                found.append(f"{node} is {row.state.value if row else 'not known'}")
        found += self.checkers.history.differs_from(view)
        found += slot_faults(view, alive)
        found += self.checkers.jobs.unsettled(view)
        return found + self.checkers.tasks.leftovers(alive)

    def _member_faults(self, gone: set[NodeId]) -> list[str]:
        """Return which managers do not have the role that they should have. A manager that is gone
        cannot copy the log, and so does not vote."""
        rows = self.checkers.states.newest.members
        if not rows:
            return []
        wanted, voters = wanted_managers(rows), set(self.checkers.raft.conf.voters)
        late = sorted(wanted - gone - voters)
        stay = sorted(voters - wanted)
        return [f"{node} does not vote yet" for node in late] + [f"{node} votes" for node in stay]

    def _time_faults(self) -> list[str]:
        voters = self.checkers.raft.conf.voters
        clocks_ms = [manager.host.wall_ms() for manager in self.managers() if manager.id in voters]
        leader = next(
            manager.manager for manager in self.managers() if manager.manager and manager.leads
        )
        return time_faults(leader.proposals.log_time_ms(), clocks_ms, len(voters))

    def _consensus_faults(self) -> list[str]:
        members = self.checkers.raft.conf.members
        statuses = [
            manager.driver.core.status() for manager in self.managers() if manager.id in members
        ]
        leaders = [status for status in statuses if status.role is Role.LEADER]
        if len(leaders) != 1:
            return [f"{len(leaders)} leaders"]
        wanted = (leaders[0].id, leaders[0].term, leaders[0].last_index)
        return [
            f"{status.id} is at {status.commit} of {status.last_index} in term {status.term}"
            for status in statuses
            if (status.leader, status.term, status.applied) != wanted
        ]


def wanted_managers(members: Mapping[NodeId, Member]) -> frozenset[NodeId]:
    """Return the members that are to vote."""
    return frozenset(
        member.id
        for member in members.values()
        if member.role is MemberRole.MANAGER and not (member.leaves or member.is_removed)
    )


def steps(voters: frozenset[NodeId], wanted: frozenset[NodeId]) -> set[frozenset[NodeId]]:
    """Return all sets of voters that there may be on the way from `voters` to `wanted`."""
    differing = sorted(voters ^ wanted)
    changes = (some for size in range(len(differing) + 1) for some in combinations(differing, size))
    return {voters ^ frozenset(some) for some in changes} - {frozenset()}
