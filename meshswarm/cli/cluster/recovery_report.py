"""Say what a stopped manager has, what may be missing, and what its recovery does. Pure."""

from collections.abc import Iterable, Sequence

from attrs import frozen

from meshswarm.answers import Answer, ManagerStatus
from meshswarm.cluster.members.recovery import Survivor
from meshswarm.errors import Conflict
from meshswarm.formats.wording import age, count, listed
from meshswarm.reports.wording import instant


@frozen(kw_only=True)
class Outlook:
    """Everything that a user should know before a recovery."""

    manager: str
    survivor: Survivor
    answers: Sequence[Answer]
    """How the other managers answered."""
    damage: str = ""
    """The entries that are missing in this manager's own log, in words."""

    @property
    def lost(self) -> list[str]:
        """The other voters that do not answer."""
        answering = {answer.name for answer in self.answers if answer.status is not None}
        return [name for name in self.survivor.others if name not in answering]

    @property
    def unconfirmed(self) -> int:
        """The number of entries at the end of the log that may never have been committed."""
        return max(0, self.survivor.view.index - self.survivor.hard_state.commit)


def refuse_needless(outlook: Outlook) -> None:
    """Raise `Conflict` if no recovery is needed, or if another manager has newer data.

    None is needed if the cluster works, or would work as soon as this manager starts.
    """
    own, survivor = outlook.manager, outlook.survivor
    found = [answer.status for answer in outlook.answers if answer.status is not None]
    leading = next((status.name for status in found if status.raft_state == "Leader"), None)
    if leading is not None:
        raise Conflict(
            f"the cluster works: {leading} leads",
            hint=f"start {own}, and it gets what it lacks from the others",
        )
    sound = [status for status in found if status.last_index and not status.recovering]
    voting = [status.name for status in sound if status.name in survivor.others]
    needed = (len(survivor.others) + 1) // 2 + 1
    if not outlook.damage and len(voting) + 1 >= needed:
        raise Conflict(
            f"{listed([own, *voting])} have their data, and are a majority"
            if voting
            else f"{own} is the only manager that votes, and has its data",
            hint=f"start {own}: the cluster then continues without a loss",
        )
    newest = max(sound, key=_last, default=None)
    if newest is not None and newest.last_index > survivor.view.index:
        raise Conflict(
            f"{newest.name} has newer data: entry {newest.last_index}, and {own} only has "
            f"{survivor.view.index}",
            hint=f"recover {newest.name} instead; if that is not possible, stop its node first",
        )


def _last(status: ManagerStatus) -> int:
    return status.last_index


def document(outlook: Outlook, *, is_done: bool) -> dict[str, object]:
    """Return the outlook for programs. Keys are never renamed or removed."""
    view = outlook.survivor.view
    return {
        "manager": outlook.manager,
        "index": view.index,
        "term": view.term,
        "at": instant(view.clock_ms),
        "commit_index": outlook.survivor.hard_state.commit,
        "voters": sorted([outlook.manager, *outlook.survivor.others]),
        "lost": outlook.lost,
        "damage": outlook.damage or None,
        "services": len(view.services),
        "nodes": len(view.nodes),
        "recovered": is_done,
    }


def lines(outlook: Outlook, now_ms: int) -> list[str]:
    """Return the outlook for people."""
    own, view, others = outlook.manager, outlook.survivor.view, outlook.survivor.others
    when = f"{instant(view.clock_ms) or 'unknown'}, {age(view.clock_ms, now_ms)} ago"
    has = [
        ("manager", own),
        ("last entry", f"{view.index}, of term {view.term}"),
        ("last change", when),
        ("committed", f"up to entry {outlook.survivor.hard_state.commit}, as far as {own} knows"),
        ("has", f"{count(len(view.services), 'service')}, {count(len(view.nodes), 'node')}"),
        ("lost", listed(outlook.lost) or "no other manager"),
    ]
    return [
        *(f"{name:14}{text}" for name, text in has),
        "",
        *(f"- {sentence}" for sentence in [*_missing(outlook), *_effects(own, others)]),
    ]


def _missing(outlook: Outlook) -> Iterable[str]:
    own, others = outlook.manager, outlook.survivor.others
    if outlook.damage:
        yield f"{own} has lost a part of its own log: {outlook.damage}"
    if others:
        yield (
            f"May be missing: changes that {listed(others)} stored before {own} got them. "
            f"{own} cannot know whether there are any. `meshswarm plan` shows whether a stack "
            "is as in its file."
        )
    if outlook.unconfirmed:
        yield (
            "Changes that were sent when the majority was gone, and were never confirmed, take "
            f"effect: {outlook.unconfirmed} at the most."
        )


def _effects(own: str, others: Sequence[str]) -> Iterable[str]:
    yield (
        f"{own} leads alone from its next start on, with all of this. Workers go on with it, and "
        "their containers keep running."
    )
    if others:
        yield (
            f"{listed(others)} can no longer vote. When one of them starts again, it retains its "
            f"old data, gets that of {own}, and votes again."
        )
        yield (
            "Do this only if they are lost for good, with their disks. After a restart or a broken "
            "network the cluster continues by itself. Make sure that their hosts are off, or a "
            "database may serve there while its standby takes over."
        )
