"""Fit tables to the width of a terminal, without shortening cells.

If a table is too wide, its notes (sentences such as a task's message) move below their rows. If it
is still too wide, columns are left out from the right, except those that are always kept. `-o wide`
prints the values of these columns below the row.
"""

import functools
import re
import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

from attrs import frozen
lazy from rich.cells import cell_len
lazy from rich.text import Span, Text

GAP = 2
"""The number of spaces between two columns."""

INDENT_MAX = 16
"""The largest indent of text below a row. It is smaller if the first column is narrower."""

MIN_WIDTH = 20
"""Text gets this width even if the terminal is narrower."""

STYLES = {
    "running": "green",
    "ready": "green",
    "healthy": "green",
    "complete": "green",
    "synced": "green",
    "drifted": "yellow",
    "refused": "red",
    "unreadable": "red",
    "leader": "bold green",
    "active": "default",
    "down": "bold red",
    "failed": "red",
    "rejected": "red",
    "lost": "red",
    "unhealthy": "red",
    "disconnected": "bold red",
    "pending": "yellow",
    "starting": "yellow",
    "not ready": "yellow",
    "paused": "yellow",
    "unreachable": "bold red",
    "unknown": "yellow",
    "candidate": "yellow",
    "shutdown": "dim",
    "stopping": "dim",
}
"""The colours of cells that contain only this state, or end with it after a comma."""


class Heading(Protocol):
    """The properties of a column that decide where it stands."""

    @property
    def heading(self) -> str:
        """The text above the column."""

    @property
    def is_kept(self) -> bool:
        """Whether the column is shown however narrow the terminal is."""

    @property
    def is_note(self) -> bool:
        """Whether the cells are sentences, which may stand below their rows."""


@frozen(kw_only=True)
class Fit:
    """The columns that fit on the line of a row, and those below it, by their numbers."""

    beside: tuple[int, ...]
    below: tuple[int, ...] = ()


def fit(
    columns: Sequence[Heading],
    rows: Sequence[Sequence[str]],
    width: int,
    *,
    keep_all: bool = False,
    length: Callable[[str], int] = len,
) -> Fit:
    """Choose the columns for a terminal of this width. Columns without any value are left out.

    With `keep_all`, columns without space move below the row. `length` measures a text in terminal
    cells.
    """
    kept = {n for n, column in enumerate(columns) if column.is_kept} or {0}
    filled = [n for n in range(len(columns)) if n in kept or _has_value(rows, n)]
    sizes = _sizes(columns, rows, length)

    def fits(numbers: Sequence[int]) -> bool:
        return sum(sizes[n] + GAP for n in numbers) - GAP <= width

    if fits(filled) and not any("\n" in row[-1] for row in rows):
        return Fit(beside=tuple(filled))
    notes = [n for n in filled if columns[n].is_note]
    shown = [n for n in filled if n not in notes]
    left_out: list[int] = []
    for number in reversed([n for n in shown if n not in kept]):
        if fits(shown):
            break
        shown.remove(number)
        left_out.insert(0, number)
    for number in tuple(left_out):  # a narrow column may fit where a wide one did not
        if fits(wider := sorted([*shown, number])):
            shown = wider
            left_out.remove(number)
    return Fit(beside=tuple(shown), below=(*(left_out if keep_all else ()), *notes))


def _has_value(rows: Sequence[Sequence[str]], number: int) -> bool:
    return not rows or any(row[number] != "-" for row in rows)


def _sizes(
    columns: Sequence[Heading], rows: Sequence[Sequence[str]], length: Callable[[str], int]
) -> list[int]:
    return [
        max([length(column.heading), *(length(row[n]) for row in rows)])
        for n, column in enumerate(columns)
    ]


