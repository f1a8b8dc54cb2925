"""Judge volume sets and put them into words, for `why`, events, alerts, `doctor` and forecasts.

The view needs `TABLES`.
"""

from collections.abc import Iterator

from attrs import frozen

from meshswarm.control.explain.standby_joins import divisions
from meshswarm.control.explain.standby_losses import (
    LOSS_ALERT_MS,
    LOSS_TOLD_MS,
    lack_of,
    loss_sentence,
    recent_losses,
    switched,
    way_back,
)
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.standby.candidates import takers_of
from meshswarm.control.standby.leaving import is_failing
from meshswarm.control.standby.prospects import prospect_of, without_room
from meshswarm.control.standby.room import any_lack, lack_everywhere, lack_on_owner
from meshswarm.control.standby.standbys import PATIENCE_MS
from meshswarm.control.standby.takeovers import (
    best_offer,
    is_bearable,
    patience_ms,
)
from meshswarm.control.standby.wanted import Wanted, wishes_in
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.wording import listed, seconds, size, span
from meshswarm.model import postgres
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.alert import AlertKind
from meshswarm.model.node import Availability, NodeRole, NodeState
from meshswarm.model.service import Service
from meshswarm.model.standby import (
    DATA_GONE,
    LEASE_S,
    WAY_BACK,
    CopyState,
    Standby,
    Switch,
    Takeover,
    TakeoverKind,
    VolumeSet,
)
from meshswarm.model.standby_messages import CopyStatus, Statuses
from meshswarm.model.task import TaskState
from meshswarm.store.handlers.standby.volume_sets import MAX_SETS, MAX_VOLUMES
from meshswarm.store.lookups.standby import (
    can_start_sets,
    needs_room,
    sets_by_volume,
    sorted_sets,
    why_cannot_start,
)
from meshswarm.store.lookups.standby_prospects import IF_ROOM, doubt_of_fence, start_warnings
from meshswarm.store.lookups.streams import can_keep
from meshswarm.store.lookups.volume_transfers import name_of, tasks_using
from meshswarm.store.lookups.volumes import owner_of, places_of
from meshswarm.store.view import Table, View

TABLES = (
    *(Table.NODES, Table.SERVICES, Table.JOBS, Table.RUNS, Table.NETWORKS),
    *(Table.HELD_VOLUMES, Table.VOLUME_SETS, Table.TASKS, Table.REVISIONS, Table.ROLLOUTS),
)

CATCH_UP_MS = 60_000
"""How long a copy may be behind without an alert. A restart of its owner's node takes less."""

ALONE_MS = 15_000
"""How long a streamed set may lack a synchronous copy without an alert. A move takes less."""

LEAST_LOSS_S = LEASE_S + 10
"""The loss that a takeover after a power cut must allow for: the lease, and a copy's usual lag."""


HELP = "meshswarm help standby"

_NOUNS = {
    TakeoverKind.LOST: ("takeover", "taken over"),
    TakeoverKind.PLANNED: ("move", "moved"),
    TakeoverKind.RESTORE: ("restore", "restored"),
}


@frozen
class SetFinding:
    """A sentence about a set, and the command that helps."""

    volume: str
    """The first of the set's volumes."""
    text: str
    command: str = ""
    alert: AlertKind | None = None
    """None if the state is harmless, or has not lasted long enough."""
    since_ms: int = 0
    is_trouble: bool = True
    """False if the cluster is doing its usual work."""
    is_loss: bool = False
    """Whether it is about lost writes. Every report begins with such a finding."""

    @property
    def statement(self) -> str:
        """Return the text for a place where the command does not follow it directly."""
        return self.text.removesuffix("; see")

    def __str__(self) -> str:
        return f"{self.text}: {self.command}" if self.command else self.text


