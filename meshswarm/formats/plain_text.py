"""Remove control characters from text that containers, hosts or other users have written.

A terminal obeys them: they can set its title, hide or forge lines, or write to the clipboard.
"""

import re

_CONTROLS = re.compile(
    r"(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]"  # colours and cursor movements (ECMA-48)
    r"|(?:\x1b\]|\x9d)[0-9]*;?|\x1b\\"  # the frame of a command; its text stays readable
    r"|\r(?=\n)|[\x00-\x08\x0e-\x1f\x7f-\x84\x86-\x9f]"
    r"|[\u202a-\u202e\u2066-\u2069]"  # these reverse the direction of the following text
)
_BREAKS = re.compile(r"[\r\v\f\x85\u2028\u2029]")


def plain_text(text: str) -> str:
    """Return the text without escape sequences and control characters. Newlines and tabs stay."""
    return text if text.isprintable() else _BREAKS.sub(" ", _CONTROLS.sub("", text))


def plain_line(text: str) -> str:
    """Return the text as one line without control characters, with single spaces between words."""
    return " ".join(plain_text(text).split())
