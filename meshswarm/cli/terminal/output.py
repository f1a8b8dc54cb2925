"""Print results on stdout: one listing, in five formats.

On a terminal a table has colours and fits the width (`cli.terminal.tables`). In a pipe all its
columns are printed in full.
"""

import json
import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import assert_never

from attrs import frozen
lazy from rich.console import Console, ConsoleOptions, RenderResult

from meshswarm.cli.terminal.messages import is_unicode, say
from meshswarm.cli.terminal.options import Format, Options, When
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.formats.wording import plain_line, plain_text
lazy from meshswarm.cli.terminal.console import PlainConsole
lazy from meshswarm.cli.terminal.tables import table_text
lazy from meshswarm.cli.terminal.yaml_documents import write_yaml

Row = Mapping[str, object]
"""An object for programs. Its keys are documented, and never renamed or removed."""

WHOLE = 1_000_000
"""The assumed width of a terminal that does not report its own."""

_UNESCAPED = re.compile(r"[\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""The control characters that `json` leaves as they are."""


@frozen
class Column:
    """A column of a table: its heading, and a key or function of the row."""

    heading: str
    value: str | Callable[[Row], object]
    is_wide: bool = False
    """Whether only `-o wide` shows the column."""
    is_kept: bool = False
    """Whether even a narrow terminal shows the column."""
    is_note: bool = False
    """Whether the cells are sentences, which stand below their rows on a narrow terminal."""
    has_lines: bool = False
    """Whether the cells keep their lines and indents. Only for a note in the last column."""

    def text(self, row: Row) -> str:
        """Return the cell for this row."""
        value = row[self.value] if isinstance(self.value, str) else self.value(row)
        return plain_text(str(value)) if self.has_lines and value else cell(value)


@frozen(kw_only=True)
class Listing:
    """The rows of a table for programs, and the columns for people."""

    columns: tuple[Column, ...]
    rows: Sequence[Row]
    name_key: str = "name"
    """The key whose values `-o name` prints."""
    id_key: str | None = None
    """The key that identifies rows, if names are not unique."""
    document: object = None
    """The object that programs get in place of the list of rows."""
    if_empty: str = ""
    """The message on a terminal if there are no rows."""

    @property
    def key(self) -> str:
        """Return the key that identifies rows."""
        return self.id_key or self.name_key


def show(options: Options, listing: Listing) -> None:
    """Print the listing in the chosen format."""
    match options.format:
        case Format.TABLE | Format.WIDE:
            _print_table(options, listing)
        case Format.NAME:
            for row in listing.rows:
                print(row[listing.name_key])
        case Format.JSON | Format.YAML:
            whole = [dict(row) for row in listing.rows]
            show_document(options, whole if listing.document is None else listing.document)
        case _:
            assert_never(options.format)


def show_document(options: Options, document: object) -> None:
    """Print one object, as JSON if that format is chosen, else as YAML."""
    if options.format is Format.JSON:
        print(_json(document, indent=2))
        return
    write_yaml(document, unfiltered(sys.stdout), is_unicode=is_unicode(sys.stdout))


def show_result(options: Options, document: object, text: str = "") -> None:
    """Print the document if JSON or YAML is chosen, or else the text unless it is empty."""
    if options.wants_document:
        show_document(options, document)
    elif text:
        print(text)
    sys.stdout.flush()


def show_json_line(document: Row) -> None:
    """Print one object of an endless listing."""
    print(_json(document), flush=True)


def _json(document: object, indent: int | None = None) -> str:
    """Return JSON with all control characters escaped, so that programs get every one of them."""
    text = json.dumps(document, indent=indent, ensure_ascii=not is_unicode(sys.stdout))
    return _UNESCAPED.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def is_terminal(options: Options) -> bool:
    """Return whether stdout may have colours and be redrawn."""
    if options.color is When.AUTO:
        return sys.stdout.isatty()
    return options.color is When.ALWAYS


def cell(value: object) -> str:
    """Return a value as people read it in a table."""
    match value:
        case None | "" | () | []:
            return "-"
        case bool():
            return "yes" if value else "no"
        case list() | tuple():
            return ",".join(str(item) for item in value)
        case Mapping() if not value:
            return "-"
        case Mapping():
            return ",".join(f"{key}={item}" for key, item in value.items())
        case _:
            return plain_line(str(value))


def _print_table(options: Options, listing: Listing) -> None:
    width = terminal_width(options)
    if width is not None and not listing.rows and listing.if_empty:
        say(listing.if_empty)
        return
    if width is not None:
        is_wide = options.format is Format.WIDE
        columns, rows = columns_of(listing, wide=is_wide), cells(listing, wide=is_wide)[1]
        text = table_text(columns, rows, width, keep_all=is_wide)
        if options.color is When.NEVER:
            print(text.plain, flush=True)
            return
        force = True if options.color is When.ALWAYS else None
        PlainConsole(force_terminal=force, highlight=False).print(text, soft_wrap=True)
        return
    names, rows = cells(listing, wide=options.format is Format.WIDE)
    print("\n".join(plain_table(names, rows)), flush=True)


def terminal_width(options: Options) -> int | None:
    """Return the width to which lines are fitted, or None to print them in full."""
    columns = os.environ.get("COLUMNS", "")
    if sys.stdout.isatty():
        return os.get_terminal_size(sys.stdout.fileno()).columns or WHOLE
    if options.color is When.ALWAYS:  # as in `watch --color` and `less -R`
        return int(columns) if columns.isdecimal() and int(columns) else WHOLE
    return None


class Drawn:
    """A listing as a table that fits the place where rich draws it."""

    def __init__(self, listing: Listing, *, wide: bool = False) -> None:
        self._columns = columns_of(listing, wide=wide)
        self._rows = cells(listing, wide=wide)[1]
        self._wide = wide

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yield the table for the available width."""
        yield table_text(self._columns, self._rows, options.max_width, keep_all=self._wide)


def columns_of(listing: Listing, *, wide: bool) -> list[Column]:
    """Return the columns of a normal or wide table."""
    return [column for column in listing.columns if wide or not column.is_wide]


def cells(listing: Listing, *, wide: bool = False) -> tuple[list[str], list[list[str]]]:
    """Return the headings and rows as people read them."""
    columns = columns_of(listing, wide=wide)
    rows = [[column.text(row) for column in columns] for row in listing.rows]
    return [column.heading for column in columns], rows


def plain_table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table without colours, boxes or truncation."""
    widths = [max(len(line[i]) for line in (headings, *rows)) for i in range(len(headings))]
    below = "\n" + " " * sum(width + 2 for width in widths[:-1])
    return [
        "  ".join(map(str.ljust, line, widths, strict=False)).rstrip().replace("\n", below)
        for line in (headings, *rows)
    ]
