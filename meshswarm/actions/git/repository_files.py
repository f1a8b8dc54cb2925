"""Read the files of one commit, and nothing around them.

A checkout's place differs between commits and managers, so the loader sees it at the path `TOP`.
Links are followed here step by step, because the system would follow them out of the checkout.
"""

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.actions.stacks import project, project_files
from meshswarm.compose.convert.project_files import Entry

TOP = "/(repository)"

MAX_LINKS = 40
"""How many links one path may pass, as in Linux."""

_FETCH = "which the cluster does not fetch; commit its content as plain files"
_NOT_FETCHED = {
    "(submodule)": f"a submodule, {_FETCH}",
    "(git-lfs)": f"stored in Git LFS, {_FETCH}",
    "(git-crypt)": "encrypted with git-crypt, which the cluster cannot open; use SOPS for secrets",
}
"""A checkout has a link in place of each such file. The keys are the targets of those links."""


class Refused(OSError):
    """A path leaves the repository, or needs content that the repository does not hold."""


def shown(text: str) -> str:
    """Return the text with its paths relative to the top of the repository."""
    return text.replace(f"{TOP}/", "").replace(TOP, ".")


class RepositoryFiles:
    """The files below `root`. Methods take paths that begin with `TOP`, and raise `Refused`."""

    def __init__(self, root: Path) -> None:
        self.root = str(root.resolve())

    def resolve(self, path: str) -> str:
        """Return the path without links and `..`. It need not exist."""
        outside = Refused(f"`{shown(path):.200}` leads out of the repository")
        if not f"{path}/".startswith(f"{TOP}/") or "\0" in path:
            raise outside
        waiting, done, links = path.removeprefix(TOP).split("/")[::-1], list[str](), 0
        while waiting:
            part = waiting.pop()
            if part in ("", "."):
                continue
            if part == "..":
                if not done:
                    raise outside
                done.pop()
            elif target := self._target("/".join((*done, part))):
                if target.startswith("/"):
                    raise outside
                if (links := links + 1) > MAX_LINKS:
                    raise Refused(f"`{shown(path):.200}` passes more than {MAX_LINKS} links")
                waiting += target.split("/")[::-1]
            else:
                done.append(part)
        return "/".join((TOP, *done))

    def on_disk(self, path: str) -> str:
        """Return the real place of a path."""
        return self.root + self.resolve(path).removeprefix(TOP)

    def read(self, path: str) -> bytes | None:
        """Return the bytes of a file, or None if it does not exist."""
        with _without_place():
            return project.read(self.on_disk(path))

    def look(self, path: str, limit: int) -> tuple[Entry, ...]:
        """List a file or folder. Links inside a folder are not followed."""
        with _without_place():
            return project_files.look(self.on_disk(path), limit)

    def check_fetched(self, folder: str, paths: Iterable[str]) -> None:
        """Refuse the entries of a folder's listing whose content the checkout lacks."""
        start = f"{self.resolve(folder)}/".removeprefix(f"{TOP}/")
        for path in paths:
            self._target(start + path)

    def _target(self, relative: str) -> str:
        """Return the target of a link whose folders are not links; empty for any other path."""
        place = Path(self.root, relative)
        try:
            # Unlike `os.path.islink`, this fails for a path that is too long to be examined.
            with _without_place():
                is_link = stat.S_ISLNK(place.lstat().st_mode)
        except (FileNotFoundError, NotADirectoryError):
            return ""
        target = os.readlink(place) if is_link else ""
        if kind := _NOT_FETCHED.get(target):
            raise Refused(f"`{relative:.200}` is {kind}")
        return target


@contextmanager
def _without_place() -> Iterator[None]:
    """Remove the real path from the errors of the system."""
    try:
        yield
    except OSError as error:
        if error.filename is None:
            raise
        raise OSError(error.errno, error.strerror) from error
