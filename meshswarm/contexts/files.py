"""Find the client contexts of this host, and the one that a command uses.

A client context is a TOML file that says how to reach a cluster; `settings.load_client_context`
reads it. Contexts with a name are files in one folder: `contexts/NAME.toml`, with `NAME.key` beside
it. `current` gives the order of preference.
"""

import os
import re
from os.path import exists, isfile  # false for files in folders that are closed to the user
from pathlib import Path

from attrs import frozen

from meshswarm.actions.user_folders import state_home
from meshswarm.errors import MeshswarmError, NotFound
lazy from meshswarm.contexts.line import is_manager
lazy from meshswarm.node.process_files import noted

SYSTEM_CONTEXT = Path("/etc/meshswarm/client.toml")

DEV, USER, SYSTEM = "dev", "user", "system"
"""The names of contexts that other commands or people write: that of the last `meshswarm dev`, the
user's `client.toml`, and the system's."""

MANAGER = "manager"
"""The name of the context that follows from the settings and the key of this host's manager."""


@frozen
class FoundContext:
    """A context that a command uses, and the reason why it is this one."""

    name: str
    """The name or path that `--context` takes."""
    file: Path
    why: str = ""
    is_chosen: bool = False
    """Whether the user chose it with `meshswarm context use`."""


# --- the places of files --------------------------------------------------------------------------


def config_home() -> Path:
    """Return the folder for this user's settings."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "meshswarm"


def user_context() -> Path:
    """Return the path of this user's own client context."""
    return config_home() / "client.toml"


def node_file() -> Path:
    """Return the usual path of the settings of this host's node."""
    own = config_home() / "node.toml"
    return own if os.geteuid() != 0 and isfile(own) else SYSTEM_CONTEXT.with_name("node.toml")


def named_folder() -> Path:
    """Return the folder of the contexts with names."""
    return config_home() / "contexts"


def choice_file() -> Path:
    """Return the file with the name or path of the context that the user chose."""
    return config_home() / "current-context"


# --- dev clusters ---------------------------------------------------------------------------------


def dev_record() -> Path:
    """Return the file that lists the client contexts of the dev clusters on this host."""
    return state_home() / "dev-contexts"


def dev_contexts() -> list[Path]:
    """Return the existing client contexts of this host's dev clusters, oldest first."""
    try:
        lines = dev_record().read_text(encoding="utf-8").splitlines()
    except FileNotFoundError:
        return []
    return [context for context in map(Path, lines) if isfile(context)]


def dev_supervisor(root: Path) -> Path:
    """Return the file that identifies the process that runs the nodes of a dev cluster."""
    return root / "supervisor.json"


def dev_context() -> Path | None:
    """Return the context of the running dev cluster that was started last.

    If no dev cluster runs, return that of the last stopped one; None if there was no cluster.
    """
    contexts = dev_contexts()
    return next(reversed(list(filter(_runs, contexts)) or contexts), None)


def _runs(context: Path) -> bool:
    """Return whether the dev cluster with this context runs."""
    return noted(dev_supervisor(context.parent)) is not None


def dev_chosen() -> Path:
    """Return the path of an empty file. While it exists, a dev cluster comes before the choice.

    Only the user's word removes the file, so that a crash sends no command to another cluster.
    """
    return dev_record().with_suffix(".chosen")


def leave_dev() -> None:
    """Let commands return to the earlier context, unless a dev cluster still runs."""
    if not any(map(_runs, dev_contexts())):
        dev_chosen().unlink(missing_ok=True)


def dev_ended() -> Path:
    """Return the path of an empty file. It exists if a dev cluster has ended while others were
    recorded."""
    return dev_record().with_suffix(".ended")


# --- names ----------------------------------------------------------------------------------------


def named_contexts() -> dict[str, Path]:
    """Return the contexts with names, in alphabetical order."""
    return {file.stem: file for file in sorted(named_folder().glob("*.toml")) if isfile(file)}


def built_in_contexts() -> dict[str, Path]:
    """Return the existing contexts that are found without a choice, the preferred one first.

    Dev clusters come first only while one runs. Older ones have paths in place of names.
    """
    latest = dev_context()
    older = [file for file in dev_contexts() if file != latest]
    dev = [(DEV, latest), *((str(file), file) for file in older)]
    own = [(USER, user_context()), (SYSTEM, SYSTEM_CONTEXT)]
    if not any(isfile(file) for _, file in own) and isfile(node_file()):
        own = [(MANAGER, node_file())] if is_manager(node_file()) else []
    places = [*dev, *own] if latest is not None and _runs(latest) else [*own, *dev]
    return {name: file for name, file in places if file is not None and isfile(file)}


