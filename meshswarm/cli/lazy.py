"""Import each command only when somebody runs it, so that all commands start quickly.

`meshswarm --help` and the shell's completion import none. They work on stand-ins, which are made
from `outline.json`. `python3 tools/run.py references` writes that file from the real commands.
Without it, the help would take six times as long, and each completion at least twice as long.
"""

import gc
import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from enum import Enum
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, cast, get_args, get_origin, override

import typer
from attrs import evolve
from typer import Context
from typer.core import TyperArgument, TyperCommand, TyperGroup, TyperOption
from typer.main import get_command, get_param_completion
from typer.models import ParameterInfo

from meshswarm.cli.suggestions import OTHER_NAMES, write_groups
from meshswarm.cli.terminal import complete
from meshswarm.contexts.files import file_named
lazy from meshswarm.actions.stacks.folder import find_folder

type Command = TyperCommand | TyperGroup

OUTLINE = Path(__file__).with_name("outline.json")
"""The summary and the parameters of each command, by its path such as `service ls`."""


@cache
def _any_text() -> Any:
    """Return the type of the parameters that are made here."""
    app = typer.Typer(add_completion=False)
    app.command()(lambda text="": None)
    return cast("TyperOption", get_command(app).params[0]).type_descriptor


class Commands(MutableMapping[str, Command]):
    """The commands of a group by name. `make` makes each from its name and place on first use."""

    def __init__(
        self, places: Mapping[str, str], make: Callable[[str, str], Command] | None = None
    ) -> None:
        self._places, self._make = dict(places), make or _load
        self._made: dict[str, Command] = {}
        self._prepare: Callable[[Command], None] = lambda _: None

    def prepare(self, change: Callable[[Command], None]) -> None:
        """Apply the change to the commands that are made, and to the others when they are made."""
        self._prepare = change
        for command in self._made.values():
            change(command)

    def __getitem__(self, name: str) -> Command:
        if name not in self._made:
            self._made[name] = self._make(name, self._places[name])
            self._prepare(self._made[name])
        return self._made[name]

    def __setitem__(self, name: str, command: Command) -> None:
        adapt_parameters(command)
        self._places[name] = ""
        self._made[name] = command

    def __delitem__(self, name: str) -> None:
        del self._places[name]
        self._made.pop(name, None)

    def __contains__(self, name: object) -> bool:  # the inherited method would import the command
        return name in self._places

    def __iter__(self) -> Iterator[str]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)


def lazy_group(places: Mapping[str, str]) -> type[TyperGroup]:
    """Return the class of the root, with commands given as `module:function` or `module:app`."""

    class LazyGroup(TyperGroup):
        def __init__(self, **options: Any) -> None:
            commands = Commands(places)
            commands.update(options.pop("commands", None) or {})
            super().__init__(**options)
            self.commands = cast("MutableMapping[str, Any]", commands)

        def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
            adapt_parameters(self)  # typer adds the options of completion after `__init__`
            return super().parse_args(ctx, args)

        def list_commands(self, ctx: Any) -> list[str]:
            return list(self.commands)  # the inherited method would import the commands

        def get_command(self, ctx: Any, cmd_name: str) -> Any:
            if ctx.resilient_parsing:  # the shell asks for completions
                command = outlined().get_command(ctx, cmd_name)
            else:
                command = super().get_command(ctx, cmd_name)
            if command is not None:
                add_context_option(command)
            return command

        def resolve_command(self, ctx: Any, args: list[str]) -> Any:
            is_of_compose = not ctx.resilient_parsing and _means_compose_config(args)
            return super().resolve_command(ctx, ["compose", *args] if is_of_compose else args)

        def format_options(self, ctx: Any, formatter: Any) -> None:
            write_groups(outlined().commands, formatter)
            super().format_options(ctx, formatter)

        def format_commands(self, ctx: Any, formatter: Any) -> None:
            """Write nothing, since the commands stand before the options."""

    return LazyGroup


