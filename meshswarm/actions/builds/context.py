"""Read a build's Dockerfile and context: pack them as a tar archive, or compute their digest."""

import contextlib
import errno
import hashlib
import io
import json
import os
import posixpath
import re
import stat
import tarfile
import time
from collections.abc import Container, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from itertools import accumulate
from pathlib import Path
from typing import IO

from attrs import evolve

from meshswarm.actions.builds.order import in_order
from meshswarm.actions.stacks.project import read
from meshswarm.actions.user_folders import state_home
from meshswarm.agent.disk_space import SCRATCH_HINT, scratch_folder
from meshswarm.compose.convert.build_specs import Build
from meshswarm.errors import Invalid
from meshswarm.features.builds.agent.dockerfile import copied_by

ADDED_DOCKERFILE = ".meshswarm.Dockerfile"
"""The name in the archive of a Dockerfile that is not among the files of the context."""

_TOKEN = re.compile(r"\*\*/?|\\.|\[(?:\\.|[^\]\\])+\]|.")
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


# The SDK's matcher is not used: unlike Docker, it ignores case and misses exceptions with
# wildcards.
class Ignored:
    """The patterns of a file with this `text`. `where` names the file in errors.

    The paths in `withheld` are left out whatever the patterns say.
    """

    def __init__(
        self, text: str, where: str = ".dockerignore", withheld: Container[str] = ()
    ) -> None:
        self._withheld = withheld
        self._rules: list[tuple[re.Pattern[str], bool]] = []
        self._exceptions: list[str] = []
        """The beginning of each exception, up to its first wildcard."""
        for number, line in enumerate(text.splitlines(), 1):
            if line.startswith("#") or not line.strip():
                continue
            is_exception = line.strip().startswith("!")
            pattern = posixpath.normpath(line.strip().removeprefix("!").strip()).lstrip("/")
            try:
                rule = re.compile(_TOKEN.sub(_translated, pattern), re.DOTALL)
            except re.error as error:
                raise Invalid(f"{where}:{number}: `{line:.80}` is not a valid pattern") from error
            self._rules.append((rule, not is_exception))
            if is_exception:
                self._exceptions.append(re.split(r"[*?\[\\]", pattern)[0])

    def __contains__(self, path: str) -> bool:
        """Return whether the last pattern that matches the path or a parent leaves it out."""
        if path in self._withheld:
            return True
        paths = list(accumulate(path.split("/"), posixpath.join))
        rules = reversed(self._rules)
        return next((ignores for rule, ignores in rules if any(map(rule.fullmatch, paths))), False)

    def may_keep_below(self, folder: str) -> bool:
        """Return whether an exception may match something inside an ignored folder."""
        folder += "/"
        return any(
            exception.startswith(folder) or folder.startswith(exception)
            for exception in self._exceptions
        )


def _translated(found: re.Match[str]) -> str:
    token = found[0]
    return token if token.startswith("[") else _WILDCARDS.get(token, re.escape(token[-1]))


def dockerfile_of(build: Build) -> str:
    """Return the text of the Dockerfile; empty if it is in a remote context.

    :raises Invalid: if the context or the Dockerfile cannot be read.
    """
    if build.folder and not os.path.isdir(build.folder):
        raise Invalid(f"the context {build.folder} is not a folder", where=build.where)
    if build.inline is not None or not build.folder:
        return build.inline or ""
    text = _text(_path_of(build))
    if text is None:
        raise Invalid(
            f"there is no file {_path_of(build)}",
            where=build.where,
            hint="write it, or name another file of the context under `dockerfile`",
        )
    return text


def pack(build: Build, text: str, into: IO[bytes], most_bytes: int | None = None) -> str:
    """Write the archive with the Dockerfile `text`, and return that file's name in the archive.

    :raises Invalid: if a file cannot be read, or the files have more than `most_bytes`.
    """
    root, name = Path(build.folder).resolve(), ADDED_DOCKERFILE
    is_a_file = build.inline is None and text == dockerfile_of(build)
    dockerfile = _path_of(build).resolve() if is_a_file else None
    try:
        # BuildKit takes an archive that begins with a PAX header for a Dockerfile.
        with tarfile.open(fileobj=into, mode="w", format=tarfile.GNU_FORMAT) as archive:
            archive.add(root, ".", recursive=False, filter=_of_root)
            for path in _paths(root, "", _ignored(build)):
                if most_bytes and into.tell() + (root / path).lstat().st_size > most_bytes:
                    raise Invalid(
                        f"with {path}, the context has more than {most_bytes >> 20} MiB",
                        hint=f"list what the build does not need in {root}/.dockerignore",
                    )
                archive.add(root / path, path, recursive=False, filter=_of_root)
                name = path if root / path == dockerfile else name
            if name == ADDED_DOCKERFILE:
                data = text.encode(errors="surrogateescape")
                entry = tarfile.TarInfo(name)
                entry.size = len(data)
                archive.addfile(entry, io.BytesIO(data))
        into.flush()
    except OSError as error:
        hint = f"list what the build does not need in {root}/.dockerignore"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            hint += f"; its copy is in {scratch_folder()}: {SCRATCH_HINT}"
        raise Invalid(f"the context cannot be packed: {error}", hint=hint) from error
    return name


