"""Determine a stack's name."""

import posixpath
import re

from meshswarm.compose.default_names import normalised
from meshswarm.compose.diagnostics import Report
from meshswarm.compose.project import Project, variables_of
from meshswarm.compose.source import yaml_source
from meshswarm.compose.source.assembly import Assembler, ComposeFile, Read
from meshswarm.compose.source.expansion import expanded
from meshswarm.compose.source.interpolate import Variables

NO_NAME = "the directory gives no name for the stack: use `meshswarm up -d -p NAME`"

STACK_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")
STACK_NAME_RULE = "is made of a-z, 0-9, - and _, and begins with a letter or digit"


def name_of(project: Project, read: Read) -> str:
    """Return the name of the project's stack, without checking its services.

    :raises Invalid: if the files are not YAML, or give no valid name.
    """
    report = Report(project.files[0].shown)
    assembler = Assembler(report, read, project.directory)
    files = tuple(
        assembler.parsed(file.data, file.path, yaml_source.Origin(file.shown))
        for file in project.files
    )
    name = stack_name(project, files, variables_of(project, read, report), report)
    report.raise_faults()
    return name


def stack_name(
    project: Project, files: tuple[ComposeFile, ...], variables: Variables, report: Report
) -> str:
    """Return the name of the stack. If there is none, report the command that sets one."""
    given = project.name or variables.values.get("COMPOSE_PROJECT_NAME")
    if given:
        if not STACK_NAME.fullmatch(given):
            report.fault(0, "", f"`{given:.80}` is not a valid stack name: it {STACK_NAME_RULE}")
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
        report.fault(0, "", NO_NAME)
    return name


def _names_in(file: ComposeFile) -> list[yaml_source.Entry]:
    mappings = [root for root in file.roots if isinstance(root, yaml_source.Mapping)]
    names = [entry for root in mappings for entry in root.entries if entry.key == "name"]
    return [entry for entry in names if getattr(entry.value, "value", "") is not None]
