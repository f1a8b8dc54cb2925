"""Check mirrored groups against the flushes that their primaries have answered."""

from collections.abc import Iterable, Iterator, Mapping

from meshswarm.features.standby.mirror.frames import image_name, snapshots_in
from meshswarm.features.standby.mirror.interface import IMAGE
from meshswarm.forecast.clock import Violation
from meshswarm.forecast.trace import Trace
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.volume_group import RETAINED_PREFIX, Switch, TakeoverKind, VolumeGroup
from meshswarm.store.lookups.mirrors import may_go_alone
from meshswarm.store.view import Key, Table, View
from tools.sim.mirror.disk import SimImage
from tools.sim.mirrored.journal import Journal
from tools.sim.mirrored.process import LiveMount, MirroredHost
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.ledger import Ledger, has_all
from tools.sim.standby.storage import Data


class MirrorLedger(Ledger):
    """The ledger of mirrored groups. A write is confirmed once its flush is answered."""

    def __init__(self, hosts: Mapping[NodeId, StandbyHost], trace: Trace) -> None:
        super().__init__(hosts, trace)
        self.journal = Journal()
        self.pools: dict[NodeId, MirroredHost] = {}
        self.mounts: dict[tuple[TaskId, str], LiveMount] = {}
        """The mount with which each task has started, by the task and the volume."""
        self.unheard: set[tuple[str, int]] = set()
        """The writes of tasks that were cut off. A stated loss need not cover them."""
        self._asked: dict[tuple[str, str], Data] = {}
        """The synced writes at the time when a user asked for each kept snapshot."""
        self._synced_ms: dict[int, int] = {}
        """When each write was synced."""
        self._successors: dict[tuple[str, int], Data] = {}
        """The data that has taken over from each epoch that has ended without a loss."""
        self._owed: dict[tuple[str, int], Data] = {}
        """The synced writes of each epoch that was given up. Some node must retain them."""
        self._restored_ms: dict[str, int] = {}
        """When each group last returned to earlier data, unless a loss has followed."""
        self._stranded: set[tuple[str, str]] = set()

    # --- images -----------------------------------------------------------------------------------

    def _read(self, node_id: NodeId, image: SimImage | None) -> Data:
        """Return what an image has after the worst power cut."""
        if image is not None and image.earlier:
            image = image.surviving(lambda _: 0)
        return {} if image is None else self.journal.replay(image, node_id).data

    def _data(self, node_id: NodeId, group_id: str, name: str = IMAGE) -> Data:
        store = self.pools[node_id].stores.get(group_id)
        return self._read(node_id, store.images.get(name) if store else None)

    def copies_on(self, host: StandbyHost) -> Iterable[Data]:
        """Return the host's images."""
        return [self._data(host.id, group_id) for group_id in self.pools[host.id].stores]

    # --- tasks ------------------------------------------------------------------------------------

    def place_of(self, host: StandbyHost, task_id: TaskId, name: str) -> Data | None:
        """Return the data that a task changes by writing to a volume; None if it gets errors."""
        if (mount := self.mounts.get((task_id, name))) is None:
            return None if name in host.storage.shown else host.storage.plain
        return None if mount.has_failed else mount.data

    def flushed(self, mount: LiveMount, data: Data) -> None:
        """Note an answered flush. It may come from a primary that has been replaced."""
        key, now_ms = (mount.group.id, mount.epoch), mount.group.owner.host.clock.now_ms
        row = self.view.volume_sets.get(mount.group.id)
        self._trace.counts["answered flushes"] += 1
        if key in self._successors:
            if not has_all(self._successors[key], data):
                raise Violation(
                    f"a takeover lacks synced writes of epoch {mount.epoch}, a late one"
                )
        elif key in self._owed:
            self._owed[key] = data
        elif row is not None:
            for name in data.keys() & set(row.names):
                new = data[name][len(self.confirmed.get(name, ())) :]
                if new and new[0] < self._restored_ms.get(row.id, 0):
                    raise Violation(f"{name} has writes that its restore should have undone")
                self._synced_ms |= dict.fromkeys(new, now_ms)
                self.confirmed[name] = (*self.confirmed.get(name, ()), *new)
            self._check_synchronous(row)

    # --- the log ----------------------------------------------------------------------------------

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry."""
        super().entry(before, after, changed)
        for key in sorted(key for table, key in changed if table is Table.VOLUME_SETS):
            if (row := after.volume_sets.get(key)) is not None:
                self._check_synchronous(row)
                for kept in row.kept:
                    self._asked.setdefault((row.id, kept.name), dict(self.confirmed))
                self._stranded |= {(row.id, snapshot.name) for snapshot in row.stranded}

    def _check_synchronous(self, row: VolumeGroup) -> None:
        for node_id in () if row.changes or may_go_alone(row) else row.synchronous:
            if not has_all(self._data(node_id, row.id), self._synced(row)):
                raise Violation(f"the synchronous copy on {node_id} lacks synced writes")

    def _switched(self, old: VolumeGroup, new: VolumeGroup, switch: Switch) -> None:
        kind = switch.kind.value if switch.lost_ms == 0 else "with a loss"
        kind = "failback" if new.base.startswith(RETAINED_PREFIX) else kind
        self._trace.log(f"takeover ({kind})", f"{new.title}: {switch}")
        now_ms, synced = self._hosts[old.primary].clock.now_ms, self._synced(old)
        is_restore = switch.kind is TakeoverKind.RESTORE
        base = self._base_of(new)
        if is_restore:
            self._check_restored(new, base)
        if not is_restore and switch.lost_ms == 0:
            if not has_all(base, synced):
                raise Violation(f"a takeover lacks synced writes of epoch {old.epoch}")
            self._successors[old.id, old.epoch] = base
            return
        if not is_restore:
            self._check_allowed(old, switch, base)
        self._restored_ms[old.id] = now_ms if is_restore else 0
        # No task writes before its epoch is set up, and a restore may not have happened by then.
        is_unused = old.started_epoch < old.epoch and (old.id, old.epoch - 1) in self._owed
        self._owed[old.id, old.epoch] = {} if is_unused else synced
        self.confirmed |= {name: base.get(name, ()) for name in new.names}

    def _base_of(self, row: VolumeGroup) -> Data:
        """Return the retained data, the snapshot or the copy with which an epoch begins."""
        if row.base.startswith(RETAINED_PREFIX):
            key = row.id, int(row.base.removeprefix(RETAINED_PREFIX))
            return self._read(row.primary, self.pools[row.primary].retained.get(key))
        names = (image_name(kept.position) for kept in row.kept if kept.name == row.base)
        return self._data(row.primary, row.id, next(names, IMAGE))

    def _check_restored(self, row: VolumeGroup, base: Data) -> None:
        if row.base.startswith(RETAINED_PREFIX):
            key = row.id, int(row.base.removeprefix(RETAINED_PREFIX))
            wanted, self._owed[key] = self._owed[key], {}
        else:
            wanted = self._asked[row.id, row.base]
        if not has_all(base, {name: wanted.get(name, ()) for name in row.names}):
            raise Violation(f"{row.base} on {row.primary} lacks earlier writes")

    def _check_allowed(self, old: VolumeGroup, switch: Switch, base: Data) -> None:
        assert old.takeover is not None, "a switch ends a takeover"
        stated_ms, allowed_ms = switch.lost_ms, 1_000 * old.policy.max_loss_s
        is_allowed = old.policy.allows_loss and stated_ms is not None and stated_ms <= allowed_ms
        if not (is_allowed or old.takeover.is_accepted):
            raise Violation(f"a takeover lacks synced writes: {stated_ms} ms, and nobody agreed")
        for name, writes in self._synced(old).items() if stated_ms is not None else ():
            missing = {*writes} - {*base.get(name, ())}
            lost = [self._synced_ms.get(at, at) for at in missing if (name, at) not in self.unheard]
            if lost and stated_ms is not None:
                self._trace.counts["stated loss checked"] += 1
                if stated_ms < (span_ms := max(lost) - min(lost)):
                    raise Violation(f"{name} loses {span_ms} ms, but {stated_ms} are stated")

    # --- at rest ----------------------------------------------------------------------------------

    def _retained(self) -> Iterator[tuple[tuple[str, int | str], Data]]:
        """Yield all retained data, with its group and its epoch or the name of its snapshot."""
        for node_id, pool in self.pools.items():
            yield from ((key, self._read(node_id, image)) for key, image in pool.retained.items())

    def unsettled(self) -> Iterator[str]:
        """Yield what is not whole yet."""
        yield from super().unsettled()
        retained = list(self._retained())
        for (group_id, epoch), writes in self._owed.items():
            found = (data for key, data in retained if key[0] == group_id)
            if writes and not any(has_all(data, writes) for data in found):
                yield f"no node has retained the writes of epoch {epoch}"
        for _, name in sorted(self._stranded - {key for key, _ in retained}):
            yield f"no node has retained the snapshot {name}"
        for node_id, pool in self.pools.items():
            for group_id, store in pool.stores.items():
                row = self.view.volume_sets.get(group_id)
                if row is None or not row.concerns(node_id):
                    yield from [f"{node_id} has a copy of {group_id}"] if store.images else ()
                elif row.mirror and {*snapshots_in(store.images)} != {
                    kept.position for kept in row.kept
                }:
                    yield f"{node_id} has other snapshots than {row.title}"