def used_paths(build: Build, text: str) -> list[str]:
    """Return the paths of the context that the Dockerfile `text` reads. Raises `OSError`."""
    root, ignored, patterns = Path(build.folder).resolve(), _ignored(build), copied_by(text)
    found = [match for pattern in patterns if pattern != "." for match in _matches(root, pattern)]
    # A builder follows a link that an instruction names, to any place in the context.
    if "." in patterns or "**" in "".join(patterns) or any(path.is_symlink() for path in found):
        return list(_paths(root, "", ignored))
    paths = set()
    for entry in found:
        path = entry.relative_to(root).as_posix()
        if path not in ignored:
            paths.add(path)
        if entry.is_dir() and (path not in ignored or ignored.may_keep_below(path)):
            paths.update(_paths(root, f"{path}/", ignored))
    return sorted(paths)


def exposed_paths(build: Build) -> list[str]:
    """Return the withheld paths that a builder would see if it read the context by itself."""
    ignored = _ignored(evolve(build, withheld=frozenset()))
    return sorted(path for path in build.withheld if path not in ignored)


def _matches(folder: Path, pattern: str) -> Iterator[Path]:
    """Yield the matches of a pattern, and the links on its way. A link may leave the context."""
    first, _, rest = pattern.partition("/")
    for path in folder.iterdir():
        if fnmatchcase(path.name, first):
            if not rest or path.is_symlink():
                yield path
            elif path.is_dir() and os.access(path, os.R_OK):
                yield from _matches(path, rest)


def _path_of(build: Build) -> Path:
    path = Path(build.folder, build.recipe.dockerfile)
    lower = path.parent / "dockerfile"
    is_lower = path.name == "Dockerfile" and not os.path.lexists(path) and os.path.lexists(lower)
    return lower if is_lower else path


def _text(path: Path) -> str | None:
    try:
        data = read(str(path))
    except OSError as error:
        raise Invalid(f"{path} cannot be read: {error.strerror or error}") from error
    return None if data is None else data.decode("utf-8-sig", errors="surrogateescape")


def _ignored(build: Build) -> Ignored:
    own = [Path(f"{_path_of(build)}.dockerignore")] if build.inline is None else []
    for path in (*own, Path(build.folder, ".dockerignore")):
        if (text := _text(path)) is not None:
            return Ignored(text, str(path), build.withheld)
    return Ignored("", withheld=build.withheld)


def _paths(root: Path, prefix: str, ignored: Ignored) -> Iterator[str]:
    """Yield the paths to send, each folder before its content."""
    with os.scandir(root / prefix) as found:
        entries = sorted((prefix + path.name, path.is_dir(follow_symlinks=False)) for path in found)
    for path, is_folder in entries:
        if path not in ignored:
            yield path
            if is_folder:
                yield from _paths(root, f"{path}/", ignored)
        elif is_folder and ignored.may_keep_below(path) and os.access(root / path, os.R_OK):
            kept = list(_paths(root, f"{path}/", ignored))
            yield from [path, *kept] if kept else ()


def _of_root(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Give the entry to root, so that the cache does not depend on who deploys."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


# --- the digest of a build's sources, to notice later that they have changed ----------------------

SETTLED_S = 2.0
"""How old a file must be before its times are trusted. Some file systems count whole seconds."""


def sources_of(build: Build, every: Sequence[Build]) -> str:
    """Return the digest of a build's sources, with those of the builds that it needs.

    It does not depend on the project's place, or on the owners and times of files.

    :raises Invalid: if a source cannot be read.
    """
    parts = [_own_sources(needed) for needed in in_order([build], every, dockerfile_of)]
    return f"sha256:{_digest(parts)}"


def _own_sources(build: Build) -> str:
    recipe, text = build.recipe, dockerfile_of(build)
    options = (recipe.remote, recipe.target, recipe.platform, build.platforms)
    values = (sorted(recipe.args.items()), sorted(recipe.labels.items()))
    try:
        files = _files(build, used_paths(build, text)) if build.folder else recipe.dockerfile
    except OSError as error:
        raise Invalid(f"the context cannot be read: {error}", where=build.where) from error
    return _digest([text, options, values, files])


def _files(build: Build, paths: Iterable[str]) -> str:
    """Return the digest of files. They are read only if one was touched since the last call."""
    root, now_s = build.folder, time.time_ns() / 1e9
    found = {path: os.lstat(f"{root}/{path}") for path in paths}
    stamp = _digest(
        [(path, info.st_ino, info.st_size, info.st_ctime_ns) for path, info in found.items()]
    )
    record = state_home() / "build-sources" / _digest([root, build.service])
    with contextlib.suppress(OSError):  # without the record, the files are read
        known_stamp, _, known = record.read_text(errors="replace").partition(" ")
        if known_stamp == stamp and len(known) == len(stamp):
            return known
    digest = _digest([(path, _content(Path(root, path), info)) for path, info in found.items()])
    if all(info.st_ctime < now_s - SETTLED_S for info in found.values()):
        with contextlib.suppress(OSError):
            record.parent.mkdir(parents=True, exist_ok=True)
            record.write_text(f"{stamp} {digest}")
    return digest


def _content(path: Path, status: os.stat_result) -> str:
    """Describe a file. As in Git, only the owner's execute bit counts, since umasks differ."""
    if stat.S_ISLNK(status.st_mode):
        return f"link {path.readlink()}"
    if not stat.S_ISREG(status.st_mode):
        return f"kind {stat.S_IFMT(status.st_mode)}"
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while piece := file.read(1 << 20):
            digest.update(piece)
    return f"file {status.st_mode & stat.S_IXUSR} {digest.hexdigest()}"


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()