def findings(view: View, now_ms: int, service: str | None = None) -> Iterator[SetFinding]:
    """Yield the findings about all sets, or about those that move with the named service."""
    for row in sorted_sets(view):
        if not row.is_ended and service in (None, *row.services):
            yield from _of_set(view, row, now_ms)
    wishes = wishes_in(view)
    for wanted in wishes.sets:
        if service in (None, *(spec.name for spec in wanted.members)):
            yield from _unformed(view, wanted)
    for unit in wishes.units:
        if service in (None, *(spec.name for spec in unit.members)):
            for volume, text, is_trouble in divisions(view, unit, wishes):
                yield SetFinding(volume, text, is_trouble=is_trouble)


def tell_sets(view: View, service: Service, now_ms: int) -> list[str]:
    """Return the findings about a service's sets as sentences."""
    return [str(one) for one in findings_of(view, service, now_ms)]


def findings_of(view: View, service: Service, now_ms: int) -> list[SetFinding]:
    """Return the findings about a service's sets."""
    if not view.volume_sets and service.spec.standby is None:
        return []
    return list(findings(view, now_ms, owner_of(view, service)))


def _of_set(view: View, row: VolumeSet, now_ms: int) -> Iterator[SetFinding]:
    volume, owner = min(row.volumes), name_of(view, row.owner)
    yield from _of_return(view, row, now_ms)
    if losses := recent_losses(row, now_ms):
        yield _of_loss(view, row, losses[-1], now_ms)
    if back := way_back(view, row):
        yield SetFinding(volume, back.text, back.command)
    if row.takeover is not None:
        yield under_way(view, row, row.takeover)
    elif not is_lost(view, row.owner):
        yield from _of_sick_owner(view, row)
        yield from _of_full_owner(view, row)
    if row.obstacle:
        text = f"{owner} cannot set up or copy {row.title}: {row.obstacle}"
        yield SetFinding(volume, text, alert=AlertKind.VOLUME_BLOCKED)
    if row.failure and now_ms < row.failed_ms + LOSS_TOLD_MS:
        yield SetFinding(volume, _failure(view, row))
    if not is_lost(view, row.owner):
        yield from (_of_stream if row.policy.streams else _of_copies)(view, row, now_ms)
        yield from (SetFinding(volume, text, HELP) for text in weaknesses(view, row))
        for text in start_warnings(view, row):
            alert = None if _gets_new_copy(view, row) else AlertKind.STANDBY_MISSING
            yield SetFinding(volume, f"{text}; see", HELP, alert)


def _of_loss(view: View, row: VolumeSet, last: Switch, now_ms: int) -> SetFinding:
    text, source = loss_sentence(view, row, now_ms), name_of(view, last.source)
    if last.is_measured or (can_start_sets(view, last.source) and not last.epoch):
        text += f"; {source} keeps the lost writes aside unless you remove them"
    elif DATA_GONE in last.cause:
        text += f"; {source} may have nothing left of those writes"
    elif last.source in view.nodes and not can_start_sets(view, last.source):
        text += f"; once {source} works again, it corrects that figure and keeps the writes aside"
    is_new = now_ms < last.at_ms + LOSS_ALERT_MS
    alert, command = AlertKind.WRITES_LOST if is_new else None, "meshswarm backup ls"
    return SetFinding(min(row.volumes), text, command, alert, last.at_ms, is_new, is_loss=True)


def _of_return(view: View, row: VolumeSet, now_ms: int) -> Iterator[SetFinding]:
    """Yield what the last way back has given up. It is no alert, since there may be no writes."""
    last = next((one for one in reversed(row.history) if one.cause == WAY_BACK), None)
    if last is not None and now_ms < last.at_ms + LOSS_TOLD_MS:
        text, is_new = switched(view, row, last), now_ms < last.at_ms + LOSS_ALERT_MS
        if can_start_sets(view, last.source):
            text += f"; {name_of(view, last.source)} keeps them aside unless you remove them"
        command = "meshswarm backup ls"
        yield SetFinding(min(row.volumes), text, command, None, last.at_ms, is_new, is_loss=True)


