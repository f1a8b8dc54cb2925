"""Check the data of volume groups against the writes that clients have seen confirmed."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping

from meshswarm.forecast.clock import Violation
from meshswarm.forecast.trace import Trace
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.volume_group import CopyState, Switch, VolumeGroup
from meshswarm.store.lookups.volume_groups import groups_by_volume, sorted_groups
from meshswarm.store.view import Key, Table, View
from tools.sim.checkers.control import ControlChecker
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.storage import Data

HANG_MS = 3_000
"""The longest time between two confirmed writes to a volume in a cluster at rest."""


def has_all(data: Data, writes: Data) -> bool:
    """Return whether each volume begins with these writes."""
    return all(data.get(name, ())[: len(first)] == first for name, first in writes.items())


class Ledger(ControlChecker, ABC):
    """Watches each committed entry, each start of a task, and each write.

    A volume may have more writes than were confirmed, but never fewer.
    """

    def __init__(self, hosts: Mapping[NodeId, StandbyHost], trace: Trace) -> None:
        super().__init__()
        self.view = View()
        self.confirmed: Data = {}
        self.is_gentle = False
        """Whether the present faults must neither stop a task nor cause a takeover."""
        self._hosts, self._trace = hosts, trace

    @abstractmethod
    def place_of(self, host: StandbyHost, task_id: TaskId, name: str) -> Data | None:
        """Return the data that a task changes by writing to a volume; None if it gets errors."""

    @abstractmethod
    def copies_on(self, host: StandbyHost) -> Iterable[Data]:
        """Return the data from which the host could take over."""

    @abstractmethod
    def _switched(self, old: VolumeGroup, new: VolumeGroup, switch: Switch) -> None:
        """Check the data with which the next epoch begins."""

    def _synced(self, row: VolumeGroup) -> Data:
        return {name: self.confirmed.get(name, ()) for name in row.names}

    def check_answering(self) -> dict[str, StandbyHost]:
        """Check the tasks that clients can reach. Return the host that answers for each volume."""
        found: dict[str, StandbyHost] = {}
        for host in self._hosts.values():
            for task_id, name in (
                (x, name) for x in host.answering() for name in host.volumes_of(x)
            ):
                row = groups_by_volume(self.view).get(name)
                if host.id != (other := row.primary if row else found.get(name, host).id):
                    raise Violation(f"two copies of {name} can answer: on {host.id} and {other}")
                if (place := self.place_of(host, task_id, name)) is not None:
                    if not has_all(place, {name: self.confirmed.get(name, ())}):
                        raise Violation(f"{name} answers on {host.id} without synced writes")
                    found[name] = host
        if self.is_gentle and (silent := sorted(self.confirmed.keys() - found)):
            raise Violation(f"{silent[0]} does not answer, although the faults are harmless")
        return found

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry."""
        super().entry(before, after, changed)
        self.view = after
        for key in sorted(key for table, key in changed if table is Table.VOLUME_SETS):
            old, new = before.volume_sets.get(key), after.volume_sets.get(key)
            self._trace.log("set", f"{key} is gone" if new is None else _in_words(new))
            if old and new and new.last_switch and new.epoch != old.epoch:
                source = self._hosts[old.primary]
                if any(old.volumes.intersection(source.volumes_of(x)) for x in source.answering()):
                    raise Violation(f"two copies of {new.title} can answer: {source.id} serves on")
                self._switched(old, new, new.last_switch)

    def unsettled(self) -> Iterator[str]:
        """Yield what is not whole yet. All hosts must be up, and none may be drained."""
        pools = sum(host.storage.has_pool for host in self._hosts.values())
        now_ms = next(iter(self._hosts.values())).clock.now_ms
        for row in sorted_groups(self.view):
            if row.takeover or row.moves_to or row.dropped or row.obstacle or not row.is_ready:
                yield f"not done: {_in_words(row)}"
            whole = [standby for standby in row.standbys if standby.state is CopyState.WHOLE]
            wanted = min(row.policy.copies, pools - 1)
            if not (row.is_unconverted or len(whole) == len(row.standbys) == wanted):
                yield f"other standbys than wanted: {_in_words(row)}"
            for name, writes in self._synced(row).items() if row.services else ():
                if max(writes, default=0) < now_ms - HANG_MS:
                    yield f"the writes to {name} hang"
        for host in self._hosts.values():
            for group_id, snapshots in sorted(host.storage.snapshots.items()):
                known = self.view.volume_sets.get(group_id)
                if group_id in host.storage.live and not (known and known.primary == host.id):
                    yield f"{host.id} has live data of {group_id}"
                if snapshots and not (known and known.concerns(host.id)):
                    yield f"{host.id} has a copy of {group_id}"


def _in_words(row: VolumeGroup) -> str:
    copies = (
        f"{standby.node_id} {standby.state.value} {standby.obstacle} {standby.offer or ''}".strip()
        for standby in row.standbys
    )
    takeover = row.takeover
    notes = (
        "" if row.is_ready else "not ready",
        f"round {row.mirror.round} with [{' '.join(row.synchronous)}]" if row.mirror else "",
        "converts" if row.conversion else "",
        f"drops {' '.join(row.dropped)}" if row.dropped else "",
        f"moves to {row.moves_to}" if row.moves_to else "",
        f"{takeover.kind.value} {takeover.number} {takeover.snapshot}" if takeover else "",
    )
    said = ", ".join(filter(None, (*copies, *notes, row.obstacle, row.failure)))
    return f"{row.title} on {row.primary}, epoch {row.epoch}, revision {row.revision}: {said}"