def everything() -> dict[str, Path]:
    """Return all contexts of this host that commands can find, by name."""
    return {**built_in_contexts(), **named_contexts()}


def file_named(text: str) -> Path:
    """Return the file that `--context` means: that of the context with this name, or this path.

    A file in the current folder comes before the names `dev`, `user`, `system` and `manager`.
    """
    path = Path(text)
    if (named := named_contexts().get(text)) is not None:
        return named
    if text == MANAGER and not isfile(path):
        return node_file()
    if text in (DEV, USER, SYSTEM) and not isfile(path):
        return built_in_contexts().get(text, path)
    return path


def existing(context: Path) -> Path:
    """Return the path of a context that was given with `--context`.

    :raises NotFound: if it is a single word, and there is no such file.
    """
    if re.fullmatch(r"msc\d+-\S{80,}", str(context)):  # it is a secret, so no message may quote it
        raise NotFound("that is a context's line, not its name", hint="meshswarm context add -")
    if len(context.parts) == 1 and not exists(context):
        raise NotFound(
            f"there is no context {context}, and no file with this name",
            hint="`meshswarm context ls` lists the contexts",
        )
    return context


# --- the choice -----------------------------------------------------------------------------------


def choice() -> str | None:
    """Return the name or absolute path of the context that the user chose, or None."""
    try:
        return choice_file().read_text(encoding="utf-8", errors="replace").strip() or None
    except FileNotFoundError:
        return None
    except OSError as error:
        where = str(choice_file())
        raise MeshswarmError(f"cannot be read: {error.strerror}", where=where) from error


def choose(context: str | None) -> None:
    """Save the name or absolute path of the context to use; None forgets the choice."""
    file = choice_file()
    try:
        dev_chosen().unlink(missing_ok=True)
        if context is None:
            file.unlink(missing_ok=True)
            return
        file.parent.mkdir(parents=True, exist_ok=True)
        temporary = file.with_suffix(".new")
        temporary.write_text(f"{context}\n", encoding="utf-8")
        temporary.replace(file)
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(file)) from error


# --- the context of a command ---------------------------------------------------------------------

_WHY = {
    DEV: "the last `meshswarm dev` of this host",
    USER: "this user's client.toml",
    SYSTEM: "the client.toml of this host",
    MANAGER: "this host is a manager",
}


def current() -> FoundContext:
    """Return the context that commands use without `--context`.

    That is the one which the user chose last, by `context use` or by starting `meshswarm dev`. Else
    it is that of a running `meshswarm dev`, the user's, the system's, that of this host's manager,
    or that of a stopped `meshswarm dev`.

    :raises NotFound: if the chosen context is gone, or if none was chosen and no other exists.
    """
    if exists(dev_chosen()):
        if (dev := dev_context()) is not None and _runs(dev):
            return FoundContext(DEV, dev, "`meshswarm dev` runs")
        if choice() is not None or everything().keys() & {USER, SYSTEM, MANAGER}:
            resume = f", and `meshswarm dev -d --data-dir {dev.parent}` resumes it" if dev else ""
            raise NotFound(
                "commands go to the dev cluster, but it has ended",
                hint=f"`meshswarm dev stop` returns to the earlier context{resume}",
            )
    if (name := choice()) is not None:
        file = Path(name) if name.startswith("/") else everything().get(name)
        if file is None or not isfile(file):
            raise NotFound(
                f"the context {name} is chosen, but it is gone",
                hint="`meshswarm context ls` lists the others, and `meshswarm context use NAME` "
                "chooses one",
            )
        why = "chosen by `meshswarm context use`"
        return FoundContext(name, file, why, is_chosen=True)
    for name, file in built_in_contexts().items():
        return FoundContext(name, file, _WHY.get(name, "a dev cluster of this host"))
    named = list(named_contexts())
    if named:
        raise NotFound(
            f"no context is chosen; there are: {', '.join(named)}",
            hint=f"meshswarm context use {named[0]}",
        )
    hint = (
        "name one with `--context PATH`, get one with `meshswarm client add` on a manager,\n"
        "       or start a cluster on this host with `meshswarm dev`"
    )
    if isfile(node_file()):
        hint = (
            "run the command as root on a manager, or `meshswarm client add NAME --role ROLE` there"
        )
    raise NotFound(
        "no cluster to connect to: there is no client context",
        details=[f"there is no {user_context()}", f"there is no {SYSTEM_CONTEXT}"],
        hint=hint,
    )
