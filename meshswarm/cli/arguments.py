"""Adapt the parameters that typer makes: plain names in the help, and values without pydantic.

typer loads pydantic to convert even a value that is absent, which costs each command a fifth of its
time and each node 9 MiB. So values that are plainly valid are converted here. All others go to
typer, which also words every refusal.
"""

import os
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Any, Literal, get_args, get_origin, override

from typer import Context
from typer.core import TyperArgument, TyperOption
from typer.models import ParameterInfo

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
