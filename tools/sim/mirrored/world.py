"""Give each host a mirror process, and let tasks write and flush through it all the time."""

import random
from collections.abc import Callable
from functools import partial

from meshswarm.agent.task_record import Exit, Start
from meshswarm.features.standby.agent.mirror.messages import VolumeState
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host, Shape
from meshswarm.forecast.ideal_agent import Verb
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.network import Wire
from meshswarm.model.node import NodeState
from tools.sim.endpoint import SimEndpoint
from tools.sim.mirrored.ledger import MirrorLedger
from tools.sim.mirrored.pool import SimMirrors
from tools.sim.mirrored.process import LiveMount, MirroredHost, Overlay
from tools.sim.network import Destination
from tools.sim.process import Process, SharedParts
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.world import StandbyWorld

SYNCED_SHARE = 0.7
"""The share of the writes that a flush follows."""


class MirroredWorld(StandbyWorld):
    """A world whose volume groups are mirrored."""

    ledger: MirrorLedger
    LEDGER = MirrorLedger

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        self._notices_cuts = rng.random() < 0.5
        """Whether a primary finds out that it is cut off, and then withdraws no standby."""
        super().__init__(rng, shape, listener)

    def _host(self, name: str) -> Host:
        host = self.standby_hosts[super()._host(name).id]
        host.wire = Wire(address=f"192.168.0.{len(self.standby_hosts)}", pool="10.32.0.0/12")
        return host

    def _shared_parts(self, destinations: dict[str, Destination[SimEndpoint]]) -> SharedParts:
        parts, ledger = super()._shared_parts(destinations), self.ledger
        self.overlay = Overlay(self.post, ledger.journal, ledger.flushed, ledger.pools)
        for host in self.standby_hosts.values():
            ledger.pools[host.id] = MirroredHost(host, self.overlay)
        return parts

    def mirrors_of(self, host: StandbyHost, loop: EventLoop, rng: random.Random) -> SimMirrors:
        """Return the link of a new process to its host's mirror process."""
        mirrors = SimMirrors(self.overlay.hosts[host.id], loop, rng)
        self.agents[host.id].symptoms.sources.append(mirrors.condition)
        return mirrors

    def _new_process(
        self, host: Host, loop: EventLoop, failed: Callable[[Exception], None]
    ) -> Process:
        process = super()._new_process(host, loop, failed)
        if self._notices_cuts:
            self.keepers[host.id]._mirrored.is_cut_off = partial(self._is_cut_off, host.id)
        return process

    async def _is_cut_off(self, node_id: NodeId) -> bool:
        nodes = self.ledger.view.nodes.values()
        up = [node.id for node in nodes if node.id != node_id and node.state is not NodeState.DOWN]
        return len(up) > 1 and all(self.overlay.is_cut(node_id, other) for other in up)

    def start(self, node_id: NodeId) -> None:
        """Start the node's process, and its host if that is off."""
        self.overlay.hosts[node_id].is_on = True
        super().start(node_id)

    def kill(self, node_id: NodeId, *, power: bool = False) -> None:
        """End the node's process. With `power`, its mirror process ends too."""
        if power:
            self.overlay.hosts[node_id].is_on = False
            self.overlay.hosts[node_id].kill(power=True)
            self.ledger.copies_on(self.standby_hosts[node_id])  # checks what the cut has left
        super().kill(node_id, power=power)

    def carrying_out(self, node_id: NodeId, task_id: TaskId, step: Verb) -> None:
        """Give a task that starts the present mounts. Without them, its start fails."""
        host = self.standby_hosts[node_id]
        for name in host.volumes_of(task_id) if isinstance(step, Start) else ():
            if name not in host.storage.shown:
                host.storage.plain.setdefault(name, ())
                continue
            if host.storage.old_data_of(name) is not None:
                continue
            group = self.overlay.hosts[node_id].groups.get(host.storage.shown[name])
            if group and group.mount and group.mount.state is VolumeState.MOUNTED:
                self.ledger.mounts[task_id, name] = group.mount
            else:
                self.clock.after(0, partial(self._fail_start, host, task_id))
        super().carrying_out(node_id, task_id, step)

    def _fail_start(self, host: StandbyHost, task_id: TaskId) -> None:
        if task_id in host.running():
            host.runtime.end(task_id, Exit(code=1))

    def _write(self) -> None:
        """Let each task write, also one that is cut off. A task waits for its last flush."""
        ledger, written = self.ledger, dict[LiveMount, None]()
        for host in self.standby_hosts.values():
            places = {
                name: (ledger.place_of(host, task_id, name), ledger.mounts.get((task_id, name)))
                for task_id in host.running()
                for name in host.volumes_of(task_id)
            }
            served = {name for task_id in host.answering() for name in host.volumes_of(task_id)}
            for name, (place, mount) in places.items():
                if place is not None and not (mount and mount.is_busy):
                    place[name] = (*place.get(name, ()), self.clock.now_ms)
                    if name not in served:
                        ledger.unheard.add((name, self.clock.now_ms))
                    if mount is not None:
                        written[mount] = None
                    elif name in served or place is host.storage.plain:
                        ledger.confirmed[name] = place[name]
        for mount in written:
            mount.commit((lambda _: None) if self.rng.random() < SYNCED_SHARE else None)
        ledger.check_answering()
