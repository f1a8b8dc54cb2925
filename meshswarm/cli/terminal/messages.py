"""Print messages and ask questions on stderr, so that stdout has only data."""

import io
import os
import sys
from typing import TextIO

from meshswarm.actions.events import Event, Level, Notice
from meshswarm.cli.terminal.tables import wrapped_message
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats.wording import plain_text


def accept_any_text() -> None:
    """Replace characters that the terminal cannot encode, so that printing never fails.

    File names that are not valid text, which Python holds as surrogates, are printed byte for byte.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="surrogateescape" if is_unicode(stream) else "replace")


def is_unicode(stream: TextIO) -> bool:
    """Return whether every character can be written to `stream`."""
    return (stream.encoding or "").lower().replace("-", "").startswith("utf")


def say(text: str) -> None:
    """Print a line on stderr at once, without control characters."""
    # In one write, so that the lines of several threads do not mix.
    print(f"{plain_text(text)}\n", end="", file=sys.stderr, flush=True)


def say_wrapped(line: str) -> None:
    """Print a sentence on stderr. On a terminal, break it between words unless it has lines."""
    width = os.get_terminal_size(sys.stderr.fileno()).columns if sys.stderr.isatty() else 0
    say(wrapped_message(line, width) if width and "\n" not in line else line)


def say_notice(event: Event) -> None:
    """Print the event if it is a notice, such as a warning."""
    if isinstance(event, Notice):
        # Steps and hints may hold a command without quotes, which must stay on one line.
        (say_wrapped if event.level in (Level.NOTE, Level.WARNING) else say)(str(event))


def say_error(error: MeshswarmError) -> None:
    """Print the error, its details, its place, and the command that helps."""
    say(f"error: {error.message}")
    for detail in error.details:
        say(f"  - {detail}")
    if error.where:
        say(f"   at: {error.where}")
    if error.hint:
        say(f" hint: {error.hint}")


def confirm(danger: str, question: str, *, yes: bool) -> None:
    """Say what is given up, and raise an error unless the user agrees, here or with `--yes`."""
    if not yes and not sys.stdin.isatty():
        raise Invalid(danger, hint="nothing was changed; add --yes to accept that")
    say_wrapped(f"warning: {danger}")
    if not yes and not agrees(question):
        raise MeshswarmError("nothing was changed")


def agrees(question: str) -> bool:
    """Ask on the terminal, and return whether the answer is yes."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline(1_000).strip().lower() in ("y", "yes")
