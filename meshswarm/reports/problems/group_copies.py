"""Find the problems of the copies of one volume group."""

from collections.abc import Iterator
from functools import partial

from attrs import frozen

from meshswarm.control.standby.candidates import takers_of
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.model.node import Availability
from meshswarm.model.volume_group import (
    Copying,
    CopyState,
    Mirroring,
    Standby,
    Switch,
    VolumeGroup,
)
from meshswarm.reports.explain import group_words as words
from meshswarm.reports.problems.codes import NOTE, WARNING, Code
from meshswarm.reports.problems.problem import Problem, run
from meshswarm.store.lookups.volume_transfers import name_of, tasks_using
from meshswarm.store.view import View

CATCH_UP_MS = 60_000
"""How long a copy may be behind without an alert. A restart of its primary's node takes less."""

ALONE_MS = {Copying.MIRROR: CATCH_UP_MS, Copying.STREAM: 15_000}
"""How long a group may lack a synchronous copy without an alert. A move takes less."""

AWAY_MS = 300_000
"""How long a standby that is down still counts as a standby."""

LONG_CATCH_UP_MS = 900_000
"""How long a mirrored copy that was complete may catch up without an alert."""


@frozen
class GroupFinding(Problem):
    """A problem of a group. Its subject is the group's main volume."""

    @property
    def volume(self) -> str:
        """Return the subject."""
        return self.subject

    @property
    def statement(self) -> str:
        """Return the text."""
        return self.text


def of_copies(view: View, row: VolumeGroup, now_ms: int) -> Iterator[GroupFinding]:
    """Yield the problems of the group's copies. Without a synchronous one, they are one problem."""
    found = list(_of_each_copy(view, row, now_ms))
    sync = (standby for standby in row.standbys if standby.node_id in row.synchronous)
    has_sync = any(standby.state is not CopyState.COPYING for standby in sync)
    is_healing = any(_catches_up(view, row, standby) for standby in row.standbys)
    if has_sync or is_healing:
        yield from found
    else:
        yield _alone(view, row, found, now_ms)


def _of_each_copy(view: View, row: VolumeGroup, now_ms: int) -> Iterator[GroupFinding]:
    present = 0
    for standby in (standby for standby in row.standbys if standby.node_id in view.nodes):
        node = view.nodes[standby.node_id]
        present += not is_lost(view, node.id) or now_ms < node.since_ms + AWAY_MS
        yield from _of_copy(view, row, standby, now_ms)
    if present < row.policy.copies:
        has = f"only {present} of {row.policy.copies} standbys" if present else "no standby"
        needs = "an active node that can run its services and has space in its volume pool"
        said, more = f"{words.short_title(row)} has {has}", (f"a copy needs {needs}",)
        yield GroupFinding(Code.STANDBY_MISSING, row.main_volume, said, more=more)


def lost_keeper(view: View) -> str:
    """Return the name of a node that could keep copies if it were not down; else ""."""
    down = (node for node in view.sorted_nodes() if is_lost(view, node.id))
    return next((node.name for node in down if node.description.keeps_volume_groups), "")


def _of_copy(view: View, row: VolumeGroup, standby: Standby, now_ms: int) -> Iterator[GroupFinding]:
    node, state = view.nodes[standby.node_id], words.copy_state(view, row, standby)
    found = partial(GroupFinding, subject=row.main_volume, node=node.name)
    copy, away = f"the copy of {words.short_title(row)} on {node.name}", Code.STANDBY_AWAY
    if is_lost(view, node.id) or node.why_unhealthy:
        state = "unhealthy" if node.why_unhealthy else "down"
        said = f"the standby of {words.app_title(view, row)} on {node.name} is {state}"
        yield found(away, headline=said, since_ms=node.since_ms)
    elif row.mirror and _catches_up(view, row, standby):
        yield _of_catch_up(view, row, row.mirror, standby, now_ms)
    elif standby.obstacle or standby.state is CopyState.BEHIND:
        yield found(
            Code.STANDBY_BEHIND,
            headline=f"{copy} {state}",
            reason=standby.obstacle,
            since_ms=standby.since_ms,
            node=(not standby.obstacle and _lost_primary(view, row, standby)) or node.name,
            is_due=now_ms >= standby.since_ms + CATCH_UP_MS,
        )
    elif standby.state is CopyState.COPYING:
        is_needed = len(takers_of(view, row)) < row.policy.copies
        code = Code.STANDBY_COPYING if is_needed else Code.VOLUME_CHANGING
        yield found(code, headline=f"{copy} {state}", since_ms=standby.since_ms, node="")
    elif node.availability is Availability.DRAIN and gets_new_copy(view, row):
        said = f"{copy} is being replaced because {node.name} is drained"
        yield found(away, headline=said, remedies=())
    elif node.id in view.members and view.members[node.id].leaves:
        yield found(away, headline=f"{copy} {state}, but {node.name} is leaving the cluster")
    elif node.availability is not Availability.ACTIVE:
        remedies = run(f"meshswarm node activate {node.name}")
        said = f"{copy} {state}, but {node.name} takes no tasks"
        yield found(away, headline=said, remedies=remedies)


