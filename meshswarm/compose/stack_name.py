"""Determine a stack's name."""

import posixpath
import re

from meshswarm.compose.diagnostics import Report
from meshswarm.compose.project import Project
from meshswarm.compose.source import yaml_source
from meshswarm.compose.source.assembly import ComposeFile
from meshswarm.compose.source.expansion import expanded
from meshswarm.compose.source.interpolate import Variables

_STACK_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")
_STACK_NAME_RULE = "is made of a-z, 0-9, - and _, and begins with a letter or digit"


def stack_name(
    project: Project, files: tuple[ComposeFile, ...], variables: Variables, report: Report
) -> str:
    """Return the name of the stack. If there is none, report the command that sets one."""
    given = project.name or variables.values.get("COMPOSE_PROJECT_NAME")
    if given:
        if not _STACK_NAME.fullmatch(given):
            report.fault(0, "", f"`{given:.80}` is not a valid stack name: it {_STACK_NAME_RULE}")
        return given
    for place in reversed([entry for file in files for entry in _names_in(file)]):
        in_file = report.at(place.value.origin.file)
        node = expanded(place.value, variables)
        if not isinstance(node, yaml_source.Scalar) or not isinstance(node.value, str):
            kind = yaml_source.kind(place.value)
            in_file.fault(place.line, "name", f"must be a string, not {kind}; quote it")
            return "wrong"
        if node.error:
            in_file.fault(place.line, "name", node.error)
            return "wrong"
        name = normalised(node.value)
        if name and name != node.value:
            message = f"`{node.value:.80}` is read as `{name:.80}`, as Compose does"
            report.warn(place.line, "name", message, file=place.value.origin.file)
        if name:
            return name
    name = normalised(posixpath.basename(project.directory.rstrip("/")))
    if not name:
        report.fault(
            0, "", "the directory gives no name for the stack: use `meshswarm deploy -p NAME`"
        )
    return name


def _names_in(file: ComposeFile) -> list[yaml_source.Entry]:
    mappings = [root for root in file.roots if isinstance(root, yaml_source.Mapping)]
    names = [entry for root in mappings for entry in root.entries if entry.key == "name"]
    return [one for one in names if getattr(one.value, "value", "") is not None]


def normalised(directory: str) -> str:
    """Return the stack name that Compose makes from the name of a directory. It may be empty."""
    return re.sub(r"[^a-z0-9_-]", "", directory.lower()).lstrip("_-")
