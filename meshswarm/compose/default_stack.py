"""Keep the variables and secrets of a folder's default stack from its other stacks.

With `--env-file`, one folder is several stacks, such as production and staging. Whoever may run
commands in staging can read all files that were sent to it.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator

from attrs import evolve

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.convert.mounts import is_of_project
from meshswarm.compose.convert.profiles import ALL
from meshswarm.compose.convert.project_files import EntryKind, FolderEntry, Look
from meshswarm.compose.project import Asked, Project, find
from meshswarm.compose.source.assembly import Read
from meshswarm.compose.source.yaml_source import Scalar
from meshswarm.errors import Invalid, NotFound
from meshswarm.model.volume import MountKind

_CHOOSING = ("COMPOSE_ENV_FILES", "COMPOSE_PROJECT_NAME")


def default_projects(project: Project, read: Read) -> list[Project]:
    """Return the project without its env files and name, with all profiles.

    The project that a plain `up` finds in the folder comes first, since it may have other files.
    """
    environment = {key: value for key, value in project.environment.items() if key not in _CHOOSING}
    same = evolve(project, environment=environment, name=None, env_files=(), profiles=(ALL,))
    try:
        found = find(
            Asked(profiles=(ALL,)), here=project.directory, environment=environment, read=read
        )
    except Invalid, NotFound:  # the folder is only deployed with `-f`
        return [same]
    return [found, same] if found.directory == project.directory else [same]


class WithheldFiles:
    """The files that only the default stack uses for variables and secrets, by their real paths."""

    def __init__(
        self, project: Project, root: Section, defaults: Iterable[Section], look: Look
    ) -> None:
        self._look, self._directory = look, project.directory
        theirs = self._real(path for other in defaults for path, _ in _private_files(other))
        theirs -= self._real(path for path, place in _private_files(root) if not _forgotten(place))
        theirs |= self._real([posixpath.join(project.directory, ".env")])
        self.paths = frozenset(theirs - self._real(project.env_files))
        self.left_out: set[str] = set()
        """The paths that were left out of a mounted folder or a build's context."""

    def look(self, path: str, limit: int) -> tuple[FolderEntry, ...]:
        """List a path like `Look`, without the withheld files."""
        if not (top := self._look(path, 1)) or top[0].kind is not EntryKind.FOLDER:
            return top
        inside = self._leave_out(top[0])
        if limit == 1:
            return top
        entries = self._look(path, limit + len(inside))
        return tuple(entry for entry in entries if entry.path not in inside)[:limit]

    def from_context(self, build: Build) -> Build:
        """Return the build with the withheld files of its context."""
        try:
            top = self._look(build.folder, 1) if build.folder else ()
        except OSError:  # the build reports that
            return build
        return evolve(build, withheld=self._leave_out(top[0])) if top else build

    def _leave_out(self, folder: FolderEntry) -> frozenset[str]:
        """Record the withheld files in a folder, and return their paths relative to it."""
        start = folder.real_path.rstrip("/") + "/"
        inside = {file for file in self.paths if file.startswith(start)}
        self.left_out |= inside
        return frozenset(file.removeprefix(start) for file in inside)

    def refuse_uses(self, root: Section, owner: str) -> None:
        """Report each place that names a withheld file. `owner` is the default stack."""
        for path, place in (*_private_files(root), *_files_of(root, "configs"), *_mounted(root)):
            if self._real([path]) & self.paths:
                shown = posixpath.relpath(path, self._directory)
                way = f"write `${{NAME:-./{shown}}}`, and set NAME in this stack's env file"
                if variable := _forgotten(place):
                    way = f"set {variable} in this stack's env file"
                if shown == ".env":
                    way += "; to share it, put `--env-file .env` before the other env files"
                place.fault(
                    f"`{shown}` has variables or secrets of the stack {owner}, which "
                    f"{place.session.name} must not get: {way}"
                )

    def _real(self, paths: Iterable[str]) -> set[str]:
        """Return the real paths of those that are files."""
        found: set[str] = set()
        for path in paths:
            try:
                entries = self._look(path, 1)
            except OSError:  # what cannot be reached cannot be sent
                continue
            found |= {entry.real_path for entry in entries if entry.kind is EntryKind.FILE}
        return found


def _forgotten(place: Cursor) -> str:
    """Return the unset variable whose default has chosen the path at this place; "" if none has."""
    written = place.node.written if isinstance(place.node, Scalar) else ""
    names = re.findall(r"\$\{(\w+):?-", written)
    return next((name for name in names if not place.variable(name)), "")


def _services(root: Section) -> tuple[Section, ...]:
    return (*root.get("services", {}).values(), *root.get("jobs", {}).values())


def _private_files(root: Section) -> Iterator[tuple[str, Cursor]]:
    """Yield the files with variables or secrets, each with its place."""
    for service in _services(root):
        yield from ((file.path, file.cursor) for file in service.get("env_file", ()))
    yield from _files_of(root, "secrets")


def _files_of(root: Section, key: str) -> Iterator[tuple[str, Cursor]]:
    for defined in root.get(key, {}).values():
        if path := defined.get("file"):
            yield path, defined.at("file")


def _mounted(root: Section) -> Iterator[tuple[str, Cursor]]:
    for service in _services(root):
        for mount, place in service.get("volumes", ()):
            if mount.kind is MountKind.BIND and mount.source and is_of_project(place):
                yield mount.source, place
