"""Check a streamed group against a ledger that allows no loss, unless a user has accepted it."""

from collections.abc import Iterable

from meshswarm.forecast.clock import Violation
from meshswarm.ids import TaskId
from meshswarm.model.volume_group import Switch, VolumeGroup
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.view import Key, View
from tools.sim.postgres.servers import VOLUME
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.ledger import Ledger, has_all
from tools.sim.standby.storage import Data, History


class StreamLedger(Ledger):
    """The ledger of a streamed group."""

    def place_of(self, host: StandbyHost, task_id: TaskId, name: str) -> Data:
        """Return the data that a task changes by writing to a volume."""
        return host.storage.place_of(name)

    def copies_on(self, host: StandbyHost) -> Iterable[Data]:
        """Return the host's copies."""
        return [data for taken in host.storage.snapshots.values() for data in taken.values()]

    def confirm(self, writes: History) -> None:
        """Note that clients have seen these writes confirmed."""
        self.confirmed[VOLUME] = max(writes, self.confirmed.get(VOLUME, ()), key=len)
        self._check_sync()

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry."""
        super().entry(before, after, changed)
        self._check_sync()

    def _check_sync(self) -> None:
        for row in sorted_groups(self.view):
            if (sync := row.stream.sync) is not None:
                copies = self._hosts[sync].storage.snapshots.get(row.id, {}).values()
                if not any(has_all(copy, self._synced(row)) for copy in copies):
                    raise Violation(f"the synchronous copy on {sync} lacks confirmed commits")

    def _switched(self, old: VolumeGroup, new: VolumeGroup, switch: Switch) -> None:
        is_accepted = old.takeover is not None and old.takeover.is_accepted and switch.lost_ms != 0
        self._trace.log(f"takeover ({'accepted' if is_accepted else switch.kind.value})", new.title)
        copy = self._hosts[new.primary].storage.snapshots.get(new.id, {}).get(new.base)
        if copy is None:
            raise Violation(f"{new.primary} has no copy {new.base} of {new.title}")
        if not has_all(copy, self._synced(new)):
            if not is_accepted:
                raise Violation(f"{new.primary} takes over without confirmed commits")
            self.confirmed[VOLUME] = copy[VOLUME]
