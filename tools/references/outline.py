"""Write the outline of the command line, for `--help` and completion (`cli/lazy.py`)."""

import inspect
import json
from collections.abc import Iterator
from typing import Any

from typer.core import TyperOption
from typer.main import get_command

from meshswarm.cli.main import app


def text() -> str:
    """Return the outline as JSON, with a line for each command and for each parameter."""
    entries = []
    for path, command in walk("", get_command(app)):
        summary = command.get_short_help_str(1_000)
        fields = {"help": summary, "hidden": command.hidden}
        fields["context_settings"] = command.context_settings
        head = json.dumps({key: value for key, value in fields.items() if value} | {"params": []})
        params = ",".join(f"\n  {json.dumps(_described(param))}" for param in command.params)
        entries.append(f"{json.dumps(path)}: {head.removesuffix(']}')}{params}]}}")
    return "{\n" + ",\n".join(entries) + "\n}\n"


def walk(group: str, command: Any) -> Iterator[tuple[str, Any]]:
    """Yield all commands and groups below this one with their paths, in the order of the help."""
    for name, below in getattr(command, "commands", {}).items():
        path = f"{group} {name}".strip()
        yield path, below
        yield from walk(path, below)


def _described(parameter: Any) -> dict[str, object]:
    """Return the arguments with which typer makes a parameter that is completed like this one."""
    fields = {"names": [parameter.name], "values": _values(parameter)}
    if isinstance(parameter, TyperOption):
        names = list(parameter.opts)
        for at, negation in enumerate(parameter.secondary_opts):
            names[at] += f"/{negation}"
        fields["names"] = [parameter.name, *names]
        for key in ("is_flag", "multiple", "count", "hidden", "help"):
            fields[key] = getattr(parameter, key)
    if parameter.nargs != 1:
        fields["nargs"] = parameter.nargs
    return {key: value for key, value in fields.items() if value}


def _values(parameter: Any) -> str | list[str]:
    """Return the name of the function in `cli.terminal.complete`, or the parameter's choices."""
    if (wrapper := parameter._custom_shell_complete) is not None:
        return str(inspect.getclosurevars(wrapper).nonlocals["autocompletion"].__name__)
    return [
        str(getattr(choice, "value", choice)) for choice in parameter.type_descriptor.choices or ()
    ]