def _of_sick_owner(view: View, row: VolumeSet) -> Iterator[SetFinding]:
    """Yield why the set has not left a sick owner."""
    owner, volume = view.nodes[row.owner], min(row.volumes)
    if not owner.is_sick_for_sets or owner.suffers(AilmentKind.STOPPING):
        return
    said = f"{row.title} is still on {owner.name}, although {owner.sickness}"
    if crowded := without_room(view, row):
        yield SetFinding(volume, f"{said}; {crowded.text}", crowded.command)
    elif takers := _takers(view, row):
        risk = "" if row.stream.sync else ", but may lack writes"
        text = f"{said}; the copy on {takers} can take over{risk}"
        yield SetFinding(volume, text, f"meshswarm volume takeover {volume}")
    else:
        yield SetFinding(volume, f"{said}: no node that could run it has a whole copy")


def _of_full_owner(view: View, row: VolumeSet) -> Iterator[SetFinding]:
    """Yield what helps if the set's tasks wait for room on its own node."""
    if lack := lack_on_owner(view, row):
        where = owner = name_of(view, row.owner)
        if not row.policy.streams:
            where += " or on a standby"
        elif row.stream.sync and _has_sync(view, row):
            where += f" or {name_of(view, row.stream.sync)}"
        text = f"the tasks with {row.title} cannot start, since {lack}; make room on {where}; see"
        yield SetFinding(min(row.volumes), text, f"meshswarm node ps {owner}")


def weaknesses(view: View, row: VolumeSet) -> Iterator[str]:
    """Yield the ways in which the loss of one host would stop the set's tasks for long."""
    if row.policy.max_loss_s < LEAST_LOSS_S:
        yield (
            f"after a power cut, the takeover of {row.title} may wait for you: a silent host can "
            f"have served for {seconds(LEASE_S)}; set `max_loss` to {seconds(LEAST_LOSS_S)} or more"
        )
    if lack := lack_everywhere(any_lack(view, row, x.node_id) for x in takers_of(view, row)):
        yield f"the tasks with {row.title} fit on no standby, since {lack}"
    managers = [one for one in view.sorted_nodes() if one.role is NodeRole.MANAGER]
    # Without a majority, the owner of a streamed set cannot stop waiting for its standby.
    if len(managers) < 3 and (row.policy.streams or all(one.id != row.owner for one in managers)):
        for node in (one for one in managers if row.standby(one.id)):
            yield (
                f"the tasks with {row.title} would stop if {node.name} went down, since it has "
                "both their copy and a vote that the majority needs; use three managers"
            )


def is_deputised(view: View, row: VolumeSet) -> bool:
    """Return whether the owner's node stays stopped, while its standbys still hear its deputy."""
    owner, takers = view.nodes.get(row.owner), takers_of(view, row)
    if owner is None or not owner.restart_ms or owner.is_shutting_down or not takers:
        return False
    if row.stream.sync is not None or row.may_have_other_writer:
        return False
    is_open = row.takeover is not None and row.is_lost and not row.takeover.is_accepted
    return is_open and not row.is_seized and all(one.offer is None for one in takers)


