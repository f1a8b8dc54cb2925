"""List a folder of the project with the state of each file. All functions block."""

import hashlib
import io
import json
import os
import posixpath
import socket
import stat
import subprocess
import tarfile
import time
from collections.abc import Collection, Container
from contextlib import suppress
from pathlib import Path

from meshswarm.actions.user_folders import notes_in, state_home
from meshswarm.features.project_folders import states
from meshswarm.features.project_folders.decide import (
    JOURNALS,
    LocalFolder,
    States,
    is_database,
    parents_of,
)
from meshswarm.features.project_folders.messages import MAX_ENTRIES
from meshswarm.features.project_folders.reading import state_at

REMEMBERED_BYTES = 8 << 20
"""The size of a folder from which this host remembers its digests, and reads only changed files."""

SETTLED_NS = 2 * 10**9
"""A file that is younger could change again without getting another time."""

GIT_S = 30.0
"""How long git may take to list the tracked files."""

FRESH_NS = 24 * 3_600 * 10**9
"""The age up to which a clone counts as a pipeline's checkout, with newly built untracked files."""

_OF_DATABASE = "has the files of a database"


def listing_of(
    directory: str, path: str, withheld: Container[str] = (), *, is_commit: bool = False
) -> LocalFolder:
    """Return the folder at `path` of the project. With `is_commit`, git tracks all its files."""
    top = Path(directory, path).resolve()
    notes = state_home() / "folders" / f"{hashlib.sha256(bytes(top)).hexdigest()[:32]}.json"
    found, skipped = _walk(top, withheld)
    is_remembered = not is_commit and sum(x.st_size for x in found.values()) >= REMEMBERED_BYTES
    known = notes_in(notes) if is_remembered else {}
    listed, settled, now_ns = dict[str, str](), dict[str, str](), time.time_ns()
    for name, status in found.items():
        key = f"{status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"
        try:
            listed[name] = known.get(key) or state_at(top / name)
        except OSError as error:
            skipped[name] = f"cannot be read ({error.strerror})"
            continue
        if status.st_ctime_ns < now_ns - SETTLED_NS:
            settled[key] = listed[name]
    if is_remembered and settled != known:
        with suppress(OSError):  # the next deploy then reads the files again
            notes.parent.mkdir(parents=True, exist_ok=True)
            notes.write_text(json.dumps(settled))
    listed = _without_journals(listed)
    tracked = listed.keys() if is_commit else _tracked(Path(directory), top)
    modified = _tracked(Path(directory), top, "--modified") if tracked and not is_commit else ()
    cloned_ns = _cloned_ns(project := Path(directory).resolve())
    # A new clone at the same place is another working copy.
    sender = json.dumps([socket.gethostname(), str(project), cloned_ns])
    return LocalFolder(
        states=listed,
        skipped=skipped,
        tracked=tracked,
        modified=modified or (),
        sender=hashlib.sha256(sender.encode()).hexdigest()[:8],
        is_fresh=cloned_ns is not None and cloned_ns > now_ns - FRESH_NS,
    )


def _walk(top: Path, withheld: Container[str]) -> tuple[dict[str, os.stat_result], dict[str, str]]:
    """Return the files, folders and links below `top`, and the reasons for skipped folders."""
    found, skipped, waiting = dict[str, os.stat_result](), dict[str, str](), [""]
    while waiting:
        folder = waiting.pop()
        try:
            names = os.listdir(top / folder)
            if is_database(names):
                skipped[folder] = _OF_DATABASE
                continue
            if len(found) + len(names) > MAX_ENTRIES:
                return {}, {"": f"has more than {MAX_ENTRIES:,} files"}
            for name in (posixpath.join(folder, name) for name in names if name != ".git"):
                with suppress(FileNotFoundError):
                    if str(top / name) not in withheld:
                        found[name] = (top / name).lstat()
                        waiting += [name] if stat.S_ISDIR(found[name].st_mode) else []
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError as error:
            skipped[folder] = f"cannot be read ({error.strerror})"
    return found, skipped


def _without_journals(listed: States) -> dict[str, str]:
    """Return the states without sockets and pipes, and without the journals of databases."""
    databases = (path for path, state in listed.items() if state.startswith(states.DATABASE))
    journals = {path + ending for path in databases for ending in JOURNALS}
    return {
        path: state
        for path, state in listed.items()
        if state not in ("", states.SPECIAL) and path not in journals
    }


def _tracked(project: Path, top: Path, *options: str) -> Collection[str] | None:
    """Return the paths below `top` that git tracks; None if no repository has the folder."""
    places = (top, *top.parents, project, *project.parents)
    if not any(os.path.lexists(place / ".git") for place in places):
        return None
    try:
        command = ("git", "-c", "core.fsmonitor=false", "ls-files", "-z", *options)
        said = subprocess.run(command, cwd=top, capture_output=True, timeout=GIT_S).stdout
    except OSError, subprocess.TimeoutExpired:
        return ()  # only the working copy that has had an untracked file can delete it
    files = [os.fsdecode(name) for name in said.split(b"\0") if name]
    return {*files, *(parent for name in files for parent in parents_of(name))}


def _cloned_ns(project: Path) -> int | None:
    """Return when the repository around the project was made; None if there is none."""
    for place in (project, *project.parents):
        with suppress(OSError):  # git writes these files once, for a clone or for a work tree
            git = place / ".git"
            return (git / "description" if git.is_dir() else git).stat().st_mtime_ns
    return None


def states_in(seed: bytes) -> States:
    """Return the states that `listing_of` finds in a folder that this archive has filled."""
    listed: dict[str, str] = {}
    with tarfile.open(fileobj=io.BytesIO(seed), mode="r:") as archive:
        for member in (member for member in archive if member.name != "."):
            if member.issym():
                listed[member.name] = states.state_of_link(member.linkname)
            elif member.isreg() and (file := archive.extractfile(member)):
                listed[member.name] = states.state_of_file(file, member.mode)
            else:
                listed[member.name] = states.FOLDER
    databases = {folder for folder, name in map(posixpath.split, listed) if is_database([name])}
    return {
        path: state
        for path, state in _without_journals(listed).items()
        if ".git" not in path.split("/") and databases.isdisjoint(("", *parents_of(path)))
    }


def touched_since(directory: str, path: str, local: LocalFolder, time_ms: int) -> list[str]:
    """Return the folder's files and links that were written, moved or copied since that time."""
    top, touched = Path(directory, path), []
    for name, state in local.states.items():
        with suppress(FileNotFoundError):
            if state != states.FOLDER and (top / name).lstat().st_ctime_ns >= time_ms * 10**6:
                touched.append(name)
    return touched
