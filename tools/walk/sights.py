"""The judge of what a container sees: files, owners, free space, variables and its name. Pure.

A *sight* has the words that `/bin/sight` prints in one container, such as `owner:/mnt/a=0:0:755`.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import PurePosixPath

from attrs import frozen

from tools.walk.differences import Difference, intended
from tools.walk.project import Project

type Replica = tuple[str, int]
"""A role, and the place of one of its containers among the others."""

type Sights = Mapping[Replica, Mapping[str, str]]

SPACE_FACTOR = 2
"""Free space may differ by this factor, since other programs write to the same disk."""

EXAMPLES = 4
ASPECTS = {"text": "files", "owner": "owners", "free": "free space", "variable": "variables"}


@frozen(kw_only=True)
class Mismatch:
    """A file or variable that two containers see differently. None means that it is missing."""

    replica: Replica
    aspect: str
    subject: str
    ours: str | None
    wanted: str | None

    @property
    def name(self) -> str:
        """The last part of the path. A file has the same one in all containers that mount it."""
        return PurePosixPath(self.subject).name

    @property
    def identity(self) -> tuple[object, ...]:
        """Mismatches with one identity are the same fault, seen again."""
        values = () if self.aspect == "free space" else (self.ours, self.wanted)
        return self.aspect, self.name, *values

    def __str__(self) -> str:
        role, place = self.replica
        return f"{self.subject} of {role}.{place} is {self.ours}, and not {self.wanted}"


def mismatches(ours: Sights, wanted: Sights) -> Iterator[Mismatch]:
    """Yield what differs between the replicas that both sides have."""
    for replica in sorted(ours.keys() & wanted.keys()):
        here, there = ours[replica], wanted[replica]
        for key in sorted(here.keys() | there.keys()):
            kind, _, subject = key.partition(":")
            mine, other = here.get(key), there.get(key)
            if kind not in ASPECTS or mine == other:
                continue
            if kind == "free" and mine and other and _is_similar(int(mine), int(other)):
                continue
            is_missing = kind == "owner" and None in (mine, other)
            if is_missing and f"text:{subject}" in here.keys() | there.keys():
                continue  # its text shows that already
            aspect = ASPECTS["text" if is_missing else kind]
            yield Mismatch(replica=replica, aspect=aspect, subject=subject, ours=mine, wanted=other)


def _is_similar(ours: int, wanted: int) -> bool:
    return wanted / SPACE_FACTOR <= ours <= wanted * SPACE_FACTOR


def is_excused(mismatch: Mismatch, project: Project, unsent: Collection[str]) -> bool:
    """Return whether the manual allows it. `unsent` names the edits since the role's last `up`."""
    if mismatch.name in unsent:
        return intended(Difference.EDITED_FILES)
    mount = project.mount_at(mismatch.replica[0], mismatch.subject)
    if mismatch.aspect == "owners" and mount and mount.is_folder and mount.is_read_only:
        user, _, mode = (mismatch.ours or "").split(":")
        return user == "0" and bool(int(mode, 8) & 0o004) and intended(Difference.READ_ONLY_FILES)
    return False


def summarized(found: Iterable[Mismatch]) -> Iterator[str]:
    """Yield one fault for each aspect, with some examples."""
    by_aspect = defaultdict(list)
    for mismatch in found:
        by_aspect[mismatch.aspect].append(str(mismatch))
    for aspect, texts in by_aspect.items():
        rest = [f"and {len(texts) - EXAMPLES} more"] if texts[EXAMPLES:] else []
        yield f"{aspect}: {'; '.join((*texts[:EXAMPLES], *rest))}"


class HostNames:
    """Remembers the host name of each replica of one side, also while the replica is stopped."""

    def __init__(self) -> None:
        self._last: dict[Replica, str] = {}

    def changes(self, sights: Sights) -> dict[Replica, bool]:
        """Note the names, and return for each replica that had one whether it has changed."""
        names = {replica: sight["host"] for replica, sight in sights.items()}
        changed = {x: self._last[x] != name for x, name in names.items() if x in self._last}
        self._last |= names
        return changed


def misnamed(
    sights: Sights, ours: Mapping[Replica, bool], wanted: Mapping[Replica, bool]
) -> Iterator[str]:
    """Yield the faults in the host names, given whether each has changed on the two sides."""
    for role, place in sorted(ours.keys() & wanted.keys()):
        is_changed, may_change = ours[role, place], wanted[role, place]
        if is_changed > may_change:
            yield f"host name: that of {role}.{place} has changed"
        elif is_changed < may_change and not intended(Difference.HOST_NAMES):
            yield f"host name: that of {role}.{place} changes only with Compose"
    for name, count in Counter(sight["host"] for sight in sights.values()).items():
        if count > 1:
            yield f"host name: {count} containers are called {name}"


def miscounted(exit_codes: Iterable[int], wanted: int) -> Iterator[str]:
    """Yield a fault if the one-shot service has not run `wanted` times, by its exit codes.

    A rollback may run the old version after the new one has failed, so each code counts alone.
    """
    runs = Counter(exit_codes)
    for code, count in runs.items():
        if count > wanted:
            yield f"runs: the migration has ended {count} times with {code}, and not {wanted} times"
    if runs.total() < wanted and not intended(Difference.MIGRATIONS):
        yield f"runs: the migration has run {runs.total()} times, and not {wanted} times"