def table_text(
    columns: Sequence[Heading],
    rows: Sequence[Sequence[str]],
    width: int,
    *,
    keep_all: bool = False,
) -> Text:
    """Return the fitted table with colours, without a line end after its last row."""
    chosen = fit(columns, rows, width, keep_all=keep_all, length=_length)
    sizes = _sizes(columns, rows, _length)
    indent = " " * min(sizes[chosen.beside[0]] + GAP, INDENT_MAX)
    lines: list[str] = []
    spans: list[Span] = []
    at = 0

    def add(line: str, style: str = "") -> None:
        nonlocal at
        if style:
            spans.append(Span(at, at + len(line), style))
        lines.append(line)
        at += len(line) + 1

    add(_line([column.heading for column in columns], chosen, sizes), "bold")
    for row in rows:
        shown = ["" if columns[n].is_note and cell == "-" else cell for n, cell in enumerate(row)]
        offset = at
        for number in chosen.beside:
            if style := style_of(shown[number]):
                spans.append(Span(offset, offset + len(shown[number]), style))
            offset += len(shown[number]) + sizes[number] - _length(shown[number]) + GAP
        add(_line(shown, chosen, sizes))
        for text, style in _below(columns, row, chosen.below, max(MIN_WIDTH, width - len(indent))):
            add(indent + text, style)
    return Text("\n".join(lines), spans=spans)


def _line(cells: Sequence[str], chosen: Fit, sizes: Sequence[int]) -> str:
    padded = (cells[n] + " " * (sizes[n] - _length(cells[n]) + GAP) for n in chosen.beside)
    return "".join(padded).rstrip()


def _length(text: str) -> int:
    """Return how many cells of the terminal the text takes."""
    if text.isascii():
        return len(text)
    return cell_len(text)


def _below(
    columns: Sequence[Heading], row: Sequence[str], numbers: Sequence[int], width: int
) -> Iterator[tuple[str, str]]:
    """Yield the lines below a row with their styles: its message, its past, then other values."""
    shown = [n for n in numbers if row[n] != "-"]
    for number in reversed(shown):
        if columns[number].is_note:
            style = "" if columns[number] is columns[-1] else "dim"
            yield from ((line, style) for line in _note_lines(row[number], width))
    line = ""
    for value in (f"{columns[n].heading} {row[n]}" for n in shown if not columns[n].is_note):
        if line and len(line) + GAP + len(value) > width:
            yield line, "dim"
            line = ""
        line = f"{line}{' ' * GAP if line else ''}{value}"
    if line:
        yield line, "dim"


def _note_lines(note: str, width: int) -> Iterator[str]:
    """Wrap each line of a note. The rest of an indented or quoted line begins like that line.

    A line that is indented below a hint is a command. It stays whole, so that it can be copied.
    """
    for line in note.split("\n"):
        text = re.sub(r"^ +(\| )?", "", line)
        begin = line.removesuffix(text)
        if begin.isspace() and len(begin) >= len(" hint: "):
            yield line
        else:
            yield from (begin + part for part in wrapped(text, width - len(begin)))


def hanging(begin: str, words: str, width: int) -> str:
    """Return a line whose text is wrapped below itself, indented by the length of `begin`."""
    indent = min(len(begin), width // 2)
    first, *others = wrapped(words, max(MIN_WIDTH, width - len(begin))) or [""]
    rest = wrapped(" ".join(others), max(MIN_WIDTH, width - indent))
    return "\n".join([f"{begin}{first}".rstrip(), *(" " * indent + line for line in rest)])


def wrapped_message(line: str, width: int) -> str:
    """Wrap a line below its first word. A `command` stays whole, so that it can be copied."""
    words = line.lstrip(" -")
    glued = re.sub(r"`[^`]*`", lambda found: found[0].replace(" ", "\0"), words)
    return hanging(line.removesuffix(words), glued, width).replace("\0", " ")


def wrapped(text: str, width: int) -> list[str]:
    """Wrap the text. Longer words, such as addresses, stay whole."""
    return textwrap.wrap(text, width, break_long_words=False, break_on_hyphens=False)


@functools.lru_cache(maxsize=1_024)
def style_of(cell: str) -> str:
    """Return the colour of a state, or of `2/3` if some are missing. Other texts have no colour."""
    is_short = re.match(r"(\d+)/(\d+)(?: \(|$)", cell)
    if is_short and int(is_short[1]) < int(is_short[2]):
        return "yellow"
    return STYLES.get(cell.rpartition(", ")[2].lower(), "")