def under_way(view: View, row: VolumeSet, takeover: Takeover) -> SetFinding:
    """Return what the takeover waits for."""
    volume, owner = min(row.volumes), name_of(view, row.owner)
    if takeover.target is not None:
        target = name_of(view, takeover.target)
        step = f"{target} has the last writes" if takeover.is_stopped else "its tasks have stopped"
        does = "returns to a snapshot" if target == owner else f"moves from {owner} to {target}"
        return SetFinding(volume, f"{row.title} {does} once {step}", is_trouble=False)
    if row.is_seized:
        text = f"{owner} cuts off the tasks with {row.title}, since {takeover.cause}"
        lease = seconds(row.policy.lease_s)
        return SetFinding(volume, f"{text}; {_takers(view, row)} takes over in {lease}")
    if is_deputised(view, row):
        text = (
            f"the node on {owner} is stopped, so nothing of {row.title} is copied while its tasks "
            "run on; start that node, or give up the writes since its stop"
        )
        command = f"meshswarm volume takeover {volume}"
        return SetFinding(volume, text, command, AlertKind.STANDBY_BEHIND, takeover.began_ms)
    said, best = f"{row.title} is on {owner}, which is down", best_offer(view, row)
    waits = AlertKind.TAKEOVER_WAITS
    if crowded := without_room(view, row):
        text = f"{said}, and {crowded.text}"
        return SetFinding(volume, text, crowded.command, waits, takeover.began_ms)
    doubt = doubt_of_fence(view, row)
    if best and not (takeover.is_accepted or doubt) and not is_bearable(row, best[1]):
        limit = (
            "" if row.policy.streams else f", and `max_loss` is {seconds(row.policy.max_loss_s)}"
        )
        text = (
            f"{said}; the copy on {name_of(view, best[0])} may lack {lack_of(row, best[1])}"
            f"{limit}; bring {owner} back, or accept the loss"
        )
        command = f"meshswarm volume takeover {volume}"
        return SetFinding(volume, text, command, waits, takeover.began_ms)
    is_alone = row.policy.streams and not (takeover.is_accepted or _has_sync(view, row))
    if not (takers := _takers(view, row)) or doubt or is_alone:
        way = prospect_of(view, row)
        return SetFinding(volume, f"{said}, and {way.text}", way.command, waits, takeover.began_ms)
    silence = span(round(patience_ms(view, row, LivenessPolicy()), -3))
    text = (
        f"{said}; {takers} takes over once it has offered its copy and the old tasks are surely "
        f"cut off, by default after about {silence} of silence"
    )
    return SetFinding(volume, f"{text}, {IF_ROOM}" if needs_room(view, row) else text)


def if_silent(view: View, row: VolumeSet) -> str:
    """Return the future of a task whose set is on a silent node."""
    if is_deputised(view, row):
        return "it keeps running while its node is stopped"
    if is_lost(view, row.owner) or without_room(view, row):
        return str(prospect_of(view, row))
    if row.policy.streams and not _has_sync(view, row):
        return f"it waits for that node, because no copy of {row.title} that is up is synchronous"
    if takers := _takers(view, row):
        return f"if it stays silent, the standby on {takers} takes over"
    return f"it waits for that node, because no other that is up has a whole copy of {row.title}"


def _takers(view: View, row: VolumeSet) -> str:
    return listed(sorted(name_of(view, one.node_id) for one in takers_of(view, row)), " or ")


def _has_sync(view: View, row: VolumeSet) -> bool:
    return any(one.node_id == row.stream.sync for one in takers_of(view, row))


def _failure(view: View, row: VolumeSet) -> str:
    return f"{row.title} stays on {name_of(view, row.owner)}, since its move failed: {row.failure}"


def _of_copies(view: View, row: VolumeSet, now_ms: int) -> Iterator[SetFinding]:
    volume, present = min(row.volumes), 0
    for one in (one for one in row.standbys if one.node_id in view.nodes):
        node, text = view.nodes[one.node_id], _copy(view, row, one)
        is_down = is_lost(view, node.id)
        present += not is_down or now_ms < node.since_ms + PATIENCE_MS
        if is_down:
            yield SetFinding(volume, f"the standby of {row.title} on {node.name} is down")
        elif node.sickness:
            yield SetFinding(volume, f"the standby of {row.title} on {node.name} is sick")
        elif one.obstacle or one.state is CopyState.BEHIND:
            alert = AlertKind.STANDBY_BEHIND if now_ms >= one.since_ms + CATCH_UP_MS else None
            yield SetFinding(volume, text, alert=alert, since_ms=one.since_ms)
        elif one.state is CopyState.COPYING:
            yield SetFinding(volume, text, is_trouble=False)
        elif node.availability is Availability.DRAIN and _gets_new_copy(view, row):
            text += f", and is being replaced because {node.name} is drained"
            yield SetFinding(volume, text)
        elif node.id in view.members and view.members[node.id].leaves:
            yield SetFinding(volume, f"{text}, but {node.name} is leaving the cluster", HELP)
        elif node.availability is not Availability.ACTIVE:
            text += f", but {node.name} takes no tasks"
            yield SetFinding(volume, text, f"meshswarm node activate {node.name}")
    if present < row.policy.copies:
        has = f"only {present} of {row.policy.copies} standbys" if present else "no standby"
        needs = "an active node that can run its services and has room in its volume pool"
        text = f"{row.title} has {has}; a copy needs {needs}"
        yield SetFinding(volume, text, HELP, AlertKind.STANDBY_MISSING)


