"""How the tests of this folder load a text: a project directory in memory, nothing from this
host."""

import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from meshswarm.compose.diagnostics import Report
from meshswarm.compose.load import Loaded, check, load, resolved
from meshswarm.compose.project import Asked, find
from meshswarm.compose.resolved.canonical import config_of, for_json
from meshswarm.model.service import ServiceSpec

DIRECTORY = "/project"


def loaded(
    text: str | bytes,
    *,
    name: str | None = "p",
    directory: str = DIRECTORY,
    environment: Mapping[str, str] | None = None,
    files: Mapping[str, str | bytes] | None = None,
) -> Loaded:
    """What `text` says; `files` by their names in the project directory."""
    contents = {
        f"{directory}/{path}": content if isinstance(content, bytes) else content.encode()
        for path, content in (files or {}).items()
    }
    return load(
        text if isinstance(text, bytes) else text.encode(),
        file="compose.yml",
        name=name,
        directory=directory,
        environment=environment or {},
        read=contents.get,
    )


def in_service(body: str) -> str:
    """A file whose only service `a` has the image x and these lines."""
    return "services:\n  a:\n    image: x\n" + textwrap.indent(body, "    ") + "\n"


def service(
    body: str,
    *,
    environment: Mapping[str, str] | None = None,
    files: Mapping[str, str | bytes] | None = None,
) -> ServiceSpec:
    """The service that `in_service(body)` describes."""
    return loaded(in_service(body), environment=environment, files=files).spec.services[0]


def resolved_config(
    folder: Path, asked: Asked, environment: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Return the project in a folder as `meshswarm compose config -o json` prints it."""
    project = find(asked, here=str(folder), environment=environment or {}, read=_read)
    report = Report(project.files[0].shown, is_for_run=False)
    root, session = resolved(project, _read, report)
    if root is not None:
        check(root, session, _read)
    report.raise_faults()
    assert root is not None
    return for_json(config_of(root, session, _read))


def _read(path: str) -> bytes | None:
    try:
        return Path(path).read_bytes()
    except FileNotFoundError, NotADirectoryError:
        return None