def _means_compose_config(words: list[str]) -> bool:
    """Return whether this is Compose's `config`, and not a command of the group with that name."""
    if words == ["config"]:
        return find_folder() is not None
    option = words[1].partition("=")[0] if words[0] == "config" else ""
    return option.startswith("-") and option not in ("-h", "--help", "--context")


class _Deferred(TyperCommand):
    """Keeps the position of a command in its group. Its `help` is the place of the command."""


def defer(app: typer.Typer, name: str, place: str) -> None:
    """Add the command or group at `module:name` to a group, and import it only on first use."""
    app.command(name, cls=_Deferred, help=place)(lambda: None)


def _load(name: str, place: str) -> Command:
    module, _, attribute = place.partition(":")
    found = getattr(_imported(module), attribute)
    app = typer.Typer(add_completion=False, rich_markup_mode=None)
    if not isinstance(found, typer.Typer):
        app.command(name=name, cls=getattr(sys.modules[module], "COMMAND_CLASS", None))(found)
        adapt_parameters(single := get_command(app))
        return cast(Command, single)
    app.add_typer(found, name=name)
    group = cast("TyperGroup", cast("TyperGroup", get_command(app)).commands[name])
    adapt_parameters(group)
    made = cast("dict[str, Command]", group.commands)

    def make(key: str, its_place: str) -> Command:
        command = _load(key, its_place) if its_place else made[key]
        command.hidden |= f"{name} {key}" in OTHER_NAMES
        return command

    places = {
        key: str(child.help) if type(child) is _Deferred else "" for key, child in made.items()
    }
    group.commands = cast("MutableMapping[str, Any]", Commands(places, make))
    return group


def _imported(module: str) -> ModuleType:
    """Import a module. What it loads stays for good, so the garbage collector skips it."""
    if module in sys.modules or not gc.isenabled():
        return import_module(module)
    gc.disable()
    try:
        return import_module(module)
    finally:
        gc.freeze()  # also spares the collection at exit, which frees each class singly
        gc.enable()


@cache
def outlined() -> TyperGroup:
    """Return a root of stand-ins, which know their summaries and parameters but cannot run."""
    outline = json.loads(OUTLINE.read_bytes())
    root = TyperGroup()
    root.commands = _stand_ins(outline, "")
    return root


def _stand_ins(outline: Mapping[str, Any], group: str) -> MutableMapping[str, Any]:
    paths = ((path.rpartition(" "), path) for path in outline)
    below = {name: path for (parent, _, name), path in paths if parent == group}
    return Commands(below, partial(_stand_in, outline))


def _stand_in(outline: Mapping[str, Any], name: str, path: str) -> Command:
    fields = outline[path] | {"params": list(map(_parameter, outline[path]["params"]))}
    if not (below := _stand_ins(outline, path)):
        return TyperCommand(name=name, **fields)
    group = TyperGroup(name=name, **fields)
    group.commands = below
    return group


def _parameter(described: Mapping[str, Any]) -> Argument | Option:
    """Return a parameter that takes any text. Its `values` are words, or a function's name."""
    fields = dict(described)
    names, values = fields.pop("names"), fields.pop("values", ())
    find = getattr(complete, values) if isinstance(values, str) else lambda: values
    kind = Option if names[-1].startswith("-") else Argument
    return kind(
        param_decls=names,
        type_descriptor=_any_text(),
        autocompletion=get_param_completion(find),
        **fields,
    )


def add_context_option(command: Any) -> None:
    """Give the option to this command, and to all commands below it."""
    if not any("--context" in param.opts for param in command.params):
        option = Option(
            param_decls=["late_context", "--context"],
            type_descriptor=_any_text(),
            metavar="NAME|PATH",
            help="The cluster to use, as `meshswarm context ls` names it.",
            expose_value=False,
            callback=_choose,
        )
        command.params.append(option)
    below = getattr(command, "commands", {})
    if isinstance(below, Commands):
        below.prepare(add_context_option)
    else:
        for child in below.values():
            add_context_option(child)


