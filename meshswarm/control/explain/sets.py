"""Judge volume sets and put them into words, for `why`, events, alerts, `doctor` and forecasts.

The view needs `TABLES`.
"""

from collections.abc import Iterator

from attrs import frozen

from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.standby.standbys import PATIENCE_MS
from meshswarm.control.standby.takeovers import best_offer, is_bearable, patience_ms
from meshswarm.control.standby.wanted import Wanted, wishes_in
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.wording import listed, seconds, size, span
from meshswarm.model.alert import AlertKind
from meshswarm.model.node import Availability
from meshswarm.model.service import Service
from meshswarm.model.standby_messages import CopyStatus, Statuses
from meshswarm.model.volume_set import (
    LEASE_S,
    CopyState,
    Standby,
    Switch,
    Takeover,
    TakeoverKind,
    VolumeSet,
)
from meshswarm.store.handlers.standby.volume_sets import MAX_SETS, MAX_VOLUMES
from meshswarm.store.lookups.set_prospects import prospect_of
from meshswarm.store.lookups.volume_sets import sets_by_volume, sorted_sets
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import owner_of, places_of
from meshswarm.store.view import Table, View

TABLES = (
    *(Table.NODES, Table.SERVICES, Table.JOBS, Table.RUNS, Table.NETWORKS),
    *(Table.HELD_VOLUMES, Table.VOLUME_SETS),
)

CATCH_UP_MS = 60_000
"""How long a copy may be behind without an alert. A restart of its owner's node takes less."""

LOSS_ALERT_MS = 3_600_000
LOSS_TOLD_MS = 86_400_000
"""How long lost writes are an alert, and how long they and failed moves are a finding."""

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

    def __str__(self) -> str:
        return f"{self.text}: {self.command}" if self.command else self.text


def findings(view: View, now_ms: int, service: str | None = None) -> Iterator[SetFinding]:
    """Yield the findings about all sets, or about those that move with the named service."""
    for row in sorted_sets(view):
        if not row.is_ended and service in (None, *row.services):
            yield from _of_set(view, row, now_ms)
    for wanted in wishes_in(view).sets:
        if service in (None, *(spec.name for spec in wanted.members)):
            yield from _unformed(view, wanted)


def tell_sets(view: View, service: Service, now_ms: int) -> list[str]:
    """Return the findings about a service's sets as sentences."""
    if not view.volume_sets and service.spec.standby is None:
        return []
    return [str(one) for one in findings(view, now_ms, owner_of(view, service))]


def _of_set(view: View, row: VolumeSet, now_ms: int) -> Iterator[SetFinding]:
    volume, owner, switch = min(row.volumes), name_of(view, row.owner), row.last_switch
    if row.takeover is not None:
        yield under_way(view, row, row.takeover)
    if row.obstacle:
        text = f"{owner} cannot set up or copy {row.title}: {row.obstacle}"
        yield SetFinding(volume, text, alert=AlertKind.VOLUME_BLOCKED)
    if row.failure and now_ms < row.failed_ms + LOSS_TOLD_MS:
        yield SetFinding(volume, _failure(view, row))
    if switch and switch.lost_ms != 0 and now_ms < switch.at_ms + LOSS_TOLD_MS:
        is_away = is_lost(view, switch.source)
        keeps = "keeps them aside " + ("when it returns" if is_away else "unless you remove them")
        text = _switched_in_doubt(view, row, switch)
        if switch.source in view.nodes:
            text += f"; {name_of(view, switch.source)} {keeps}"
        is_new = now_ms < switch.at_ms + LOSS_ALERT_MS
        alert = AlertKind.WRITES_LOST if is_new else None
        yield SetFinding(volume, text, "meshswarm volume aside ls", alert, switch.at_ms, is_new)
    if not is_lost(view, row.owner):
        yield from _of_copies(view, row, now_ms)


def under_way(view: View, row: VolumeSet, takeover: Takeover) -> SetFinding:
    """Return what the takeover waits for."""
    volume, owner = min(row.volumes), name_of(view, row.owner)
    if takeover.target is not None:
        target = name_of(view, takeover.target)
        step = f"{target} has the last writes" if takeover.is_stopped else "its tasks have stopped"
        does = "returns to a snapshot" if target == owner else f"moves from {owner} to {target}"
        return SetFinding(volume, f"{row.title} {does} once {step}", is_trouble=False)
    said, best = f"{row.title} is on {owner}, which is down", best_offer(view, row)
    waits = AlertKind.TAKEOVER_WAITS
    if best and not takeover.is_accepted and not is_bearable(row, best[1]):
        text = (
            f"{said}; the copy on {name_of(view, best[0])} may lack {_writes(best[1].lacks_ms)}, "
            f"and `max_loss` is {seconds(row.policy.max_loss_s)}; bring {owner} back, or accept "
            "the loss"
        )
        command = f"meshswarm volume takeover {volume}"
        return SetFinding(volume, text, command, waits, takeover.began_ms)
    if not (takers := _takers(view, row)):
        way = prospect_of(view, row)
        return SetFinding(volume, f"{said}, and {way.text}", way.command, waits, takeover.began_ms)
    silence = span(round(patience_ms(view, row, LivenessPolicy()), -3))
    text = (
        f"{said}; {takers} takes over once it has offered its copy and the old tasks are surely "
        f"cut off, by default after about {silence} of silence"
    )
    return SetFinding(volume, text)