def _gets_new_copy(view: View, row: VolumeSet) -> bool:
    copying = (x.node_id for x in row.standbys if x.state is CopyState.COPYING and not x.obstacle)
    nodes = (view.nodes[one] for one in copying if not is_lost(view, one))
    return any(one.availability is Availability.ACTIVE and not one.sickness for one in nodes)


def _of_stream(view: View, row: VolumeSet, now_ms: int) -> Iterator[SetFinding]:
    """Yield the findings about the copies of a streamed set."""
    volume, stream = min(row.volumes), row.stream
    last = row.last_switch
    is_told = last and last.kind is TakeoverKind.LOST and now_ms < last.at_ms + LOSS_TOLD_MS
    if last and is_told and last.lost_ms == 0:
        yield SetFinding(volume, switched(view, row, last), is_trouble=False)
    for remark in stream.remarks:
        yield SetFinding(volume, f"in {row.title}, {remark}", postgres.HELP)
    sync, found = row.standby(stream.sync), list(_of_copies(view, row, now_ms))
    if sync is not None and sync.state is not CopyState.COPYING:
        yield from found
        return
    said = f"only the disk of {name_of(view, row.owner)} has the newest commits of {row.title}"
    why = [one.text for one in found]
    if not tasks_using(view, row.owner, row.names):
        why = ["a copy becomes synchronous only while PostgreSQL runs"]
    is_late = now_ms >= stream.alone_ms + ALONE_MS and bool(row.services)
    alert, text = AlertKind.STANDBY_MISSING if is_late else None, "; ".join((said, *why))
    yield SetFinding(volume, text, "meshswarm volume ls", alert, stream.alone_ms, is_late)


def _awaits_database(view: View, row: VolumeSet) -> bool:
    """Return whether no copy can be made, because PostgreSQL has no room or fails to start."""
    if not row.policy.streams:
        return False
    states = (one.status.state for one in tasks_using(view, row.owner, row.names))
    is_down = TaskState.RUNNING not in states
    return bool(lack_on_owner(view, row)) or (is_down and is_failing(view, row))


def _copy(view: View, row: VolumeSet, one: Standby) -> str:
    state = "is under way, and cannot take over yet"
    if one.obstacle:
        state = f"is stuck: {one.obstacle}"
    elif one.state is not CopyState.COPYING:
        state = f"is {row.state_in_words(one)}"
    elif _awaits_database(view, row):
        state = "cannot be made until PostgreSQL runs again"
    return f"the copy of {row.title} on {name_of(view, one.node_id)} {state}"


def copies_in_lines(view: View, row: VolumeSet, statuses: Statuses) -> list[str]:
    """Return the node, the state and the lag of each copy."""
    lines = [_line(view, row, one, statuses.get((row.id, one.node_id))) for one in row.standbys]
    return lines or ["no copy"]


def _line(view: View, row: VolumeSet, one: Standby, status: CopyStatus | None) -> str:
    more = "lag unknown"
    if one.node_id in view.nodes and (sickness := view.nodes[one.node_id].sickness):
        return f"{name_of(view, one.node_id)} sick: {sickness}"
    if one.state is CopyState.COPYING and _awaits_database(view, row):
        return f"{name_of(view, one.node_id)} waits until PostgreSQL runs"
    if status is None:
        more = "node is down" if is_lost(view, one.node_id) else "no answer"
    elif one.state is CopyState.COPYING:
        more = f"{size(status.received_bytes)} received"
    elif status.lag_ms is not None:
        more = f"lag {span(status.lag_ms)}"
    said = f"{name_of(view, one.node_id)} {row.state_in_words(one)}"
    said += "" if row.policy.streams and more.startswith("lag") else f", {more}"
    owner = view.nodes.get(row.owner)
    if owner and owner.state is NodeState.SUSPECT and row.stream.sync and not row.services:
        said += f" when {owner.name} was last heard"
    return ", ".join(filter(None, (said, one.obstacle, why_cannot_start(view, row, one.node_id))))


