"""Turn the arguments of `backup restore` and `backup open` into the choice of a copy."""

import re
from collections.abc import Sequence
from typing import Annotated

import typer
from attrs import evolve, frozen

from meshswarm.actions.backups import copies
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.cli.terminal.timestamps import instant_of
from meshswarm.client import Client
from meshswarm.features.backup.decide.copies import copy_named
from meshswarm.features.backup.decide.uses import Choice
from meshswarm.pacing import wall_clock
from meshswarm.store.view import View

At = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help="Take the newest copy up to this time in UTC, such as 'yesterday 14:00', a date or "
        "36h; or a name from `backup ls`. With `standby: postgres`, you get that very second.",
        show_default="the newest backup",
    ),
]


@frozen(kw_only=True)
class Asked:
    """The data and the copy, as a user has typed them."""

    name: str
    copy: str | None = None
    at: str | None = None
    paths: Sequence[str] = ()
    node: str | None = None


async def chosen(client: Client, asked: Asked) -> tuple[View, Choice]:
    """Return the state and the user's choice. If the user named a local file, `copy` is None."""
    view = await client.read(*copies.TABLES)
    known = await copies.gathered(client, view, say_notice)
    copy, until_ms = copy_named(known, asked.copy or asked.at or ""), None
    if asked.at and re.match("(snapshot|replaced|file|kept)-", asked.at):
        copy = copies.find_copy(known, asked.at)
    elif asked.at and (copy is None or copy.origin is None):  # a backup's name is also a time
        copy, until_ms = None, until_of(asked.at, wall_clock.now_ms())
    choice = copies.choice_of(view, known, asked.name)
    if asked.at in view.backups:
        choice = evolve(choice, replays=False)
    node = view.find_node(asked.node, to_act=True) if asked.node else None
    return view, evolve(choice, copy=copy, until_ms=until_ms, paths=asked.paths, node=node)


def until_of(at: str | None, now_ms: int) -> int | None:
    """Return the last millisecond of the day, minute or second that `--at` names."""
    at_ms = instant_of(at, now_ms, "--at")
    if at is None or at_ms is None:
        return None
    if re.fullmatch(r"\d{4}-\d\d-\d\d|(?i:today|yesterday)", at):
        return at_ms + 24 * 3_600_000 - 1
    if re.search(r":\d\d[.,]\d", at):  # it names the millisecond, as `logs -t` does
        return at_ms
    return at_ms + (59_999 if re.fullmatch(r"[^:]*:\d\d([^:\d].*)?", at) else 999)
