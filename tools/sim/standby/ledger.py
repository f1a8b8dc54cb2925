"""Check the data of volume groups against a ledger of the writes that clients have seen confirmed.

The ledger loses writes in three ways only: by the switch to a copy, by the return to a snapshot,
and by a power cut before they are durable. Each is checked when it happens. If a takeover follows
the power cut, its stated loss must cover the writes that were not durable, then and ever after.
Only a user may give writes up for a copy from before the last takeover, move or restore.
"""

from collections.abc import Iterable, Iterator, Mapping

from meshswarm.forecast.clock import Violation
from meshswarm.forecast.trace import Trace
from meshswarm.ids import NodeId
from meshswarm.model.standby import CopyState, Switch, TakeoverKind, VolumeGroup
from meshswarm.reports.explain.standby import lost_ms_of
from meshswarm.store.lookups.standby import can_start_groups, groups_by_volume, sorted_groups
from meshswarm.store.view import Key, Table, View
from tools.sim.checkers.control import ControlChecker
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.storage import Data, History, Live

FRESH_MS = 5_000
"""How many milliseconds of writes a copy may lack in a cluster at rest."""

SPARE_SNAPSHOTS = 2
"""How many snapshots a node at rest may have, besides kept ones and one for each standby."""


class Ledger(ControlChecker):
    """Watches each committed entry, each start of a task, and each write."""

    def __init__(self, hosts: Mapping[NodeId, StandbyHost], trace: Trace) -> None:
        super().__init__()
        self.view = View()
        self.confirmed: Data = {}
        self.is_gentle = False
        """Whether the present faults must neither stop a task nor cause a takeover."""
        self._hosts, self._trace = hosts, trace
        self._asked: dict[tuple[str, str], Data] = {}
        """The confirmed writes at the time when a user asked for each kept snapshot."""
        self._unsynced: Data = {}
        """The writes that a power cut has taken from a primary that is not back yet."""
        self._spans: dict[tuple[str, int], int] = {}
        """The time between the first and the last lost write, by set and lost epoch."""
        self._given_up: list[tuple[StandbyHost, Live]] = []
        self._earlier: dict[str, set[str]] = {}
        """The snapshots of each volume group that any host had when the present epoch began."""

    # --- tasks ------------------------------------------------------------------------------------

    def check_answering(self) -> dict[str, StandbyHost]:
        """Check the tasks that clients can reach. Return the host that answers for each volume."""
        found: dict[str, StandbyHost] = {}
        for host in self._hosts.values():
            for name in (name for task in host.answering() for name in host.volumes_of(task)):
                row, place = groups_by_volume(self.view).get(name), host.storage.place_of(name)
                other = found.setdefault(name, host).id if row is None else row.primary
                if other != host.id:
                    raise Violation(f"two copies of {name} can answer: on {host.id} and {other}")
                have, right = place.setdefault(name, ()), self.confirmed.get(name, ())
                if have != right:
                    raise Violation(
                        f"{name} answers on {host.id} with other data: {len(have)} writes until "
                        f"{have[-1:]}, but {len(right)} until {right[-1:]} are confirmed"
                    )
                found[name] = host
        return found

    def write(self, now_ms: int) -> None:
        """Let a client write to each volume that answers."""
        found = self.check_answering()
        for row in sorted_groups(self.view) if self._unsynced else ():
            if self._hosts[row.primary].is_up and not row.is_lost:
                self._unsynced = {
                    x: entry for x, entry in self._unsynced.items() if x not in row.names
                }
        for name, host in found.items():
            writes = (*self.confirmed.get(name, ()), now_ms)
            host.storage.place_of(name)[name] = self.confirmed[name] = writes
        if self.is_gentle and (silent := sorted(self.confirmed.keys() - found)):
            raise Violation(f"{silent[0]} does not answer, although the faults are harmless")

    def lost_power(self, host: StandbyHost) -> None:
        """Forget the writes that a power cut has taken from the present data of a volume group."""
        for row in sorted_groups(self.view):
            live = host.storage.live.get(row.id)
            if row.primary == host.id and live is not None and live.epoch == row.epoch:
                for name, writes in live.data.items():
                    gone = self.confirmed.get(name, ())[len(writes) :]
                    self._unsynced[name] = (*gone, *self._unsynced.get(name, ()))
                self.confirmed |= live.data
        for asked in self._asked.values():  # the primary may not have taken the snapshot yet
            asked |= {name: entry[: len(self.confirmed[name])] for name, entry in asked.items()}

    def copies_on(self, host: StandbyHost) -> Iterable[Data]:
        """Return the data from which the host could take over."""
        return [data for taken in host.storage.snapshots.values() for data in taken.values()]

    # --- the log ----------------------------------------------------------------------------------

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry."""
        super().entry(before, after, changed)
        self.view = after
        for key in sorted(key for table, key in changed if table is Table.VOLUME_SETS):
            old, new = before.volume_sets.get(key), after.volume_sets.get(key)
            self._trace.log("set", f"{key} is gone" if new is None else _in_words(new))
            for kept in new.kept if new else ():
                self._asked.setdefault((key, kept.name), dict(self.confirmed))
            if old and new and new.last_switch and new.epoch != old.epoch:
                self._switched(old, new, new.last_switch)
                pools = (host.storage.snapshots for host in self._hosts.values())
                self._earlier[key] = {name for pool in pools for name in pool.get(key, ())}
            if old and new and old.history != new.history:
                self._check_record(new)

    def _check_record(self, row: VolumeGroup) -> None:
        """Check the losses that users are told after their former primaries have returned."""
        for switch in (switch for switch in row.history if switch.is_measured):
            span_ms, told_ms = self._spans.get((row.id, switch.epoch), 0), lost_ms_of(switch)
            if span_ms and told_ms is not None:
                self._trace.counts["loss checked after a return"] += 1
                if told_ms < span_ms:
                    raise Violation(f"{row.title} lost {span_ms} ms, but the return says {told_ms}")

    def _switched(self, old: VolumeGroup, new: VolumeGroup, switch: Switch) -> None:
        kind = f"{switch.kind.value}, from a sick host" if switch.cause else switch.kind.value
        self._trace.log(f"takeover ({kind})", f"{new.title}: {switch}")
        source = self._hosts[old.primary]
        if any(
            old.volumes.intersection(source.volumes_of(task_id)) for task_id in source.answering()
        ):
            raise Violation(f"two copies of {new.title} can answer: {source.id} is not fenced")
        base = self._snapshot(new.primary, new, new.base)
        for name in new.names:
            right = self.confirmed.get(name, ())
            if switch.kind is TakeoverKind.RESTORE:
                if not _begins(base[name], self._asked[new.id, new.base].get(name, ())):
                    raise Violation(f"the snapshot {new.base} lacks earlier writes to {name}")
            elif not _begins(right, base[name]):
                raise Violation(f"{new.primary} takes {name} over with writes of another history")
            elif switch.kind is TakeoverKind.LOST:
                self._check_going_back(old, new, name, right[len(base[name]) :])
                self._check_loss(old, switch, name, right[len(base[name]) :])
            elif base[name] != right:
                raise Violation(f"a planned move of {name} loses writes: {right[-1]} is the last")
        self.confirmed |= base
        live = source.storage.live.get(new.id)
        if switch.kind is not TakeoverKind.PLANNED and live and live.epoch == old.epoch:
            self._given_up.append((source, live))

    def _check_going_back(
        self, old: VolumeGroup, new: VolumeGroup, name: str, lost: History
    ) -> None:
        assert old.takeover is not None, "a switch ends a takeover"
        if lost and new.base in self._earlier.get(new.id, ()):
            if not old.takeover.is_accepted:
                raise Violation(f"{name} goes back to data from before epoch {old.epoch} by itself")
            self._trace.counts["accepted return to earlier data"] += 1

    def _check_loss(self, old: VolumeGroup, switch: Switch, name: str, lost: History) -> None:
        assert old.takeover is not None, "a switch ends a takeover"
        for standby in old.standbys:
            if standby.offer is not None and can_start_groups(self.view, standby.node_id):
                offered = self._snapshot(standby.node_id, old, standby.offer.snapshot)[name]
                if lost and lost[0] in offered:
                    raise Violation(f"an older copy of {name} wins over that on {standby.node_id}")
        stated_ms, lost = switch.lost_ms, (*lost, *self._unsynced.pop(name, ()))
        if lost:
            key = old.id, old.epoch
            self._spans[key] = max(self._spans.get(key, 0), lost[-1] - lost[0])
        is_bearable = stated_ms is not None and stated_ms <= 1_000 * old.policy.max_loss_s
        if not is_bearable and not old.takeover.is_accepted:
            raise Violation(f"{name} loses {stated_ms} ms, and no user has accepted that")
        if lost and stated_ms is not None:
            self._trace.counts["stated loss checked"] += 1
            if stated_ms < lost[-1] - lost[0]:
                raise Violation(f"{name} loses {lost[-1] - lost[0]} ms, but {stated_ms} are stated")

    def _snapshot(self, node_id: NodeId, row: VolumeGroup, name: str) -> Data:
        found = self._hosts[node_id].storage.snapshots.get(row.id, {}).get(name)
        if found is None or not found.keys() >= set(row.names):
            raise Violation(f"{node_id} has no whole snapshot {name} of {row.title}")
        return {volume: found[volume] for volume in row.names}

    # --- at rest ----------------------------------------------------------------------------------

    def unsettled(self) -> Iterator[str]:
        """Yield what is not whole yet. All hosts must be up, and none may be drained."""
        for host, live in self._given_up:
            if live not in host.storage.retained_data:
                yield f"{host.id} has not kept the writes of epoch {live.epoch} aside"
        for row in sorted_groups(self.view):
            if row.takeover or row.moves_to or row.dropped or row.obstacle or not row.is_ready:
                yield f"not done: {_in_words(row)}"
            whole = [standby for standby in row.standbys if standby.state is CopyState.WHOLE]
            pools = sum(not host.storage.facts.obstacle for host in self._hosts.values())
            if not len(whole) == len(row.standbys) == min(row.policy.copies, pools - 1):
                yield f"other standbys than wanted: {_in_words(row)}"
        for host in self._hosts.values():
            for group_id in sorted(host.storage.snapshots):
                yield from self._leftovers(host, group_id)

    def _leftovers(self, host: StandbyHost, group_id: str) -> Iterator[str]:
        row, have = self.view.volume_sets.get(group_id), host.storage.snapshots[group_id]
        if group_id in host.storage.live and (row is None or row.primary != host.id):
            yield f"{host.id} has live data of {group_id}"
        if row is None or not row.concerns(host.id):
            if have:
                yield f"{host.id} has a copy of {group_id}"
            return
        kept = {snapshot.name for snapshot in row.kept}
        if missing := sorted(kept - have.keys()):
            yield f"{host.id} lacks {missing[0]}"
        if len(have.keys() - kept) > SPARE_SNAPSHOTS + len(row.standbys):
            yield f"snapshots pile up on {host.id}: {sorted(have)}"
        ends = (writes[-1] for data in have.values() for writes in data.values() if writes)
        newest_ms = max(ends, default=0)
        if row.standby(host.id) and newest_ms < host.clock.now_ms - FRESH_MS:
            yield f"the copy of {row.title} on {host.id} ends at {newest_ms}"


def _begins(whole: History, beginning: History) -> bool:
    return whole[: len(beginning)] == beginning


def _in_words(row: VolumeGroup) -> str:
    copies = (
        f"{standby.node_id} {standby.state.value} {standby.obstacle} {standby.offer or ''}".strip()
        for standby in row.standbys
    )
    takeover = row.takeover
    notes = (
        "" if row.is_ready else "not ready",
        f"round {row.mirror.round} with [{' '.join(row.synchronous)}]" if row.mirror else "",
        f"drops {' '.join(row.dropped)}" if row.dropped else "",
        f"moves to {row.moves_to}" if row.moves_to else "",
        f"{takeover.kind.value} {takeover.number} {takeover.snapshot}" if takeover else "",
    )
    said = ", ".join(filter(None, (*copies, *notes, row.obstacle, row.failure)))
    return f"{row.title} on {row.primary}, epoch {row.epoch}, revision {row.revision}: {said}"