def _unformed(view: View, wanted: Wanted) -> Iterator[SetFinding]:
    """Yield why volumes with data are in no set, unless the leader is about to put them there."""
    sets = sets_by_volume(view)
    if not (outside := sorted(wanted.names - sets.keys())):
        return
    places = (pair for held in view.held_volumes.values() for pair in places_of(held).items())
    nodes = {node_id for name, node_id in places if name in wanted.names}
    where, why = listed(sorted(name_of(view, one) for one in nodes)), ""
    node = view.nodes.get(min(nodes)) if nodes else None
    if len(nodes) > 1:
        why = f"the data that must move together is on {where}"
    elif node is not None and not can_keep(node, wanted.members):
        pool = node.description.volume_pool
        lack = pool and (pool.stream_obstacle if wanted.policy.streams else pool.obstacle)
        why = f"{where} has no volume pool" + (f" ({lack})" if lack else "")
    elif wanted.policy.streams and len(wanted.names) > 1:
        why = "`standby: postgres` copies only one volume"
    elif len(wanted.names) > MAX_VOLUMES or len(view.volume_sets) >= MAX_SETS:
        why = f"the limits are {MAX_SETS} sets of {MAX_VOLUMES} volumes"
    if why:
        text = f"{listed(outside, most=3)} cannot get a standby, because {why}"
        yield SetFinding(outside[0], text, HELP, AlertKind.STANDBY_MISSING)


def set_changes(before: View, view: View, row: VolumeSet) -> Iterator[tuple[int, str, str]]:
    """Yield the time, the name and the sentence of each event of the set since `before`."""
    known = before.volume_sets.get(row.id) or VolumeSet(id=row.id, names=(), owner=row.owner)
    if known is row or row.is_ended:
        return
    yield from _switch_changes(view, known, row)
    if row.failure and row.failed_ms != known.failed_ms:
        yield row.failed_ms, "move failed", _failure(view, row)
    elif known.takeover and not row.takeover and row.epoch == known.epoch:
        stays = f"{row.title} stays on {name_of(view, row.owner)}"
        yield view.clock_ms, f"{_NOUNS[known.takeover.kind][0]} cancelled", stays
    if row.takeover is not None:
        now = under_way(view, row, row.takeover)
        if known.takeover is None or row.takeovers != known.takeovers:
            yield row.takeover.began_ms, f"{_NOUNS[row.takeover.kind][0]} begun", str(now)
        elif now.alert and now != under_way(before, known, known.takeover):
            yield view.clock_ms, "takeover waits", str(now)
    if row.obstacle and row.obstacle != known.obstacle:
        yield view.clock_ms, "blocked", row.obstacle
    yield from _copy_changes(view, known, row)


def _copy_changes(view: View, known: VolumeSet, row: VolumeSet) -> Iterator[tuple[int, str, str]]:
    for one in (one for one in row.standbys if not is_lost(view, one.node_id)):
        was = known.standby(one.node_id)
        if was is None or (was.state, was.obstacle) != (one.state, one.obstacle):
            word = row.state_in_words(one).replace("copying", "begun").replace("in sync", "whole")
            at_ms = view.clock_ms if was and was.state is one.state else one.since_ms
            yield at_ms, f"copy {'stuck' if one.obstacle else word}", _copy(view, row, one)


def _switch_changes(view: View, known: VolumeSet, row: VolumeSet) -> Iterator[tuple[int, str, str]]:
    earlier = {one.at_ms: one for one in known.history}
    for switch in row.history:
        if (was := earlier.get(switch.at_ms)) is None or was.epoch != switch.epoch:
            yield switch.at_ms, _NOUNS[switch.kind][1], switched(view, row, switch)
        elif was.lost_ms != switch.lost_ms:
            yield view.clock_ms, "loss corrected", switched(view, row, switch)
