"""Read a Compose file that was pasted into the dashboard.

Such a file has no project folder and no environment. It must get neither from the manager that
reads it, so every other file is refused, and its variables are those that were pasted with it.
"""

from collections.abc import Container, Iterator

from meshswarm.compose.convert.project_files import FolderEntry
from meshswarm.compose.diagnostics import Report
from meshswarm.compose.load import Loaded, load_project, resolved
from meshswarm.compose.project import Project, SourceFile
from meshswarm.compose.source import yaml_source
from meshswarm.compose.stack_name import NO_NAME
from meshswarm.errors import Invalid

FILE = "compose.yml"

UNNAMED = f"{FILE}: the stack has no name; type one, or write `name:` in the file"

_FOLDER = "/(-)"
"""Stands for the project's folder. Its name gives no name for the stack."""

_NO_FILES = "a pasted file has no other files; use `meshswarm up` in the project's folder"


def load_pasted(text: bytes, variables: bytes, name: str | None) -> Loaded:
    """Return the stack of this text. `variables` is the content of its `.env`.

    :raises Invalid: with a detail for each error, as `load_project` does.
    """

    def read(path: str) -> bytes:
        if path != f"{_FOLDER}/.env":
            raise OSError(_NO_FILES)
        return variables

    def look(path: str, limit: int) -> tuple[FolderEntry, ...]:
        raise OSError(f"cannot be sent: {_NO_FILES}")

    source = SourceFile(shown=FILE, path=f"{_FOLDER}/{FILE}", data=text)
    project = Project(files=(source,), directory=_FOLDER, environment={}, name=name)
    try:
        loaded = load_project(project, read, look)
    except Invalid as error:
        raise Invalid(
            error.message, details=[_reworded(detail) for detail in error.details]
        ) from error
    faults = [f"{line}; give it a value under Variables" for line in loaded.unset]
    if loaded.builds or loaded.writable:
        root, _ = resolved(project, read, Report(FILE))
        mounting = {
            writable.service.removeprefix(f"{loaded.spec.name}_") for writable in loaded.writable
        }
        faults += _needs_of_folder(root, mounting)
    if not faults and (loaded.writable or _FOLDER in repr(loaded.spec)):
        faults.append(f"{FILE}: has a relative path, but {_NO_FILES}")
    if faults:
        raise Invalid(f"{FILE} needs more than was pasted", details=faults)
    return loaded


def _reworded(detail: str) -> str:
    if NO_NAME in detail:
        return UNNAMED
    return detail.replace(f"{_FOLDER}/", "").replace(_FOLDER, ".")


def _needs_of_folder(root: yaml_source.Mapping | None, mounting: Container[str]) -> Iterator[str]:
    """Yield an error for each `build`, and for the `volumes` of the services in `mounting`."""
    for group in _entries(root):
        for other in _entries(group.value) if group.key in ("services", "jobs") else ():
            for entry in _entries(other.value):
                place = f"{FILE}:{entry.line}: {group.key}.{other.key}.{entry.key}"
                if entry.key == "build":
                    yield f"{place}: {_NO_FILES}"
                elif entry.key == "volumes" and other.key in mounting:
                    yield f"{place}: has a relative path, but {_NO_FILES}"


def _entries(node: object) -> tuple[yaml_source.Entry, ...]:
    return tuple(node.entries) if isinstance(node, yaml_source.Mapping) else ()
