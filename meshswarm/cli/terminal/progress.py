"""Show the events of an action. Progress is live on a terminal, else a line for each change."""

import os
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Protocol

import typer

from meshswarm.actions.events import Accepted, Event, Notice, Progress, Tell, WaitEnded
from meshswarm.actions.waiting import wait as waiting
from meshswarm.actions.waiting.slots import (
    Goal,
    SlotProgress,
)
from meshswarm.actions.waiting.wait import LINES_MAX
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options, When
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.progress_bars import Lines, drawn
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client

Report = Callable[[tuple[SlotProgress, ...]], None]


class Action(Protocol):
    """An action with all its arguments, except for the client and the callback."""

    def __call__(self, client: Client, /, *, tell: Tell) -> Awaitable[object]:
        """Run the action."""


@contextmanager
def printing(options: Options) -> Iterator[Tell]:
    """Yield the callback that prints the events of actions until the block ends."""
    report: Report | None = None

    def tell(event: Event) -> None:
        nonlocal report
        match event:
            case Notice():
                options.on_notice(event)
            case Accepted(done):
                show(options, effects(done))
            case Progress(slots):
                report = report or live.enter_context(reporting(options))
                report(slots)
            case WaitEnded():
                report = None
                live.close()

    with ExitStack() as live:
        yield tell


def act(
    options: Options, action: Action, listing: str = "meshswarm service ls", goes_on: str = ""
) -> None:
    """Connect, and run an action with its output. After Ctrl-C, say what `goes_on`, or where."""
    try:
        with printing(options) as tell:
            ask(options, lambda client: action(client, tell=tell))
    except KeyboardInterrupt:
        goes_on = goes_on or f"the cluster completes the change; `{listing}` shows how far"
        say(f"interrupted: {goes_on}")
        raise typer.Exit(130) from None


async def wait(client: Client, options: Options, goal: Goal, timeout_s: float) -> None:
    """Show the progress until the goal is reached. Raises the errors of `actions.waiting.wait`."""
    with printing(options) as tell:
        await waiting.wait(client, goal, timeout_s, tell)


@contextmanager
def reporting(options: Options) -> Iterator[Report]:
    """Yield a function that shows the progress of slots until the block ends."""
    is_live = sys.stderr.isatty() and options.color is not When.NEVER and not os.environ.get("CI")
    if not is_live:
        yield _line_report()
        return
    from rich.live import Live

    from meshswarm.cli.terminal.console import PlainConsole

    began_s = time.monotonic()
    with Live(console=PlainConsole(stderr=True), auto_refresh=False) as live:
        yield lambda slots: live.update(drawn(slots, time.monotonic() - began_s), refresh=True)


def _line_report() -> Report:
    lines = Lines(most=LINES_MAX)

    def report(slots: tuple[SlotProgress, ...]) -> None:
        for line in lines.after(slots):
            say(line)

    return report
