"""Find what comes along when a file is copied from a web page: odd spaces and code fences.

Parsers stumble over them with a message about something else, often in a later line.
"""

import re
import unicodedata

MAX_LINES = 10
"""How many lines are named."""

_FREE_TEXT = re.compile(r""""[^"]*"|'[^']*'|(?:^|(?<=[ \t]))#.*""")
_ODD = re.compile("[\xa0\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff]")


def oddities(text: str) -> list[tuple[int, str]]:
    """Return line numbers with a sentence for each. Quoted strings and comments do not count."""
    found: list[tuple[int, str]] = []
    for number, line in enumerate(text.split("\n"), start=1):
        if line.startswith("```"):
            found.append((number, "has a code fence (```) of Markdown; remove the line"))
        elif _ODD.search(line) and (odd := _ODD.search(_FREE_TEXT.sub("", line))):
            name = f"{unicodedata.name(odd[0]).lower()} (U+{ord(odd[0]):04X})"
            cure = "type a plain space in its place" if odd[0].isspace() else "remove it"
            found.append((number, f"has an invisible character, {name}; {cure}"))
        if len(found) == MAX_LINES:
            break
    return found
