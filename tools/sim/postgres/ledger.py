"""Check a streamed group against a ledger that allows no loss, unless a user has accepted it."""

from collections.abc import Iterator

from meshswarm.forecast.clock import Violation
from meshswarm.model.standby import Switch, VolumeGroup
from meshswarm.store.lookups.standby import groups_by_volume, sorted_groups
from meshswarm.store.view import Key, View
from tools.sim.postgres.servers import VOLUME
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.ledger import Ledger
from tools.sim.standby.storage import History


class StreamLedger(Ledger):
    """A server may have more writes than it has confirmed, but never fewer."""

    def has_all(self, writes: History) -> bool:
        """Return whether these writes begin with all confirmed ones."""
        confirmed = self.confirmed.get(VOLUME, ())
        return writes[: len(confirmed)] == confirmed

    def check_answering(self) -> dict[str, StandbyHost]:
        """Check the server that clients can reach, and return its host."""
        hosts = [host for host in self._hosts.values() if host.answering()]
        row = groups_by_volume(self.view).get(VOLUME)
        for host in hosts:
            if host.id != (other := row.primary if row else hosts[0].id):
                raise Violation(f"two copies of {VOLUME} can answer: on {host.id} and {other}")
            if not self.has_all(host.storage.place_of(VOLUME).setdefault(VOLUME, ())):
                raise Violation(f"{host.id} answers without confirmed commits")
        return {VOLUME: hosts[0]} if hosts else {}

    def confirm(self, writes: History) -> None:
        """Note that clients have seen these writes confirmed."""
        self.confirmed[VOLUME] = max(writes, self.confirmed.get(VOLUME, ()), key=len)
        self._check_sync()

    def lost_power(self, host: StandbyHost) -> None:
        """Forget nothing: a confirmed commit is on the disk."""

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry."""
        super().entry(before, after, changed)
        self._check_sync()

    def _check_sync(self) -> None:
        for row in sorted_groups(self.view):
            if (sync := row.stream.sync) is not None:
                copies = self._hosts[sync].storage.snapshots.get(row.id, {}).values()
                if not any(self.has_all(copy[VOLUME]) for copy in copies):
                    raise Violation(f"the synchronous copy on {sync} lacks confirmed commits")

    def _switched(self, old: VolumeGroup, new: VolumeGroup, switch: Switch) -> None:
        is_accepted = old.takeover is not None and old.takeover.is_accepted and switch.lost_ms != 0
        self._trace.log(f"takeover ({'accepted' if is_accepted else switch.kind.value})", new.title)
        if self._hosts[old.primary].answering():
            raise Violation(f"two copies of {VOLUME} can answer: {old.primary} is not fenced")
        writes = self._snapshot(new.primary, new, new.base)[VOLUME]
        if not self.has_all(writes):
            if not is_accepted:
                raise Violation(f"{new.primary} takes over without confirmed commits")
            self.confirmed[VOLUME] = writes

    def unsettled(self) -> Iterator[str]:
        """Yield what is not whole yet."""
        yield from super().unsettled()
        now_ms = next(iter(self._hosts.values())).clock.now_ms
        if max(self.confirmed.get(VOLUME, ()), default=0) < now_ms - 3_000:
            yield "commits hang"
