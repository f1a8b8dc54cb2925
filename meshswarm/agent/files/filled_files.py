"""Fill in the templates among a task's configs and secrets."""

import posixpath
from collections.abc import Sequence

from meshswarm.agent.filled_placeholders import values_on_node
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.formats import file_templates, placeholders
from meshswarm.formats.file_templates import BadTemplate, Lookup
from meshswarm.ids import NodeId
from meshswarm.model.file import FOLDERS, FileKind
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment


def filled_contents(assignment: Assignment, contents: Sequence[bytes], node: str) -> list[bytes]:
    """Return the content of each file on the node with this name.

    A template can read only the task's own variables, configs and secrets.

    :raises RuntimeFailure: if a template cannot be filled in.
    """
    task, spec = assignment.task, assignment.spec
    values = values_on_node(task, task.node_id or NodeId(""), node)
    files = list(zip(spec.files, contents, strict=True))
    by_target = {(use.kind, _path(use.kind, use.target)): content for use, content in files}

    def value_of(lookup: Lookup) -> bytes:
        if lookup.name in values:
            return values[lookup.name].encode()
        if lookup.name == "env":
            return placeholders.filled(spec.environment.get(lookup.argument, ""), values).encode()
        kind = FileKind(lookup.name)
        if (content := by_target.get((kind, _path(kind, lookup.argument)))) is None:
            raise BadTemplate(f"the service has no {kind.value} at {lookup.argument[:80]!r}")
        return content

    found = []
    for use, content in files:
        try:
            found.append(file_templates.filled(content, value_of) if use.is_template else content)
        except (BadTemplate, placeholders.UnknownPlaceholder) as error:
            message = f"{use.kind.value} {use.source}: {error}"
            raise RuntimeFailure(Reason.MOUNT_FAILED, message) from error
    return found


def _path(kind: FileKind, target: str) -> str:
    return posixpath.normpath(posixpath.join(FOLDERS[kind], target))
