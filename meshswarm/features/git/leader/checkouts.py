"""Keep the files of a source's newest commit, and those of older ones that a deploy still reads."""

import asyncio
import secrets
import shutil
from collections.abc import Container, Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.errors import Unavailable
from meshswarm.features.git.program.clone import Clone
from meshswarm.model.git import Commit


class Checkouts:
    """The checkouts in a folder. Those of an earlier process are never trusted."""

    def __init__(self, folder: Path) -> None:
        self._folder = self._newest = folder
        self._used: list[Path] = []
        self.commit = Commit()
        """The commit of the newest checkout."""

    def has(self, commit_id: str) -> bool:
        """Return whether the newest checkout is of this commit, and still exists."""
        return bool(commit_id) and self.commit.id == commit_id and self._newest.is_dir()

    async def renew(self, clone: Clone, branch: str) -> None:
        """Fetch the branch, and check out its newest commit into a new folder."""
        await asyncio.to_thread(self._prepare, {self._newest, *self._used})
        commit, place = await clone.fetch(branch), self._folder / secrets.token_hex(8)
        await clone.write(commit.id, place)
        self.commit, self._newest = commit, place

    @contextmanager
    def newest(self) -> Iterator[Path]:
        """Yield the newest checkout, which stays until the end of the block."""
        self._used.append(place := self._newest)
        try:
            yield place
        finally:
            self._used.remove(place)

    def _prepare(self, kept: Container[Path]) -> None:
        try:
            self._folder.parent.mkdir(0o700, parents=True, exist_ok=True)
            self._folder.mkdir(exist_ok=True)
            for place in list(self._folder.iterdir()):
                if place not in kept:
                    shutil.rmtree(place, ignore_errors=True)
        except OSError as error:
            raise Unavailable(f"the leader cannot use {self._folder}: {error.strerror}") from error
