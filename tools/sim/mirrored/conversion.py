"""Begin with a volume group of release 0.6, and convert it while the faults go on."""

import random
from collections.abc import Callable, Iterable, Iterator

from attrs import evolve

from meshswarm.control.standby.wanted import volumes_in
from meshswarm.features.standby.mirror.frames import image_name
from meshswarm.forecast.clock import EventLoop, Violation
from meshswarm.forecast.hosts import Shape
from meshswarm.forecast.trace import Listener
from meshswarm.ids import TaskId
from meshswarm.model.volume_group import (
    Change,
    TakeoverKind,
    VolumeGroup,
    snapshot_name,
)
from meshswarm.store.commands import Command, PutService
from meshswarm.store.topics.volume_groups import (
    ConvertVolumeGroup,
    KeepSnapshot,
    SetStandbys,
    ShapeVolumeGroup,
)
from meshswarm.store.view import Key, View
from tools.sim.mirrored.casts import MirrorFaults, MirrorUser
from tools.sim.mirrored.ledger import MirrorLedger
from tools.sim.mirrored.process import LiveMount
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.standby.faults import Fault
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.run import Cast
from tools.sim.standby.storage import Data
from tools.sim.standby.users import LOOK_MS

OLD = "old"
"""The id of the volume group of release 0.6."""


