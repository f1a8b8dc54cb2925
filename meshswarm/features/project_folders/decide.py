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
    is_same,
)
from meshswarm.model.volume import OnConflict

States = Mapping[str, str]
"""The state of each path in a folder."""

KEPT_VERSIONS = 20
"""How many sent versions of a folder the cluster remembers, besides the first one."""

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
class SentFolder:
    """The versions of a folder that deploys have sent."""

    first: States
    """The files that have filled the volume."""
    versions: tuple[SentVersion, ...] = ()
    """The latest comes last."""
    senders: Mapping[str, str] = Factory(dict)
    """The working copy that has sent each path that git did not track."""

    def at(self, mark: str | None) -> States:
        """Return the version with this mark, or the latest one if that is not known."""
        if mark == "" or not self.versions:
            return self.first
        version = next((known for known in self.versions if known.mark == mark), self.versions[-1])
        return {
            path: state for path, state in {**self.first, **version.differences}.items() if state
        }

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


def spared(sent: SentFolder, base: States, local: LocalFolder) -> list[str]:
    """Return the sent paths whose absence here does not mean that the user has deleted them.

    A clone lacks the files that git does not track, and those may be the only copy of uploads.
    """
    is_blank = local.is_blank

    def is_deleted(path: str) -> bool:
        if (sender := sent.senders.get(path)) is None:
            return True
        is_complete = sender == local.sender or local.tracked is None
        return is_complete and sender != UNKNOWN and not is_blank

    missing = base.keys() - local.states.keys()
    kept = {path for path in missing if local.skips(path) or not is_deleted(path)}
    kept |= missing & {parent for path in kept for parent in parents_of(path)}
    return sorted(
        path
        for path in kept
        if all(local.states.get(parent, FOLDER) == FOLDER for parent in parents_of(path))
    )


def with_version(sent: SentFolder, base: States, local: LocalFolder) -> SentFolder:
    """Return the record whose latest version is `base` with the user's edits."""
    wanted = {path: base[path] for path in spared(sent, base, local)} | dict(local.states)
    differences = {path: wanted.get(path, "") for path in differing(sent.first, wanted)}
    digest = hashlib.sha256(json.dumps(differences).encode()).hexdigest()
    version = SentVersion(mark=digest[:16] if differences else "", differences=differences)
    others = [known for known in sent.versions if known.mark != version.mark]
    versions = (*others, version)[-KEPT_VERSIONS:] if others or differences else ()
    known = {path for states in (sent.first, *(x.differences for x in versions)) for path in states}
    senders = {path: sender for path, sender in sent.senders.items() if path in known}
    for path, state in local.states.items():
        if path in (local.tracked or ()):
            senders.pop(path, None)
        elif state != base.get(path) or senders.get(path) == UNKNOWN:
            senders[path] = local.sender
    return evolve(sent, versions=versions, senders=senders)


def first_sent(local: LocalFolder) -> SentFolder:
    """Return the record of a folder that fills a new volume."""
    return with_version(SentFolder(first=local.states), {}, local)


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
    sent: SentFolder, base: States, edited: Collection[str], seen: Seen, choice: OnConflict
) -> Merge:
    """Return what takes the `edited` paths of a volume from `base` to the latest version."""
    wanted = sent.at(None)
    needed = {parent for path in edited if path in wanted for parent in parents_of(path)}
    changes, conflicts = dict[str, Change](), dict[str, Change]()
    for path in sorted({*edited, *needed}):
        was, have, want = base.get(path, ""), seen.states.get(path, ""), wanted.get(path, "")
        if was[:1] == want[:1] and {have[:1], want[:1]} == {FILE, EXECUTABLE}:
            want = have[0] + want[1:]  # the app has changed the mode, and the user has not
        if have == want:
            continue
        changes[path] = Change(path=path, have=have, want=want)
        is_untouched = is_same(have, was) or is_same(have, want) or sent.has_sent(path, have)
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
