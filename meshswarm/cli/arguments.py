"""Show the arguments of commands by their metavars alone, as other Unix tools do."""

from typing import Any

from typer.core import TyperArgument


class _Plain(TyperArgument):
    """typer would add Python's type to the metavar, and repeat its brackets and dots."""

    def display_type_rich(self, ctx: Any) -> None:
        return None

    def _usage_display_name(self) -> str:
        if self.metavar is None:
            return super()._usage_display_name()
        if self.metavar.startswith("["):
            return self.metavar
        return f"{{{self.metavar}}}" if self.required else f"[{self.metavar}]"


def show_plainly(command: Any) -> None:
    """Change the arguments of this command, and of all commands below it."""
    for parameter in command.params:
        if isinstance(parameter, TyperArgument):
            parameter.__class__ = _Plain  # typer takes no class for a parameter
    for below in getattr(command, "commands", {}).values():
        show_plainly(below)
