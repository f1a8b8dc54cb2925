"""Change the files in a volume's folder, and take such a step back. All calls block.

A step has a folder beside the volume's, which no container sees. There each change has a *slot*
with the version that the volume does not have. A slot and its path change places in one call, so
the app never sees half a file, and the same exchange undoes the change. The mark is set last.
"""

import errno
import os
import shutil
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

from attrs import evolve

from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict
from meshswarm.features.project_folders.messages import MARK, Change, Seen, Step, packed, unpacked
from meshswarm.features.project_folders.reading import state_at
from meshswarm.features.project_folders.states import (
    DATABASE,
    EXECUTABLE,
    FILE,
    FOLDER,
    LINK,
    is_file,
    is_same,
)

ATTRIBUTE = "user.meshswarm.sent"
"""The extended attribute of the volume's folder with its mark. Copies of the volume keep it."""

KEPT_STEPS = 5
"""How many steps a volume can go back."""

PIECE_BYTES = 1 << 20

_SELINUX = "security.selinux"


class FolderOnDisk:
    """The folder of one volume. Calls raise `OSError` and `Conflict`, and must take turns."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._beside = folder, folders.edits_of(folder)
        self._running, self._services = self._beside / "running", self._beside / "services"

    def look(self, paths: Sequence[str]) -> Seen:
        """Return the mark, and the states of the paths."""
        self._recover()
        states, sizes = {}, {}
        for path in paths:
            with self._place(path) as place:
                states[path] = state_at(place) if place else ""
                if place and states[path] == FOLDER:
                    sizes[path] = _size_of(place)
        with os.scandir(self._folder) as entries:
            is_empty = not any(entries)
        return Seen(mark=self._mark(), is_empty=is_empty, states=states, sizes=sizes)

    def apply(self, step: Step, contents: IO[bytes]) -> None:
        """Carry out all changes, or none if a path no longer has the expected state."""
        self._recover()
        if (mark := self._mark()) == step.after:  # the caller has lost the answer
            return
        if mark not in (None, step.before):
            raise Conflict("another deploy has changed it meanwhile", hint="deploy again")
        home = self._beside / f"step-{time.time_ns()}"
        home.mkdir(parents=True)
        try:
            for number, change in enumerate(step.changes):
                self._stage(home / str(number), change, contents)
            check_unchanged(step, self.look([change.path for change in step.changes]))
        except BaseException:
            shutil.rmtree(home)
            raise
        _write(home / "step", packed(step))
        self._note(dict.fromkeys(step.services, step.after))
        try:
            self._take(home, step, is_first=True)
        except OSError:
            self._recover()
            raise
        if any(change.have.startswith(DATABASE) for change in step.changes):
            (home / "step").unlink()  # an old journal must never meet a database that has moved on
        for old in self._homes()[KEPT_STEPS:]:
            shutil.rmtree(old)

    def follow(self, service: str, mark: str) -> None:
        """Go to the version of a task that starts, if its service had another one before."""
        self._recover()
        if self._noted().get(service, mark) != mark:
            self.go_to(mark)
            self._note({service: mark})

    def go_to(self, mark: str) -> bool:
        """Undo or repeat steps until the volume has this mark. Return whether that was possible.

        Files that the app has changed since stay as they are.
        """
        self._recover()
        if self._mark() == mark:
            return True
        moves = [
            (home, move)
            for home in self._homes()
            if (step := _step_in(home))
            for move in (step, _reversed(step))
        ]
        ways: dict[str | None, list[tuple[Path, Step]]] = {self._mark(): []}
        for _ in range(KEPT_STEPS):
            for home, move in moves:
                if move.before in ways and move.after not in ways and _has_slots(home, move):
                    ways[move.after] = [*ways[move.before], (home, move)]
        for home, move in ways.get(mark, ()):
            self._take(home, move)
        return mark in ways

    def _take(self, home: Path, step: Step, *, is_first: bool = False) -> None:
        _write(self._running, home.name.encode())
        folders.sync(self._folder)
        numbered = sorted(enumerate(step.changes), key=lambda pair: pair[1].path)
        for number, change in (
            *(pair for pair in reversed(numbered) if not pair[1].want),
            *(pair for pair in numbered if pair[1].want),
        ):
            with self._place(change.path) as place:
                if place is not None:
                    _swap(home / str(number), place, change, may_displace=is_first)
        folders.sync(self._folder)
        if self._mark() is not None:
            os.setxattr(self._folder, ATTRIBUTE, step.after.encode())
        self._running.unlink()
        folders.sync(self._folder)

    def _recover(self) -> None:
        """Undo the part of a step that a crash has interrupted."""
        if self._running.exists():
            home = self._beside / self._running.read_text()
            if step := _step_in(home):
                self._take(home, step if self._mark() == step.after else _reversed(step))
            self._running.unlink(missing_ok=True)

    def _stage(self, slot: Path, change: Change, contents: IO[bytes]) -> None:
        """Create the new version. A file that replaces another one gets its owner and mode."""
        mode, uid, gid = change.mode, change.uid, change.gid
        if is_file(change.want):
            with self._place(change.path) as place:
                if (
                    place
                    and os.path.lexists(place)
                    and stat.S_ISREG((old := place.lstat()).st_mode)
                ):
                    mode, uid, gid = old.st_mode, old.st_uid, old.st_gid
            with slot.open("xb") as file:
                for left in range(change.size, 0, -PIECE_BYTES):
                    file.write(contents.read(min(left, PIECE_BYTES)))
        elif change.want.startswith(LINK):
            slot.symlink_to(change.leads_to)
        elif change.want:
            slot.mkdir()
        else:
            return
        os.lchown(slot, uid, gid)
        if not slot.is_symlink():
            slot.chmod(mode_for(change.want, mode))
        if _SELINUX in _attributes(self._folder):  # a renamed file keeps its label
            os.setxattr(slot, _SELINUX, os.getxattr(self._folder, _SELINUX), follow_symlinks=False)
        if not is_same(state_at(slot), change.want):
            raise Conflict(f"{change.path!r} changed while it was sent", hint="deploy again")

    @contextmanager
    def _place(self, path: str) -> Iterator[Path | None]:
        """Yield a name for the path that no link can redirect; None if its folder is missing."""
        with ExitStack() as opened:
            try:
                parent = opened.enter_context(folders.parent_of(self._folder, path))
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                    raise
                parent = None
            yield parent and parent / path.rpartition("/")[2]

    def _mark(self) -> str | None:
        try:
            mark = os.getxattr(self._folder, ATTRIBUTE).decode(errors="replace")
        except OSError as error:
            if error.errno not in (errno.ENODATA, errno.ENOTSUP):
                raise
            return "" if error.errno == errno.ENODATA else None
        return mark if MARK.fullmatch(mark) else ""

    def _homes(self) -> list[Path]:
        """Return the folders of the steps, the latest first."""
        return sorted(self._beside.glob("step-*"), reverse=True)

    def _noted(self) -> dict[str, str]:
        """Return the version that each service had last."""
        is_there = self._services.exists()
        return unpacked([self._services.read_bytes()], dict[str, str]) if is_there else {}

    def _note(self, marks: dict[str, str]) -> None:
        _write(self._services, packed(self._noted() | marks))


def check_unchanged(step: Step, seen: Seen) -> None:
    """Raise `Conflict` unless the volume still has the states that the deploy has compared."""
    for change in step.changes:
        if seen.states[change.path] not in (change.have, change.want):
            raise Conflict(f"the app has changed {change.path!r} meanwhile", hint="deploy again")


def mode_for(state: str, mode: int) -> int:
    """Return the permission bits with the executable bits of the state. No file gets setuid."""
    if state == FOLDER:
        return mode & 0o3777
    if state.startswith(EXECUTABLE) and not mode & stat.S_IXUSR:
        mode |= stat.S_IXUSR | (mode & 0o444) >> 2
    elif state.startswith(FILE) and mode & stat.S_IXUSR:
        mode &= ~0o111
    return mode & 0o777


def _swap(slot: Path, place: Path, change: Change, *, may_displace: bool) -> None:
    """Give the place the slot's version, unless the app has changed it, or has files in it."""
    found = state_at(place)
    if found == change.want or not is_same(found, change.have):
        return
    if found == FOLDER and _size_of(place) and not (may_displace and change.want):
        return
    if not is_same(state_at(slot), change.want):
        return
    if found and change.want:
        folders.exchange(slot, place)
    elif found:
        place.rename(slot)
    else:
        with suppress(FileExistsError):  # the app was quicker
            folders.rename(slot, place, folders.RENAME_NOREPLACE)


def _has_slots(home: Path, step: Step) -> bool:
    """Return whether the step can be taken. After a restore, its slots have the wrong side."""
    return all(
        is_same(state_at(home / str(number)), change.want)
        for number, change in enumerate(step.changes)
        if change.want not in ("", FOLDER)
    )


def _reversed(step: Step) -> Step:
    changes = tuple(evolve(change, have=change.want, want=change.have) for change in step.changes)
    return Step(before=step.after, after=step.before, changes=changes)


def _step_in(home: Path) -> Step | None:
    return unpacked([(home / "step").read_bytes()], Step) if (home / "step").exists() else None


def _size_of(folder: Path) -> int:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        with os.scandir(descriptor) as entries:
            return sum(1 for _ in entries)
    finally:
        os.close(descriptor)


def _attributes(folder: Path) -> list[str]:
    try:
        return os.listxattr(folder)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []


def _write(path: Path, data: bytes) -> None:
    """Replace a file in one step."""
    with (new := path.with_suffix(".new")).open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)
