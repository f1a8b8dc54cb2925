"""Read contexts with their keys, and write and remove those with names."""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

from meshswarm.contexts.files import DEV, SYSTEM, USER, built_in_contexts, named_folder
from meshswarm.contexts.line import PortableContext, context_in
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound
from meshswarm.mesh import keys
from meshswarm.settings import ClusterSection, ManagerRow


def portable(file: Path) -> PortableContext:
    """Return the context in this file together with its key.

    :raises MeshswarmError: if the file or its key file is missing, or not valid.
    """
    return context_in(file)


def add(name: str, context: PortableContext) -> str:
    """Write the context under this name, and return the effect: added, updated or unchanged.

    :raises Invalid: if the name is not valid.
    :raises Conflict: if the name belongs to another cluster or client.
    :raises MeshswarmError: if the files cannot be written.
    """
    check_name(name)
    file, key_file = _files(name)
    text = context_text(context.cluster, context.client, key_file.name, context.managers)
    is_new = not file.exists()
    if not is_new:
        present = portable(file)
        if (present.cluster.id, present.keys) != (context.cluster.id, context.keys):
            raise Conflict(
                f"the context {name} exists already: it belongs to client {present.client} of "
                f"cluster {present.cluster.name}",
                where=str(file),
                hint="choose another name with `--name`",
            )
        if file.read_text(encoding="utf-8") == text:
            return "unchanged"
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if is_new:
            key_file.unlink(missing_ok=True)  # of an addition that was interrupted
            keys.save(context.keys, key_file)
        temporary = file.with_suffix(".new")
        temporary.write_text(text, encoding="utf-8")
        temporary.replace(file)
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(file)) from error
    return "added" if is_new else "updated"


def remove(name: str) -> None:
    """Remove the context with this name, and its key.

    :raises NotFound: if `add` has written no such context.
    """
    file, key_file = _files(name)
    if "/" in name or not file.exists():
        other = built_in_contexts().get(name)
        raise NotFound(
            f"no context with the name {name} was added",
            hint="meshswarm context ls" if other is None else f"to remove its file: `rm {other}`",
        )
    try:
        file.unlink()
        key_file.unlink(missing_ok=True)
    except OSError as error:
        raise MeshswarmError(f"cannot be removed: {error.strerror}", where=str(file)) from error


def _files(name: str) -> tuple[Path, Path]:
    """Return the file of the context, and that of its key."""
    return named_folder() / f"{name}.toml", named_folder() / f"{name}.key"


def check_name(name: str) -> None:
    """Raise `Invalid` if no new context can have this name."""
    if name in (DEV, USER, SYSTEM) or name.endswith(".toml"):
        raise Invalid(
            f"`{name}` cannot be the name of a new context: it has a meaning already",
            hint="choose another name",
        )
    try:
        ClusterSection(id=name, name=name)  # type: ignore[arg-type]
    except ValueError as error:
        raise Invalid(f"not a valid name for a context: {error}") from error


# --- settings as TOML -----------------------------------------------------------------------------


def toml_section(name: str, values: Mapping[str, object]) -> str:
    """Return a TOML table.

    Strings and lists of strings are written as in JSON, which is also valid TOML.
    """
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in values.items()]
    return "\n".join([f"[{name}]", *lines, ""])


def context_text(
    cluster: ClusterSection, client: str, key_file: str, managers: Iterable[ManagerRow]
) -> str:
    """Return the file with which the client of this name reaches these managers."""
    rows = [
        {"name": row.name, "address": row.address, "public_key": row.public_key.decode()}
        for row in managers
    ]
    return "\n".join(
        [
            "# How a client reaches the managers, and the key by which they recognise it.\n",
            toml_section("cluster", {"id": cluster.id, "name": cluster.name}),
            toml_section("client", {"name": client, "key_file": key_file}),
            *(toml_section("[managers]", row) for row in rows),
        ]
    )
