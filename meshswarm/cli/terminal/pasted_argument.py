"""Read a line to paste from an argument, or from standard input where the argument is `-`.

Such lines are secrets, and other users of a host can see the arguments of its processes.
"""

import sys
from getpass import getpass

from meshswarm.errors import Invalid
from meshswarm.formats.pasted_line import LINE_LENGTH_MAX, Kind, decode

INPUT_BYTES_MAX = 4 * LINE_LENGTH_MAX
"""The number of bytes that are read at most. Mail programs may add line breaks and spaces."""


def payload_of(argument: str, kind: Kind) -> bytes:
    """Return the payload of the line in the argument, or on standard input if that is `-`.

    At a terminal, the command asks for the line and does not show it.

    :raises Invalid: if the text is not a complete, undamaged line of this kind.
    """
    return decode(kind, _from_stdin(kind) if argument == "-" else argument)


def _from_stdin(kind: Kind) -> str:
    if not sys.stdin.isatty():
        data = sys.stdin.buffer.read(INPUT_BYTES_MAX)
        if not data:
            raise Invalid(
                f"this command needs the {kind.name} on standard input, which is empty",
                hint=f"pipe in the line that `{kind.printed_by}` has printed",
            )
        return data.decode("utf-8", "replace")

    try:
        return getpass(f"Paste the {kind.name} and press Enter (it is not shown): ")
    except EOFError:  # Ctrl-D
        return ""
