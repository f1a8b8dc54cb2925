"""The page of volumes, with their standby copies and their backups."""

from collections.abc import Sequence

from attrs import evolve

from meshswarm.api.dashboard.lists.page import (
    Cell,
    ListPage,
    Reading,
    Row,
    Section,
    ago,
    joined,
    workload_link,
    worst_first,
)
from meshswarm.api.dashboard.models.words import (
    Sentence,
    Stress,
    Tone,
    as_sentence,
    counted,
    host_link,
    in_words,
)
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.model.backup import Backup
from meshswarm.model.standby import CopyState
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import set_among
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def volumes_page(reading: Reading) -> ListPage:
    """Return the page of all volumes that tasks have used, and of the cluster's backups."""
    view = reading.view
    data, unsaved = backups.data_in(view), len(backups.unsaved(view))
    rest = (
        f"{counted(unsaved, 'volume in use has', 'volumes in use have')} no backup."
        if unsaved
        else ""
    )
    says = [Sentence(Tone.OK, (f"The cluster has {counted(len(data), 'volume')}.",), rest)]
    if lost := [
        one.name for one in data if one.services and one.node_id and is_lost(view, one.node_id)
    ]:
        lead = (f"The data in {in_words(lost)} is ", Stress("out of reach"), ".")
        says = [Sentence(Tone.DOWN, lead, rest)]
    for one in backups.troubles(view, reading.survey.at_ms):
        text = as_sentence(one.text, (own.name for own in data))
        says.append(Sentence(Tone.WARN, (text,), f"`{one.command}`"))
    note = "`meshswarm volume ls` also asks the nodes for present sizes, and for the lag of copies."
    rows = [_backup(one) for one in backups.newest_first(view)]
    heads = ("Backup", "Began", "Size", "Contains", "State")
    volumes = evolve(volume_section(view, data), note=note)
    return ListPage(says, [volumes, Section("Backups", heads, rows, _about_plan(view))])


def volume_section(view: View, data: Sequence[backups.Data]) -> Section:
    """Return the table of these volumes."""
    made, rows = backups.newest_first(view), []
    for one in data:
        tone, copies = _copies(view, one)
        if not one.services:
            tone = Tone.OFF
        elif one.node_id and is_lost(view, one.node_id):
            tone = Tone.DOWN
        node = _node(view, one.node_id) if one.node_id else "shared"
        users = joined([workload_link(view, name) for name in one.services]) or "no service"
        rows.append(Row((one.name, node, users, copies, _last_backup(made, one)), tone))
    heads = ("Volume", "Node", "Used by", "Standby copies", "Last backup")
    return Section("Volumes", heads, worst_first(rows))


def _node(view: View, node_id: NodeId) -> Cell:
    if node_id not in view.nodes:
        return "a removed node"
    state = " (sick)" if view.nodes[node_id].sickness else " (down)" * is_lost(view, node_id)
    return host_link(name_of(view, node_id)), state


def _copies(view: View, data: backups.Data) -> tuple[Tone, str]:
    """Return the standbys of a volume in words; with a warning if too few have a whole copy."""
    row = set_among(view, [data.name], [data.node_id] if data.node_id else [])
    if row is None:
        return Tone.OK, "none"
    said, whole = [], 0
    for one in row.standbys:
        state = "down" if is_lost(view, one.node_id) else row.state_in_words(one)
        whole += state != "down" and one.state is CopyState.WHOLE
        said.append(
            f"{name_of(view, one.node_id)} ({': '.join(filter(None, (state, one.obstacle)))})"
        )
    if (missing := row.policy.copies - len(said)) > 0:
        said.append(f"{counted(missing, 'copy has', 'copies have')} no node")
    return Tone.OK if whole >= row.policy.copies else Tone.WARN, ", ".join(said)


def _last_backup(made: Sequence[Backup], data: backups.Data) -> Cell:
    for backup in made:
        if part := backups.part_for(backup, data):
            flaw = ", changed while it was read" if part.is_torn else ""
            return *ago(backup.started_at_ms), f", {size(part.size_bytes)}{flaw}"
    return "excluded" if data.is_excluded else "none"


def _backup(backup: Backup) -> Row:
    saved = [one for one in backup.parts if one.snapshot]
    tone, state = (Tone.OK, "whole") if backup.is_whole else (Tone.WARN, backup.summary)
    if not backup.ended_at_ms:
        tone, state = Tone.MOVE, "running"
    amount, names = size(sum(one.size_bytes for one in saved)), in_words(one.title for one in saved)
    return Row((backup.id, ago(backup.started_at_ms), amount, names, state), tone)


def _about_plan(view: View) -> str:
    plan = backups.plan_of(view)
    if plan is None or not plan.is_enabled:
        return "The cluster's backups are off. `meshswarm backup enable REPOSITORY` starts them."
    if plan.is_held:
        return f"This restored cluster is on hold, and makes no backups; {backups.RESUME}."
    when = (
        f"on the schedule `{plan.schedule}` ({plan.timezone})"
        if plan.schedule
        else "only with `meshswarm backup run`"
    )
    return f"Backups go to {plan.repository} {when}."
