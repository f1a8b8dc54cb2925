"""Find out how a task starts PostgreSQL, and what a stream or an archive cannot protect. Pure."""

import posixpath
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from attrs import evolve, frozen

from meshswarm.errors import Conflict
from meshswarm.model.host_data import is_within, path_of
from meshswarm.model.postgres import HELP
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume import Mount, MountKind

OLDEST = 14

_ON = ("on", "true", "yes", "1")

_SAFE = {
    "fsync": _ON,
    "synchronous_commit": (*_ON, "remote_apply"),
    "wal_level": ("replica", "logical", "hot_standby", "archive"),
}

JUDGED = (*_SAFE, "max_wal_senders")
"""The settings that `unsafe_among` knows."""

LEAST_SENDERS = 5
"""One for the node, one for the standby, two for a new copy, and one that has yet to time out."""


@frozen(kw_only=True)
class Launch:
    """The start of a server in a task."""

    command: tuple[str, ...]
    folder: str
    """`PGDATA`, relative to the volume."""
    config_file: str
    """The user's configuration file, as a path in the container."""


def options_in(command: Sequence[str]) -> dict[str, str]:
    """Return the settings in the arguments of `postgres`."""
    found = {}
    for before, word in zip(("", *command), command, strict=False):
        if before == "-c" or word.startswith(("-c", "--")):
            name, _, value = (word if before == "-c" else word[2:]).partition("=")
            found[name.strip().lower().replace("-", "_")] = value
        elif word == "-F":
            found["fsync"] = "off"
        elif word.startswith("-D"):
            found["data_directory"] = word[2:]
    return found


def unsafe_among(settings: Mapping[str, str]) -> Iterator[str]:
    """Yield a clause for each setting with which a standby would lack confirmed commits."""
    for name, safe in _SAFE.items():
        if settings.get(name, safe[0]).lower() not in safe:
            yield f"`{name}` is {settings[name]:.30}, but must be {safe[0]}"
    senders = settings.get("max_wal_senders", "")
    if senders.isdecimal() and int(senders) < LEAST_SENDERS:
        yield f"`max_wal_senders` is {senders}, but must be at least {LEAST_SENDERS}"
    if "synchronous_standby_names" in settings:
        yield "`synchronous_standby_names` is set, but the cluster must set it"


def faults_of(task: TaskSpec) -> Iterator[str]:
    """Yield the faults that show without the image."""
    command = task.command or ()
    if has_other_command(task):
        yield "its `command` must be `postgres` with its options, or only the options"
        return
    options = options_in(command)
    yield from unsafe_among(options)
    if "wal_keep_size" in options:
        yield "`wal_keep_size` is set, but the cluster must set it"
    if "data_directory" in options:
        yield "its `command` names the data's folder; set the variable PGDATA instead"
    arguments = task.environment.get("POSTGRES_INITDB_ARGS", "").split()
    is_apart = any(argument.startswith(("-X", "--waldir")) for argument in arguments)
    if is_apart or task.environment.get("POSTGRES_INITDB_WALDIR"):
        yield "it keeps its WAL in a separate folder"


def has_other_command(task: TaskSpec) -> bool:
    """Return whether the task's own command is not `postgres` or its options."""
    return bool(task.command) and not _is_server(task.command or ())


def _is_server(command: Sequence[str]) -> bool:
    return bool(command) and (command[0] == "postgres" or command[0].startswith("-"))


def launch_of(task: TaskSpec, image: Mapping[str, Any]) -> Launch:
    """Return how the task starts, given the `Config` of its image. Raises `Conflict`."""
    command = task.command or (() if task.entrypoint else tuple(image.get("Cmd") or ()))
    variables = dict(variable.partition("=")[::2] for variable in image.get("Env") or ())
    data = {**variables, **task.environment}.get("PGDATA", "")
    if not _is_server(command) or not data.startswith("/"):
        raise Conflict(
            "it does not start as the official image does, with `postgres` and the variable PGDATA",
            hint="`standby: true` works with any image",
        )
    for fault in faults_of(evolve(task, command=command)):
        raise Conflict(fault, hint=HELP)
    data = posixpath.normpath(data)
    mount, folder = _place_of(data, task, image)
    if mount is None or mount.kind is not MountKind.VOLUME or not mount.source:
        target = mount.target if mount else data
        hint = f"mount the volume at {target}; for a new major version, see `{HELP}`"
        raise Conflict(f"its data in {data} lies outside its named volume", hint=hint)
    _check_no_mount_in(data, task, image)
    config_file = options_in(command).get("config_file", f"{data}/postgresql.conf")
    config_file = posixpath.join(
        "/", task.working_dir or image.get("WorkingDir") or "", config_file
    )
    return Launch(command=command, folder=folder, config_file=config_file)


def folder_in(volume: str, task: TaskSpec, container: Mapping[str, Any]) -> str:
    """Return `PGDATA` relative to this volume or path, given the `Config` of the task's container.

    Raises `Conflict` unless all of the database lies there.
    """
    variables = dict(variable.partition("=")[::2] for variable in container.get("Env") or ())
    if not (data := posixpath.normpath(variables.get("PGDATA", ""))).startswith("/"):
        raise Conflict("it does not start as the official image does, with the variable PGDATA")
    if not has_other_command(task) and "data_directory" in options_in(task.command or ()):
        raise Conflict("its `command` names the data's folder, in place of the variable PGDATA")
    mount, folder = _place_of(data, task, container)
    if mount is None or (path_of(mount) or mount.source) != volume:
        raise Conflict(f"its data in {data} lies outside {volume}")
    _check_no_mount_in(data, task, container)
    return folder


def _mounts_of(task: TaskSpec, image: Mapping[str, Any]) -> dict[str, Mount]:
    unnamed = (Mount(kind=MountKind.VOLUME, target=volume) for volume in image.get("Volumes") or ())
    return {posixpath.normpath(mount.target): mount for mount in (*unnamed, *task.mounts)}


def _place_of(data: str, task: TaskSpec, image: Mapping[str, Any]) -> tuple[Mount | None, str]:
    """Return the mount that has the folder `data`, and that folder relative to its source."""
    mounts = _mounts_of(task, image)
    if not (target := max((mount for mount in mounts if is_within(data, mount)), default="")):
        return None, ""
    folder = posixpath.join(mounts[target].subpath, posixpath.relpath(data, target))
    return mounts[target], posixpath.normpath(folder)


def _check_no_mount_in(data: str, task: TaskSpec, image: Mapping[str, Any]) -> None:
    for inner in (*_mounts_of(task, image), *(use.target for use in task.files)):
        if inner != data and is_within(inner, data):
            raise Conflict(f"it mounts {inner} inside its data", hint="mount that elsewhere")
