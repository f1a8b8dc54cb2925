"""Compute a digest of everything that goes into a build, to notice later that it has changed."""

import contextlib
import hashlib
import json
import os
import stat
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

from meshswarm.actions.builds.context import dockerfile_of, used_paths
from meshswarm.actions.builds.order import in_order
from meshswarm.actions.user_folders import state_home
from meshswarm.compose.convert.build_specs import Build
from meshswarm.errors import Invalid

SETTLED_S = 2.0
"""How old a file must be before its times are trusted. Some file systems count whole seconds."""


def sources_of(build: Build, every: Sequence[Build]) -> str:
    """Return the digest of a build's sources, with those of the builds that it needs.

    It does not depend on the project's place, or on the owners and times of files.

    :raises Invalid: if a source cannot be read.
    """
    parts = [_own_sources(other) for other in in_order([build], every, dockerfile_of)]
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
