"""Compare the output that a page of the guide shows with the output of a real run."""

import re
import textwrap

WIDTH = 78
"""The columns of an example on a page, and so of the reader's terminal."""

LEFT_OUT = "..."
"""A line that stands for any number of lines."""

VARYING = (
    (r"(?<=[a-z]-)[a-z2-7]{6}\b|\b[a-z2-7]{12,13}\b|\b[0-9a-f]{7,}\b", "0"),  # ids
    (r"\.dev\d+", ""),  # a version before its release
    (r"\b([abc]|n\d)\b", "NODE"),
    (r"\bleader\b", "manager"),
    (r"/[A-Z][a-z]{2}/", "/MONTH/"),
    (r"---+", "-"),  # the rule of a table, which is as wide as its cells
    (r"(?<!\S)([+-]\d\d|UTC|GMT|Etc/GMT[+-]\d+)\b", "ZONE"),
    (r"\bmin\s+\d+\s+s\b", "min"),
    (r"\d[-\d.:dhms]*(?<![.:])", "0"),  # numbers, dates, times and durations
    (r"(?<!\S)(ms|s|min|h|[KMG]?i?B)\b", "UNIT"),
    (r"(?<=[a-z])s\b", ""),  # plurals, which depend on a number
)
"""Patterns for what differs between runs, each with the text that takes its place."""

_CONTROL = re.compile(r"(\r*\n|\r|\x1b\[[?\d;]*[A-Za-z])")
_ROW = re.compile(r"\S  +\S")


def screen(written: str) -> str:
    """Return the text that stays on a terminal, without colours and earlier states of progress."""
    lines = [""]
    for part in _CONTROL.split(written):
        if part.endswith("\n"):
            lines.append("")
        elif part in ("\r", "\x1b[2K"):
            lines[-1] = ""
        elif part == "\x1b[1A":
            lines.pop()
        elif not part.startswith("\x1b["):
            lines[-1] += part
    return "\n".join(line.rstrip() for line in lines)


def missing(shown: str, printed: str) -> list[str]:
    """Return the shown lines that were not printed in this order.

    Blanks, line breaks and all that is `VARYING` do not count, and nor do further printed lines.
    The rows of a table may come in any order, since it depends on which node got a task.
    """
    words, begin, absent = _words(printed), 0, []
    for line in shown.splitlines():
        if line.strip() in ("", LEFT_OUT):
            continue
        found = words.find(wanted := _words(line), begin)
        if found < 0:
            absent.append(line)
        elif line.isupper() or not _ROW.search(line):
            begin = found + len(wanted) - 1
    return absent


def _words(text: str) -> str:
    """Return the words that all runs have in common, each between two blanks."""
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return f" {' '.join(text.split())} "


def fitted(printed: str) -> str:
    """Return the output for a page. Lines that are too long are broken between words."""
    wrapper = textwrap.TextWrapper(WIDTH, break_long_words=False, break_on_hyphens=False)
    return "".join(f"{wrapper.fill(line)}\n" for line in printed.splitlines())
