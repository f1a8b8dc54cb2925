"""The reference of commands: the help of each command, with its options as a table."""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from typer.main import get_command

from meshswarm.cli.contexts.connection import connect
from meshswarm.cli.main import app
from meshswarm.cli.stacks.plan import CHANGES
from meshswarm.cli.suggestions import OTHER_NAMES
from meshswarm.cli.terminal.options import Options
from meshswarm.errors import MeshswarmError

if TYPE_CHECKING:
    import typer

OTHER_CODES = {
    1: "The command failed; the message says why",
    2: "The command line is wrong",
    CHANGES: "`plan --exit-code` found changes",
    130: "Ctrl-C ended the command",
}


def markdown() -> str:
    """Return the exit codes, the options of all commands, and a section for each command."""
    root: Any = get_command(app)
    options = Options(connect=connect)
    context = root.make_context("meshswarm", [], obj=options, resilient_parsing=True)
    shared = ["## Options of every command", "", *_table(root, context)]
    return "\n".join([*_exit_codes(), *shared, *_sections(root, context)])


def _exit_codes() -> list[str]:
    meanings = {0: "The command succeeded", **OTHER_CODES}
    for kind in MeshswarmError.__subclasses__():
        meanings.setdefault(kind.exit_code, _sentence(kind))
    rows = [f"| {code} | {meanings[code]} |" for code in sorted(meanings)]
    return ["## Exit codes", "", "| Code | Meaning |", "| --- | --- |", *rows, ""]


def _sentence(kind: type) -> str:
    return (kind.__doc__ or "").splitlines()[0].rstrip(".")


def _sections(group: Any, context: typer.Context) -> Iterator[str]:
    for name in group.commands:
        command = group.commands[name]
        path = f"{context.command_path} {name}".partition(" ")[2]
        if command.hidden and path not in OTHER_NAMES:
            continue
        own = command.make_context(name, [], parent=context, resilient_parsing=True)
        if getattr(command, "commands", None):
            yield from _sections(command, own)
            continue
        yield f"## {own.command_path.partition(' ')[2]}"
        yield ""
        if path in OTHER_NAMES:
            yield from (f"`meshswarm {OTHER_NAMES[path]}` does this job too.", "")
        yield _text(command.help)
        yield ""
        yield from _table(command, own)


def _text(help_: str) -> str:
    """Return the help with one paragraph a line."""
    return "\n\n".join(" ".join(part.split()) for part in help_.strip().split("\n\n"))


def _table(command: Any, context: typer.Context) -> list[str]:
    """Return the arguments and options, but for those that every command has."""
    own = [param for param in command.params if param.name != "help"]
    if context.parent is not None:
        own = [param for param in own if param.name != "output"]
    records = [param.get_help_record(context) for param in own]
    rows = [f"| {_code(name)} | {_cell(text)} |" for name, text in filter(None, records)]
    return ["| Option | Meaning |", "| --- | --- |", *rows, ""] if rows else []


def _code(text: str) -> str:
    return f"`{_cell(text)}`"


def _cell(text: str) -> str:
    return re.sub(r"\s+", " ", text).replace("|", "\\|")
