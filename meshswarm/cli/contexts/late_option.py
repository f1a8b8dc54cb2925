"""Let `--context` stand after the name of any command, as well as before it."""

from typing import Any

import typer
from attrs import evolve
from typer.core import TyperOption

from meshswarm.contexts.files import file_named


def add_context_option(command: Any) -> None:
    """Give the option to this command, and to all commands below it."""
    if not any("--context" in one.opts for one in command.params):
        option = TyperOption(
            param_decls=["late_context", "--context"],
            metavar="NAME|PATH",
            help="The cluster to use, as `meshswarm context ls` names it.",
            expose_value=False,
            callback=_choose,
        )
        command.params.append(option)
    for below in getattr(command, "commands", {}).values():
        add_context_option(below)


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
