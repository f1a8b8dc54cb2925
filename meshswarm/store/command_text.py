"""Describe commands in one line each, for `cluster log`."""

from collections import Counter

from meshswarm.formats.codec import stored_name
from meshswarm.store.command_phrases import LISTED, Phrases
from meshswarm.store.command_registry import REGISTRY
from meshswarm.store.commands import Batch, Command, Group, Simple
from meshswarm.store.view import View

MAX_LENGTH = 200
"""The number of characters after which a line is cut."""

_NOTHING = View()


def in_words(command: Command, view: View = _NOTHING) -> str:
    """Return the command in one line of at most `MAX_LENGTH` characters, with names from `view`."""
    words = " ".join(_words(command, view).split())
    return words if len(words) <= MAX_LENGTH else words[: MAX_LENGTH - 1] + "…"


def _words(command: Command, view: View) -> str:
    match command:
        case Group():
            listed = [_words(part, view) for part in command.commands[:LISTED]]
            more = len(command.commands) - LISTED
            return ("; ".join(listed) or "nothing") + (f"; and {more} more" if more > 0 else "")
        case Batch():
            return _batch(command, view)
        case _:
            sentence = REGISTRY[type(command)].sentence
            if isinstance(sentence, str):
                return sentence.format_map(Phrases(command, view))
            return sentence(command, view)


def _batch(batch: Batch, view: View) -> str:
    """Return the cause of the batch and its commands.

    Few commands are listed, many are counted by kind. The cause is left out if the list begins with
    the same words.
    """
    if len(batch.commands) <= LISTED:
        what = "; ".join(_words(command, view) for command in batch.commands) or "nothing"
    else:
        counts = Counter(_kind(command) for command in batch.commands)
        what = ", ".join(f"{n} x {kind}" for kind, n in sorted(counts.items()))
    return what if what.startswith(batch.cause) else f"{batch.cause}: {what}"


def _kind(command: Simple) -> str:
    """Return the words in the name of the command's class: "create task" for `CreateTask`."""
    name = stored_name(type(command))
    return "".join(f" {c.lower()}" if c.isupper() else c for c in name).strip()