def _catches_up(view: View, row: VolumeGroup, standby: Standby) -> bool:
    """Return whether this is a mirrored copy that is getting in sync by itself."""
    if row.mirror is None or standby.state is CopyState.WHOLE or standby.obstacle:
        return False
    return not (is_lost(view, standby.node_id) or view.nodes[standby.node_id].why_unhealthy)


def _of_catch_up(
    view: View, row: VolumeGroup, mirror: Mirroring, standby: Standby, now_ms: int
) -> GroupFinding:
    """Return a note, which becomes a warning if the group lacks this copy for long."""
    since_ms = standby.since_ms if mirror.synchronous else mirror.alone_ms
    is_late = standby.state is CopyState.BEHIND and now_ms >= standby.since_ms + LONG_CATCH_UP_MS
    code = Code.STANDBY_BEHIND if is_late else Code.STANDBY_COPYING
    if sum(not is_lost(view, node_id) for node_id in mirror.synchronous) >= row.policy.copies:
        code = Code.VOLUME_CHANGING
    said = (
        f"the copy of {words.short_title(row)} on {name_of(view, standby.node_id)} is catching up"
    )
    risk = (
        f"until it is in sync, only the disk of {name_of(view, row.primary)} has the newest writes"
    )
    return GroupFinding(
        code,
        row.main_volume,
        said,
        more=() if mirror.synchronous else (risk,),
        severity=code.severity if now_ms >= since_ms + CATCH_UP_MS else NOTE,
        since_ms=since_ms,
        node=_lost_primary(view, row, standby),
    )


def _lost_primary(view: View, row: VolumeGroup, standby: Standby) -> str:
    """Return the name of the former primary, if the copy is behind since its loss; else ""."""
    last = row.last_switch
    is_since = last is not None and standby.since_ms <= last.at_ms + CATCH_UP_MS
    return name_of(view, last.source) if last and is_since and is_away_since(view, last) else ""


def gets_new_copy(view: View, row: VolumeGroup) -> bool:
    """Return whether a first copy is under way to a node that takes tasks."""
    copying = (x.node_id for x in row.standbys if x.state is CopyState.COPYING and not x.obstacle)
    nodes = (view.nodes[node_id] for node_id in copying if not is_lost(view, node_id))
    return any(
        node.availability is Availability.ACTIVE and not node.why_unhealthy for node in nodes
    )


def _alone(view: View, row: VolumeGroup, found: list[GroupFinding], now_ms: int) -> GroupFinding:
    """Return the problem of a group without a synchronous copy. `found` has the reasons."""
    volume, alone_ms = row.main_volume, (row.mirror or row.stream).alone_ms
    why, writes = [finding.text for finding in found], "writes" if row.mirror else "commits"
    if row.policy.streams and not tasks_using(view, row.primary, row.names):
        why = ["a copy becomes synchronous only while PostgreSQL runs"]
    return GroupFinding(
        Code.STANDBY_MISSING,
        volume,
        f"only the disk of {name_of(view, row.primary)} has the newest {writes} of {volume}",
        more=tuple(why),
        severity=WARNING if row.services else NOTE,
        since_ms=alone_ms,
        remedies=run("meshswarm volume ls"),
        node=next((finding.node for finding in found if finding.node), ""),
        is_due=now_ms >= alone_ms + ALONE_MS[row.copying] and bool(row.services),
    )


def is_away_since(view: View, switch: Switch) -> bool:
    """Return whether the present state of the former primary began before the takeover."""
    return switch.source in view.nodes and view.nodes[switch.source].since_ms <= switch.at_ms
