"""Decide which edits of a folder reach its volume, and which collide with the app's writes."""

import hashlib
import json
import posixpath
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping

from attrs import Factory, evolve, frozen

from meshswarm.features.project_folders.messages import Change, Seen
from meshswarm.features.project_folders.states import (
    DATABASE,
    EXECUTABLE,
    FILE,
    FOLDER,
    is_file,
    is_same,
)
from meshswarm.model.volume import OnConflict

States = Mapping[str, str]
"""The state of each path in a folder."""

KEPT_VERSIONS = 20
"""How many sent versions of a folder the cluster remembers, besides the first one."""

KEPT_COPIES = 20
"""How many working copies the cluster remembers. Fresh clones are forgotten first."""

UNKNOWN = "?"
"""The sender of a file that release 0.6 has sent."""

JOURNALS = ("-wal", "-shm", "-journal")
"""The endings of the files that belong to a database of SQLite."""

_DATABASE_MARKERS = frozenset(
    {
        "PG_VERSION",  # PostgreSQL
        "ibdata1",  # MySQL and MariaDB
        "WiredTiger",  # MongoDB
        "appendonly.aof.manifest",  # Redis and Valkey
        "node.lock",  # Elasticsearch and OpenSearch
        "chunks_head",  # Prometheus
        "influxd.bolt",
        "schema.DAT",  # RabbitMQ
    }
)


@frozen(kw_only=True)
class SentVersion:
    """A version of a folder, as its differences from the first one."""

    mark: str
    differences: States


@frozen(kw_only=True)
class WorkingCopy:
    """The folder of a working copy at its last deploy, as its differences from the first one."""

    id: str
    differences: States
    is_fresh: bool = False


@frozen(kw_only=True)
class SentFolder:
    """The versions of a folder that deploys have sent."""

    first: States
    """The files that have filled the volume."""
    versions: tuple[SentVersion, ...] = ()
    """The latest comes last."""
    senders: Mapping[str, str] = Factory(dict)
    """The working copy that has last changed each path that git did not track."""
    copies: tuple[WorkingCopy, ...] = ()
    """The one that has changed last comes last."""
    taken_over: States = Factory(dict)
    """The files of a move-in that the app may have written under Compose."""

    def at(self, mark: str | None) -> States:
        """Return the version with this mark, or the latest one if that is not known."""
        if mark == "" or not self.versions:
            return self.first
        version = next((known for known in self.versions if known.mark == mark), self.versions[-1])
        return self._with(version.differences)

    def had_by(self, sender: str) -> States | None:
        """Return the folder of a working copy at its last deploy; None if that is not known."""
        return next((self._with(x.differences) for x in self.copies if x.id == sender), None)

    def _with(self, differences: States) -> States:
        return {path: state for path, state in {**self.first, **differences}.items() if state}

    @property
    def mark(self) -> str:
        """Return the mark of the latest version."""
        return self.versions[-1].mark if self.versions else ""

    def has_sent(self, path: str, state: str) -> bool:
        """Return whether any known version had this content at the path."""
        known = (self.first, *(version.differences for version in self.versions))
        return bool(state) and any(is_same(states.get(path, ""), state) for states in known)


@frozen(kw_only=True)
class LocalFolder:
    """A folder in the working copy that deploys."""

    states: States = Factory(dict)
    skipped: Mapping[str, str] = Factory(dict)
    """The reason for each path that is left out with all below it; "" is the folder itself."""
    tracked: Collection[str] | None = None
    """The paths that git tracks, with their folders; None outside a repository."""
    sender: str = ""
    """The id of the working copy."""
    modified: Collection[str] = ()
    """The tracked paths whose content git does not have."""
    is_fresh: bool = False
    """Whether it is a new clone, whose untracked files a build has probably just made."""
    moves_in: bool = False
    """Whether containers of Compose have used it until now."""

    def is_in_git(self, path: str) -> bool:
        """Return whether git has the path with its present content."""
        return path in (self.tracked or ()) and path not in self.modified

    def skips(self, path: str) -> bool:
        """Return whether the path is left out of the comparison."""
        return any(outer in self.skipped for outer in ("", path, *parents_of(path)))

    @property
    def is_blank(self) -> bool:
        """Return whether it has only what a fresh clone has of a folder with ignored data."""
        names = (posixpath.basename(path) for path, state in self.states.items() if state != FOLDER)
        return all(name.startswith((".git", ".keep")) for name in names)


def is_database(names: Iterable[str]) -> bool:
    """Return whether a folder with these entries has files that are valid only together."""
    return not _DATABASE_MARKERS.isdisjoint(names)


def parents_of(path: str) -> Iterator[str]:
    """Yield the folders around a relative path, the nearest first."""
    while path := path.rpartition("/")[0]:
        yield path


