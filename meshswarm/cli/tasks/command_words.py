"""Tell the options of `exec` and `run` from the words of the command that they run."""

import re
from collections.abc import Sequence
from typing import Any

from typer.core import TyperCommand, TyperOption

UNMARKED = "meshswarm.unmarked"
"""The key in `ctx.meta` that is set if no `--` stood before the command."""

_LONG = {"--interactive": "-i", "--tty": "-t", "--help": "-h"}


class CommandAtEnd(TyperCommand):
    """A command whose options end at its second argument, as if `--` stood before that."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Insert the missing `--`, and parse the words."""
        options = (one for one in self.params if isinstance(one, TyperOption))
        valued = {name for one in options if not one.is_flag for name in one.opts}
        words, has_target = enumerate(args), False
        for at, word in words:
            if word == "--":
                break
            if word.startswith("-"):
                if _awaits_value(word, valued):
                    next(words, None)
            elif has_target:
                ctx.meta[UNMARKED] = True
                return super().parse_args(ctx, [*args[:at], "--", *args[at:]])
            else:
                has_target = True
        return super().parse_args(ctx, args)


def _awaits_value(word: str, valued: set[str]) -> bool:
    """Return whether the next word is a value, as after `--user` and `-itu`, but not `-uroot`."""
    if word.startswith("--"):
        return word in valued
    places = [at for at, letter in enumerate(word) if f"-{letter}" in valued]
    return places[:1] == [len(word) - 1]


def late_flags(words: Sequence[str]) -> tuple[tuple[str, ...], str]:
    """Split `sh -it` into the command and the letters of `exec`'s flags, as release 0.3 did.

    A command with any other option stays whole, since that release refused it.
    """
    end = words.index("--") if "--" in words else len(words)
    flags = [word for word in words[:end] if word.startswith("-") and word != "-"]
    short = [_LONG.get(flag, flag) for flag in flags]
    if not all(re.fullmatch("-[ith]+", flag) for flag in short):
        return tuple(words), ""
    command = (*(word for word in words[:end] if word not in flags), *words[end + 1 :])
    return command, "".join(flag[1:] for flag in short)
