"""`meshswarm help`: show the pages of the manual in a terminal."""

import re
import sys
from collections.abc import Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated

import typer

import meshswarm
from meshswarm.cli.help_groups import write_groups
from meshswarm.cli.lazy import outlined
from meshswarm.cli.terminal.options import Options, options_of
from meshswarm.cli.terminal.output import is_terminal, terminal_width
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.errors import NotFound

PARTS = {
    "Start": (
        "start",
        "tutorial",
        "concepts",
        "hosts",
        "from-compose",
        "from-swarm",
    ),
    "Run apps": (
        "compose",
        "build",
        "images",
        "registries",
        "domains",
        "networks",
        "secrets",
        "volumes",
        "standby",
        "postgres",
        "volume-moves",
        "rollouts",
        "revisions",
        "git",
        "health",
        "sick-hosts",
        "logs",
        "jobs",
        "autoscale",
        "placement",
    ),
    "Run the cluster": (
        "clients",
        "logins",
        "dashboard",
        "alerts",
        "metrics",
        "backup",
        "databases",
        "restore",
        "backup-files",
        "upgrade",
        "disks",
        "simulate",
        "security",
    ),
    "When it breaks": (
        "troubleshooting",
        "operations",
        "recovery",
    ),
    "Automate": (
        "ci",
        "python",
        "controllers",
        "docker-api",
        "node-autoscale",
    ),
    "Reference": (
        "commands",
        "attributes",
        "settings",
        "json",
        "tables",
        "limits",
        "performance",
        "contributing",
    ),
}
"""The pages of each part of the manual, in the order of reading. The README has the same order."""

FORMER_NAMES = {
    "configs": "secrets",
    "entry": "domains",
    "http": "logins",
    "volume-backups": "backup-files",
}
"""The present name of each renamed page. Hints of older nodes still use the former names."""

WIDTH = 80
"""The number of columns of a page in a pipe."""

WIDTH_MAX = 100
"""The largest number of columns in a terminal, for long lines are hard to read."""

STYLES = {"markdown.code": "bold", "markdown.table.header": "bold", "markdown.table.border": "dim"}
"""Rich's own styles have a black background, which is hard to read on a light terminal."""

_LINK_HERE = re.compile(r"\[([^\]]+)\]\(#[\w-]+\)")

_LINK = re.compile(r"\[([^\]]+)\]\(([\w-]+)\.md(?:#[\w-]+)?\)")


def help_(
    ctx: typer.Context,
    topic: Annotated[
        str | None,
        typer.Argument(
            help="The name of a page.", metavar="[TOPIC]", show_default="list the pages"
        ),
    ] = None,
    every: Annotated[bool, typer.Option("--all", "-a", help="List all commands.")] = False,
) -> None:
    """Show a page of the manual, or list its pages.

    Example: `meshswarm help volumes`
    """
    if every:
        write_groups(outlined().commands, formatter := ctx.make_formatter(), is_whole=True)
        print(formatter.getvalue(), end="")
        return
    pages = read_pages()
    if topic is None:
        print(_contents(pages))
        return
    name = topic.lower().removesuffix(".md")
    name = FORMER_NAMES.get(name, name)
    if name not in pages:
        commands = getattr(ctx.find_root().command, "commands", {})
        raise _no_such_topic(topic, pages, is_command=name in commands)
    _print_page(options_of(ctx), pages[name])


def read_pages() -> dict[str, str]:
    """Return the text of each page by topic, in alphabetical order."""
    folder = Path(meshswarm.__file__).parent / "docs"
    return {page.stem: page.read_text(encoding="utf-8") for page in sorted(folder.glob("*.md"))}


def summary(text: str) -> str:
    """Return the first sentence below a page's title."""
    first = text.split("\n\n")[1].replace("\n", " ").replace("`", "")
    return first.partition(". ")[0].removesuffix(".")


def _contents(pages: Mapping[str, str]) -> str:
    width = max(map(len, pages))
    return "\n\n".join(
        "\n".join([f"{part}:", *(f"{name:{width}}  {summary(pages[name])}" for name in names)])
        for part, names in PARTS.items()
    )


def _no_such_topic(topic: str, pages: Mapping[str, str], *, is_command: bool) -> NotFound:
    near = [f"meshswarm help {name}" for name in get_close_matches(topic.lower(), pages, n=1)]
    if is_command:
        near.append(f"meshswarm {topic.lower()} --help")
    return NotFound(
        f"the manual has no page {topic!r}", hint="; ".join(near) or "`meshswarm help` lists them"
    )


def _print_page(options: Options, text: str) -> None:
    from rich.console import Console
    from rich.markdown import Markdown
    from rich.theme import Theme

    text = _LINK_HERE.sub(r"\1", text)
    text = _LINK.sub(r"\1 (`meshswarm help \2`)", text)
    width = min(terminal_width(options) or WIDTH, WIDTH_MAX)
    console = Console(width=width, force_terminal=is_terminal(options), theme=Theme(STYLES))
    with console.capture() as page:
        console.print(Markdown(text, code_theme="ansi_dark", hyperlinks=False))
    lines = page.get().splitlines()
    unfiltered(sys.stdout).write("".join(f"{line.rstrip()}\n" for line in lines))