def differing(base: States, wanted: States) -> list[str]:
    """Return the paths whose states differ, each folder before its content."""
    return sorted(path for path in {*base, *wanted} if base.get(path) != wanted.get(path))


@frozen(kw_only=True)
class Outcome:
    """The effect of a working copy on the record of its folder."""

    sent: SentFolder
    """The record whose latest version has the copy's edits."""
    spared: Collection[str] = ()
    """The paths that the copy lacks or has in another version, and that stay as they were sent."""
    disputed: States = Factory(dict)
    """The changed paths whose sent version the copy has never had, each with the one it had."""
    added_before: Collection[str] = ()
    """The files that a deploy has added already, and that the mark has lost in a rollback."""


def with_edits(sent: SentFolder, base: States, local: LocalFolder, choice: OnConflict) -> Outcome:
    """Return the record whose latest version is `base` with the edits of this working copy."""
    had, latest = sent.had_by(local.sender), sent.at(None)
    spared, disputed = _sorted_out(sent, base, local)
    if choice is OnConflict.KEEP:
        spared, disputed = spared | disputed, set()
    edited = {*differing(base, local.states)} - spared
    # A path that is sent or stays needs its folders, and a file has nothing below it.
    needed = spared & {x for path in edited & local.states.keys() for x in parents_of(path)}
    spared -= needed
    spared |= {x for path in spared & base.keys() for x in parents_of(path)} - local.states.keys()
    wanted = {path: state for path, state in local.states.items() if path not in spared}
    covered = {x for x in spared if any(wanted.get(y, FOLDER) != FOLDER for y in parents_of(x))}
    spared -= covered
    disputed |= (needed | covered) & base.keys()
    wanted |= {path: base[path] for path in spared & base.keys()}
    record = _with_version(sent, wanted)
    return Outcome(
        sent=evolve(
            record,
            senders=_senders(record, base, local),
            copies=_copies(sent, local),
            taken_over=_taken_over(sent, had, local, spared),
        ),
        spared=spared,
        disputed={path: (had or {}).get(path, "") for path in disputed},
        added_before={x for x in wanted.keys() - base.keys() if wanted[x] == latest.get(x)},
    )


def _sorted_out(sent: SentFolder, base: States, local: LocalFolder) -> tuple[set[str], set[str]]:
    """Return the differing paths that are no edits, and the edits that may undo newer content.

    Git brings the changes of tracked files to every copy. Any other file may just be old or missing
    here, so only the copy's own last deploy shows whether the user has changed it.
    """
    had, latest, is_blank = sent.had_by(local.sender), sent.at(None), local.is_blank
    spared, disputed = set[str](), set[str]()
    for path in differing(base, local.states):
        mine, before = local.states.get(path, ""), (had or {}).get(path, "")
        is_sender = sent.senders.get(path) == local.sender
        is_current = bool(before) and before in (base.get(path), latest.get(path))
        if not mine:
            was_tracked = local.tracked is not None and path not in sent.senders
            is_deleted = is_current or (is_sender and path not in latest)
            if local.skips(path) or not (was_tracked or (is_deleted and not is_blank)):
                spared.add(path)
        elif path in (local.tracked or ()) or is_sender or mine == latest.get(path):
            continue
        elif mine == before:
            spared.add(path)
        elif path in base and not (is_current or (had is None and local.is_fresh)):
            disputed.add(path)
    return spared, disputed


def _differences(first: States, states: States) -> States:
    return {path: states.get(path, "") for path in differing(first, states)}


def _with_version(sent: SentFolder, wanted: States) -> SentFolder:
    differences = _differences(sent.first, wanted)
    digest = hashlib.sha256(json.dumps(differences).encode()).hexdigest()
    version = SentVersion(mark=digest[:16] if differences else "", differences=differences)
    others = [known for known in sent.versions if known.mark != version.mark]
    versions = (*others, version)[-KEPT_VERSIONS:] if others or differences else ()
    return evolve(sent, versions=versions)


def _senders(sent: SentFolder, base: States, local: LocalFolder) -> dict[str, str]:
    """Return the senders after this copy has changed `base` to the latest version."""
    known = {x for states in (sent.first, *(x.differences for x in sent.versions)) for x in states}
    senders = {path: sender for path, sender in sent.senders.items() if path in known}
    wanted = sent.at(None)
    for path in {*base, *wanted}:
        if path in (local.tracked or ()) and path in local.states:
            senders.pop(path, None)
        elif wanted.get(path) != base.get(path):
            if path in wanted or path in senders or local.tracked is None:
                senders[path] = local.sender
        elif local.tracked is not None and wanted[path] == local.states.get(path):
            senders.setdefault(path, local.sender)  # git has stopped tracking it
    return senders