class ConversionLedger(MirrorLedger):
    """Also knows the old pool, in which each write is durable at once."""

    def place_of(self, host: StandbyHost, task_id: TaskId, name: str) -> Data | None:
        """Return the data that a task changes by writing to a volume; None if it gets errors."""
        live = host.storage.old_data_of(name)
        if live is None or (task_id, name) in self.mounts:
            return super().place_of(host, task_id, name)
        if (row := self.view.volume_sets.get(OLD)) and row.mirror and task_id in host.answering():
            raise Violation(f"{name} answers from the old pool after its conversion")
        return live.data

    def flushed(self, mount: LiveMount, data: Data) -> None:
        """Note an answered flush, unless its image is only being filled."""
        row = self.view.volume_sets.get(mount.group.id)
        if row and row.mirror and mount.epoch >= row.mirror.converted_epoch:
            super().flushed(mount, data)

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry."""
        super().entry(before, after, changed)
        old, new = before.volume_sets.get(OLD), after.volume_sets.get(OLD)
        if old and new and old.mirror is None and new.mirror is not None:
            self._trace.log("conversion done", f"with {len(new.kept)} snapshots")
            self._check_converted(old, new)
        elif old and new and old.conversion and not new.conversion:
            self._trace.log("conversion given up", new.failure)

    def _check_converted(self, old: VolumeGroup, new: VolumeGroup) -> None:
        host = self._hosts[new.primary]
        if not has_same(self._data(host.id, OLD), host.storage.live[OLD].data):
            raise Violation(f"the converted image on {host.id} differs from the old data")
        positions = {kept.name: kept.position for kept in new.kept}
        for kept in (kept for kept in old.kept if kept.is_taken):
            copy = self._data(host.id, OLD, image_name(positions.get(kept.name, 0)))
            if not has_same(copy, host.storage.snapshots[OLD][kept.name]):
                raise Violation(f"the conversion has lost the snapshot {kept.name}")

    def _base_of(self, row: VolumeGroup) -> Data:
        if row.mirror is not None:
            return super()._base_of(row)
        return self._hosts[row.primary].storage.base_of(row.id, row.base) or {}

    def _retained(self) -> Iterator[tuple[tuple[str, int | str], Data]]:
        yield from super()._retained()
        for storage in (host.storage for host in self._hosts.values()):
            yield from (((live.group_id, live.epoch), live.data) for live in storage.retained_data)
            yield from storage.retained.items()

    def unsettled(self) -> Iterator[str]:
        """Yield what is not whole yet."""
        yield from super().unsettled()
        row = self.view.volume_sets.get(OLD)
        for host in self._hosts.values() if row and row.mirror else ():
            has_old = OLD in host.storage.live or host.storage.snapshots.get(OLD)
            if has_old:
                yield f"{host.id} still has data in its old pool"


def has_same(one: Data, other: Data) -> bool:
    """Return whether both have the same writes."""
    return all(one.get(name, ()) == other.get(name, ()) for name in one.keys() | other.keys())


class ConversionWorld(MirroredWorld):
    """A world whose user converts nothing until it `is_upgraded`."""

    LEDGER = ConversionLedger

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        super().__init__(rng, shape, listener)
        self.is_upgraded = False

    def _write(self) -> None:
        super()._write()
        for host in self.standby_hosts.values():
            for live in host.storage.live.values():
                live.sync()


class ConvertingUser(MirrorUser):
    """Leaves `db` as release 0.6 did, and asks for its conversion until that has ended."""

    _world: ConversionWorld
    _has_old_group = False

    async def _use(self, loop: EventLoop) -> None:
        await self._make_old_group(loop)
        self._has_old_group = True
        await super()._use(loop)

    async def _until(self, loop: EventLoop, holds: Callable[[View], object]) -> None:
        while not holds(self._world.ledger.view):
            await loop.sleep(LOOK_MS)

    async def _as_leader(self, loop: EventLoop, command: Command) -> None:
        """Propose a command that only the leader may send."""
        (leader,) = (process for process in self._world.managers() if process.leads)
        assert leader.manager is not None, "a leader is a manager"
        proposals = leader.manager.proposals

        async def propose() -> None:
            await proposals.propose(command)

        proposal = leader.loop.start_task(propose())
        await self._until(loop, lambda _: proposal.done())
        proposal.result()

    async def _make_old_group(self, loop: EventLoop) -> None:
        world, rng, spec = self._world, self._rng, self.specs["db"]
        assert spec.standby is not None, "the database begins with a standby"
        await self._until(loop, super().next_chore)  # all nodes are ready
        able = [host for host in world.standby_hosts.values() if host.storage.has_pool]
        primary, standby = rng.sample(able, 2)
        changes = dict.fromkeys(sorted(volumes_in(spec, 1)), Change.CREATE)
        shape = ShapeVolumeGroup(id=OLD, node_id=primary.id, policy=spec.standby, services=("db",))
        await self._as_leader(loop, evolve(shape, changes=changes))
        await self._as_leader(loop, PutService(spec=spec))
        await self._until(loop, lambda _: world.ledger.confirmed)
        for _ in range(rng.randrange(3)):
            await self._as_leader(loop, KeepSnapshot(id=OLD))
        await self._until(loop, lambda view: all(x.is_taken for x in view.volume_sets[OLD].kept))
        last = snapshot_name(world.ledger.view.volume_sets[OLD].revision, 1, primary.wall_ms())
        snapshots = primary.storage.snapshots.setdefault(OLD, {})
        snapshots[last] = dict(primary.storage.live[OLD].data)
        standby.storage.snapshots[OLD] = dict(snapshots)
        await self._as_leader(loop, SetStandbys(id=OLD, node_ids=(standby.id,)))

    def _conversion(self, view: View) -> Command | None:
        row = view.volume_sets.get(OLD)
        is_due = row and row.names and not (row.mirror or row.conversion)
        return ConvertVolumeGroup(id=OLD) if is_due and self._world.is_upgraded else None

    def _wish(self, view: View) -> Command | None:
        command = self._conversion(view)
        return command if command and self._rng.random() < 0.7 else super()._wish(view)

    def next_chore(self, view: View) -> Command | None:
        """Also convert the old group."""
        return super().next_chore(view) or self._conversion(view)

    def unsettled(self, view: View) -> Iterable[str]:
        """Yield whether the old group has yet to be made, or to be converted."""
        if not self._has_old_group:
            yield "there is no old group yet"
        elif (row := view.volume_sets.get(OLD)) and row.conversion:
            yield f"the conversion does not end: {row.conversion}"


STEPS: tuple[Callable[[VolumeGroup], object], ...] = (
    lambda row: row.conversion,
    lambda row: row.takeover and row.takeover.kind is TakeoverKind.CONVERSION,
    lambda row: row.conversion and row.takeover and row.takeover.is_stopped,
    lambda row: row.mirror,
)
"""The steps of a conversion: the first copy, the stop, the last difference, and the removal."""


class ConversionFaults(MirrorFaults):
    """Strikes the primary in one step of its conversion, and then anywhere."""

    def __init__(self, world: ConversionWorld, *, is_gentle: bool) -> None:
        super().__init__(world, is_gentle=False)  # a conversion restarts the tasks
        world.is_upgraded = True

    async def _harshly(self) -> None:
        world, rng = self._world, self._rng
        if rng.random() < 0.75:
            is_reached = rng.choice(STEPS)
            while (row := world.ledger.view.volume_sets.get(OLD)) and not is_reached(row):
                await self._loop.sleep(10)
            await self._loop.sleep(rng.randrange(rng.choice((50, 1_500))))
            kinds: list[Fault] = [*self._deadly(), self.power, self.kill, self.bad_pool]
            host = world.standby_hosts[row.primary] if row else self._victim()
            await self._make(rng.choice(kinds), host, rng.randrange(rng.choice((4_000, 30_000))))
        await super()._harshly()


CONVERSION = Cast("conversion", ConversionWorld, ConvertingUser, ConversionFaults)