def _choose(ctx: typer.Context, _: object, named: str | None) -> None:
    """Act as if the option had been given to `meshswarm` itself."""
    if named is None:
        return
    root = ctx.find_root()
    root.params["context"] = named
    if source := ctx.get_parameter_source("late_context"):
        root.set_parameter_source("context", source)
    if not ctx.resilient_parsing:
        ctx.obj = evolve(ctx.obj, context=file_named(named))


# --- parameters: plain names in the help, and values without pydantic -----------------------------
# typer loads pydantic to convert even a value that is absent, which costs each command a fifth of
# its time and each node 9 MiB. So values that are plainly valid are converted here. All others go
# to typer, which also words every refusal.

HELP_OPTIONS = ["-h", "--help"]

_CHECKS_OF_TYPER = (
    *("exists", "file_okay", "dir_okay", "writable", "resolve_path", "path_type"),
    *("min_length", "max_length", "pattern", "gt", "lt"),
)
"""The values of a parameter that sets any of these go to typer."""

_UNSET = ParameterInfo()


def _converted(value: Any, kind: Any, info: ParameterInfo) -> Any:
    """Return what typer makes of a value. Raises `ValueError` if only typer can tell."""
    if get_origin(kind) is list and isinstance(value, list | tuple):
        return [_converted(item, get_args(kind)[0], info) for item in value]
    if info.parser is not None:
        return _in_range(info.parser(value), info)
    if kind is int and (type(value) is int or (_is_ascii(value) and value.isdigit())):
        return _in_range(int(value), info)
    if kind is Path and (os.access(path := Path(value), os.R_OK) or not os.path.exists(path)):
        return path
    if kind is str and _is_ascii(value):
        return value
    if get_origin(kind) is Literal and value in get_args(kind):
        return value
    if isinstance(kind, type) and issubclass(kind, Enum):
        return kind(value)
    raise ValueError(value)


def _is_ascii(value: object) -> bool:
    return type(value) is str and value.isascii()


def _in_range(value: Any, info: ParameterInfo) -> Any:
    if (info.min is None or info.min <= value) and (info.max is None or value <= info.max):
        return value
    raise ValueError(value)


class _Conversion:
    """Stands for the object with which typer converts the values of a parameter."""

    def coerce(self, value: Any, param: Any, ctx: Any) -> Any:
        if value is None:
            return None
        described = param.type_descriptor
        kind, info = described.validation_annotation, described.parameter_info
        if all(getattr(info, name) == getattr(_UNSET, name) for name in _CHECKS_OF_TYPER):
            with suppress(ValueError):
                return _converted(value, kind, info)
        original = TyperOption if isinstance(param, TyperOption) else TyperArgument
        return original.get_runtime_param(param).coerce(value, param, ctx)


class Option(TyperOption):
    """An option that needs no pydantic for a plain value."""

    @override
    def get_runtime_param(self) -> Any:
        return _Conversion()


class Argument(TyperArgument):
    """The same for an argument, which is also shown by its metavar alone."""

    @override
    def get_runtime_param(self) -> Any:
        return _Conversion()

    @override
    def display_type_rich(self, ctx: Any) -> None:
        return None  # typer would add Python's type

    @override
    def get_usage_pieces(self, ctx: Any) -> list[str]:
        if self.metavar is None:
            return super().get_usage_pieces(ctx)
        if self.metavar.startswith("["):  # typer would repeat its brackets and dots
            return [self.metavar]
        return [f"{{{self.metavar}}}" if self.required else f"[{self.metavar}]"]


def adapt_parameters(command: Any) -> None:
    """Change the parameters of this command, and of the loaded commands below it."""
    context = Context(command, help_option_names=HELP_OPTIONS)
    for parameter in command.get_params(context):  # typer takes no class for a parameter
        parameter.__class__ = Argument if isinstance(parameter, TyperArgument) else Option
    if isinstance(commands := getattr(command, "commands", None), dict):
        for below in commands.values():
            adapt_parameters(below)