def _copies(sent: SentFolder, local: LocalFolder) -> tuple[WorkingCopy, ...]:
    """Return the known copies with this one. A clone that equals its commit needs no entry."""
    differences = _differences(sent.first, local.states)
    copy = WorkingCopy(id=local.sender, differences=differences, is_fresh=local.is_fresh)
    if copy in sent.copies:
        return sent.copies
    others = [known for known in sent.copies if known.id != copy.id]
    if local.tracked is not None and all(map(local.is_in_git, local.states)):
        return tuple(others)
    if len(others) >= KEPT_COPIES:
        others.remove(next((known for known in others if known.is_fresh), others[0]))
    return (*others, copy)


def _taken_over(
    sent: SentFolder, had: States | None, local: LocalFolder, spared: Collection[str]
) -> States:
    """Return the files of move-ins, without those that have turned out to be the user's."""

    def is_users(path: str, state: str) -> bool:
        if local.states.get(path) == state:
            return local.is_in_git(path) or (had is None and local.is_fresh)
        return had is not None and had.get(path) == state and path not in spared

    kept = {path: state for path, state in sent.taken_over.items() if not is_users(path, state)}
    brought = local.states.items() if local.moves_in else ()
    return kept | {x: state for x, state in brought if state != FOLDER and not local.is_in_git(x)}


def first_sent(local: LocalFolder) -> SentFolder:
    """Return the record of a folder that fills a new volume."""
    return with_edits(SentFolder(first=local.states), {}, local, OnConflict.SEND).sent


def paths_to_see(edited: Collection[str], base: States, wanted: States) -> list[str]:
    """Return the paths whose states in the volume `merge` needs."""
    parents = (parent for path in edited for parent in parents_of(path))
    databases = (x for x in edited if DATABASE in (base.get(x, "")[:1], wanted.get(x, "")[:1]))
    return sorted({*edited, *parents, *(path + end for path in databases for end in JOURNALS)})


@frozen(kw_only=True)
class Merge:
    """The outcome of a comparison. The changes lack the contents, owners and modes."""

    changes: tuple[Change, ...] = ()
    conflicts: tuple[Change, ...] = ()


def merge(
    outcome: Outcome, base: States, edited: Collection[str], seen: Seen, choice: OnConflict
) -> Merge:
    """Return what takes the `edited` paths of a volume from `base` to the latest version."""
    sent, wanted = outcome.sent, outcome.sent.at(None)
    needed = {parent for path in edited if path in wanted for parent in parents_of(path)}
    changes, conflicts = dict[str, Change](), dict[str, Change]()
    for path in sorted({*edited, *needed}):
        was, have, want = base.get(path, ""), seen.states.get(path, ""), wanted.get(path, "")
        if was[:1] == want[:1] and {have[:1], want[:1]} == {FILE, EXECUTABLE}:
            want = have[0] + want[1:]  # the app has changed the mode, and the user has not
        if have == want:
            continue
        is_untouched = is_same(have, was) or is_same(have, want) or sent.has_sent(path, have)
        if path in outcome.disputed:
            is_untouched = bool(have) and is_same(have, outcome.disputed[path])
        elif have and is_same(have, sent.taken_over.get(path, "")) and not is_same(have, want):
            is_untouched = False
        if path in outcome.added_before and is_file(have) and not is_untouched:
            continue  # the rollback has left it, since the app has written to it
        changes[path] = Change(path=path, have=have, want=want)
        # A database may have all its new data in its journal.
        if have.startswith(DATABASE) or not (is_untouched or (not have and want == FOLDER)):
            conflicts[path] = changes[path]
    conflicts |= {path: changes[path] for path in _crowded(changes, conflicts, seen)}
    if choice is OnConflict.SEND:
        journals = (
            x + end for x in conflicts if conflicts[x].have[:1] == DATABASE for end in JOURNALS
        )
        for path in filter(seen.states.get, journals):
            changes[path] = Change(path=path, have=seen.states[path], want="")
    else:
        changes = {
            path: change
            for path, change in changes.items()
            if conflicts.keys().isdisjoint((path, *parents_of(path)))
        }
    return Merge(
        changes=tuple(changes.values()),
        conflicts=tuple(map(conflicts.__getitem__, sorted(conflicts))),
    )


def _crowded(
    changes: Mapping[str, Change], conflicts: Collection[str], seen: Seen
) -> Iterator[str]:
    """Yield the folders that a file or link would replace, although the app has files in them."""
    leaving = Counter[str]()
    for path, change in sorted(changes.items(), reverse=True):
        is_emptied = change.have != FOLDER or leaving[path] == seen.sizes.get(path)
        if change.want and not is_emptied:
            yield path
        elif not change.want and is_emptied and path not in conflicts:
            leaving[posixpath.dirname(path)] += 1
