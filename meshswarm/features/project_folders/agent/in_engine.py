"""Change a volume's files through the engine's archive API. All calls block.

This serves nodes that cannot reach the engine's folders. That API cannot delete files, set a mark,
or undo a step.
"""

import tarfile
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import IO

from meshswarm.agent.runtimes.docker.engine.calls import GO_DIRECTORY
from meshswarm.agent.runtimes.docker.volumes import volume_engine
from meshswarm.agent.runtimes.docker.volumes.volume_engine import PIECE_BYTES, VolumeEngine
from meshswarm.errors import Conflict
from meshswarm.features.project_folders.agent.on_disk import check_unchanged, mode_for
from meshswarm.features.project_folders.decide import parents_of
from meshswarm.features.project_folders.messages import Seen, Step
from meshswarm.features.project_folders.states import (
    FOLDER,
    SPECIAL,
    is_file,
    is_same,
    state_of_file,
    state_of_link,
)

_TOP = f"/{volume_engine.FOLDER}"


class FolderInEngine:
    """One volume of an engine. Calls raise `RuntimeFailure` and `Conflict`."""

    def __init__(self, engine: VolumeEngine, volume: str) -> None:
        self._engine, self._volume = engine, volume
        self._headers: dict[str, tarfile.TarInfo] = {}
        """The header of each file that `look` has seen."""

    def look(self, paths: Sequence[str]) -> Seen:
        """Return the states of the paths."""
        states: dict[str, str] = {}
        if paths:
            with self._engine.helper(self._volume) as helper:
                for path in sorted({*paths, *chain.from_iterable(map(parents_of, paths))}):
                    is_reached = all(states[parent] == FOLDER for parent in parents_of(path))
                    states[path] = self._state(helper, path) if is_reached else ""
        return Seen(can_delete=False, states=states)

    def apply(self, step: Step, contents: IO[bytes]) -> None:
        """Write the new files, folders and links."""
        check_unchanged(step, self.look([change.path for change in step.changes]))
        with tempfile.TemporaryFile() as file:
            with tarfile.open(fileobj=file, mode="w") as archive:
                for change in (change for change in step.changes if change.want):
                    member, like = tarfile.TarInfo(change.path), change
                    old = self._headers.get(change.path) if is_file(change.want) else None
                    member.mode = mode_for(change.want, (old or like).mode)
                    member.uid, member.gid = (old or like).uid, (old or like).gid
                    member.mtime = time.time_ns() // 10**9
                    if is_file(change.want):
                        member.size = change.size
                    else:
                        member.type = tarfile.DIRTYPE if change.want == FOLDER else tarfile.SYMTYPE
                        member.linkname = change.leads_to
                    archive.addfile(member, contents if member.isreg() else None)
            file.seek(0)
            _check_contents(step, file)
            file.seek(0)
            with self._engine.helper(self._volume) as helper:
                pieces = iter(partial(file.read, PIECE_BYTES), b"")
                self._engine.write_files(helper, _TOP, lambda: pieces)

    def _state(self, helper: str, path: str) -> str:
        if (mode := self._engine.mode_of(helper, f"{_TOP}/{path}")) is None:
            return ""
        if mode & GO_DIRECTORY:
            return FOLDER
        with self._archive(helper, path) as archive:
            member = archive.next()
            if member is not None and member.issym():
                return state_of_link(member.linkname)
            if member is None or not member.isreg() or not (file := archive.extractfile(member)):
                return SPECIAL
            self._headers[path] = member
            return state_of_file(file, member.mode)

    @contextmanager
    def _archive(self, helper: str, path: str) -> Iterator[tarfile.TarFile]:
        with tempfile.TemporaryFile() as file:
            file.writelines(self._engine.read_files(helper, f"{_TOP}/{path}", PIECE_BYTES))
            file.seek(0)
            with tarfile.open(fileobj=file, mode="r:") as archive:
                yield archive


def _check_contents(step: Step, file: IO[bytes]) -> None:
    wanted = {change.path: change.want for change in step.changes}
    with tarfile.open(fileobj=file, mode="r:") as archive:
        for member in archive:
            content = archive.extractfile(member) if member.isreg() else None
            if content and not is_same(state_of_file(content, member.mode), wanted[member.name]):
                raise Conflict(f"{member.name!r} changed while it was sent", hint="deploy again")