def if_silent(view: View, row: VolumeSet) -> str:
    """Return the future of a task whose set is on a silent node."""
    if is_lost(view, row.owner):
        return str(prospect_of(view, row))
    if takers := _takers(view, row):
        return f"if it stays silent, the standby on {takers} takes over"
    return f"it waits for that node, because no other that is up has a whole copy of {row.title}"


def _takers(view: View, row: VolumeSet) -> str:
    whole = (one.node_id for one in row.standbys if one.state is not CopyState.COPYING)
    return listed(sorted(name_of(view, one) for one in whole if not is_lost(view, one)), " or ")


def switched(view: View, row: VolumeSet, switch: Switch) -> str:
    """Return the result of a takeover, with the writes that it has lost."""
    if switch.kind is TakeoverKind.RESTORE:
        return f"{row.title} has returned to a snapshot"
    source, target = name_of(view, switch.source), name_of(view, switch.target)
    loss = "without loss" if switch.lost_ms == 0 else f"with a loss of {_writes(switch.lost_ms)}"
    return f"{target} has taken {row.title} over from {source}, {loss}"


def _switched_in_doubt(view: View, row: VolumeSet, switch: Switch) -> str:
    """Return the same for a real takeover, where nobody knows whether the silent host had died."""
    more = f", and {seconds(LEASE_S)} more if the old task ran on unheard" if switch.lost_ms else ""
    return switched(view, row, switch) + more


def _writes(ms: int | None) -> str:
    return "an unknown amount of writes" if ms is None else f"up to about {span(ms)} of writes"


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
        elif one.obstacle or one.state is CopyState.BEHIND:
            alert = AlertKind.STANDBY_BEHIND if now_ms >= one.since_ms + CATCH_UP_MS else None
            yield SetFinding(volume, text, alert=alert, since_ms=one.since_ms)
        elif one.state is CopyState.COPYING:
            yield SetFinding(volume, text, is_trouble=False)
        elif node.availability is not Availability.ACTIVE:
            text += f", but {node.name} takes no tasks"
            yield SetFinding(volume, text, f"meshswarm node activate {node.name}")
    if present < row.policy.copies:
        has = f"only {present} of {row.policy.copies} standbys" if present else "no standby"
        needs = "an active node that can run its services and has room in its volume pool"
        text = f"{row.title} has {has}; a copy needs {needs}"
        yield SetFinding(volume, text, HELP, AlertKind.STANDBY_MISSING)


def _copy(view: View, row: VolumeSet, one: Standby) -> str:
    state = "is under way, and cannot take over yet"
    if one.obstacle:
        state = f"is stuck: {one.obstacle}"
    elif one.state is not CopyState.COPYING:
        state = f"is {one.state.value}"
    return f"the copy of {row.title} on {name_of(view, one.node_id)} {state}"


def copies_in_lines(view: View, row: VolumeSet, statuses: Statuses) -> list[str]:
    """Return the node, the state and the lag of each copy."""
    lines = [_line(view, one, statuses.get((row.id, one.node_id))) for one in row.standbys]
    return lines or ["no copy"]


def _line(view: View, one: Standby, status: CopyStatus | None) -> str:
    more = "lag unknown"
    if status is None:
        more = "node is down" if is_lost(view, one.node_id) else "no answer"
    elif one.state is CopyState.COPYING:
        more = f"{size(status.received_bytes)} received"
    elif status.lag_ms is not None:
        more = f"lag {span(status.lag_ms)}"
    said = f"{name_of(view, one.node_id)} {one.state.value}, {more}"
    return f"{said}, {one.obstacle}" if one.obstacle else said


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
    elif node is not None and not node.description.keeps_sets:
        pool = node.description.volume_pool
        why = f"{where} has no volume pool" + (f" ({pool.obstacle})" if pool else "")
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
    if (switch := row.last_switch) and switch != known.last_switch:
        yield switch.at_ms, _NOUNS[switch.kind][1], _switched_in_doubt(view, row, switch)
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
            word = "begun" if one.state is CopyState.COPYING else one.state.value
            at_ms = view.clock_ms if was and was.state is one.state else one.since_ms
            yield at_ms, f"copy {'stuck' if one.obstacle else word}", _copy(view, row, one)
