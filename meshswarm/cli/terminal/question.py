"""Ask before a command gives data up."""

import sys

from meshswarm.cli.terminal.messages import say
from meshswarm.errors import Invalid, MeshswarmError


def confirm(danger: str, question: str, *, yes: bool) -> None:
    """Say what is given up, and raise an error unless the user agrees, here or with `--yes`."""
    if not yes and not sys.stdin.isatty():
        raise Invalid(danger, hint="nothing was changed; add --yes to accept that")
    say(f"warning: {danger}")
    if not yes and not agrees(question):
        raise MeshswarmError("nothing was changed")


def agrees(question: str) -> bool:
    """Ask on the terminal, and return whether the answer is yes."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline(1_000).strip().lower() in ("y", "yes")
