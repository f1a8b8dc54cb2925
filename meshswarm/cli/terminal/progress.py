"""Show the events of an action. Progress is live on a terminal, else a line for each change."""

import os
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Protocol

import typer
lazy from rich.console import Group, RenderableType
lazy from rich.live import Live
lazy from rich.progress_bar import ProgressBar
lazy from rich.table import Table
lazy from rich.text import Text

from meshswarm.actions.events import Accepted, Event, Notice, Progress, Tell, WaitEnded
from meshswarm.actions.waiting import wait as waiting
from meshswarm.actions.waiting.lines import Lines, services_of
from meshswarm.actions.waiting.slots import SlotProgress, WaitGoal
from meshswarm.actions.waiting.wait import LINES_MAX
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options, When
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.formats.text_codes import TO_REVISION
lazy from meshswarm.cli.terminal.console import PlainConsole

BAR_WIDTH = 24


SERVICES_MAX = 12
"""The largest number of bars. Those of completed services are left out first."""


TROUBLES_MAX = 6
"""The number of slots that are listed below the bars, with their messages."""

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
                if not options.wants_document:  # people count only the revisions of stacks
                    done = tuple((name, text.partition(TO_REVISION)[0]) for name, text in done)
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


async def wait(client: Client, options: Options, goal: WaitGoal, timeout_s: float) -> None:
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
    began_s = time.monotonic()
    with Live(console=PlainConsole(stderr=True), auto_refresh=False) as live:
        yield lambda slots: live.update(drawn(slots, time.monotonic() - began_s), refresh=True)


def _line_report() -> Report:
    lines = Lines(most=LINES_MAX)

    def report(slots: tuple[SlotProgress, ...]) -> None:
        for line in lines.after(slots):
            say(line)

    return report


def drawn(slots: Sequence[SlotProgress], passed_s: float) -> RenderableType:
    """Return a bar for each service, then the problems of single slots, then the total."""
    services = services_of(slots)
    shown = sorted(services, key=lambda service: service.is_done)[:SERVICES_MAX]
    table = Table.grid(padding=(0, 2, 0, 0))
    for service in services:
        if service in shown:
            style = "green" if service.is_done else "yellow"
            bar = ProgressBar(
                total=max(1, service.total),
                completed=service.done if service.total else 1,
                width=BAR_WIDTH,
                complete_style=style,
                finished_style=style,
            )
            count = f"{service.done}/{service.total}"
            table.add_row(service.name, bar, Text(count, justify="right"), service.words())
    parts: list[RenderableType] = [table]
    if len(services) > len(shown):
        parts.append(Text(f"and {len(services) - len(shown)} more services", style="dim"))
    troubled = [slot for slot in slots if slot.why and not slot.is_done]
    troubled.sort(key=lambda slot: not slot.failures)  # a crash explains more than a wait
    parts += [Text(f"  {slot}", style="dim") for slot in troubled[:TROUBLES_MAX]]
    if len(troubled) > TROUBLES_MAX:
        parts.append(Text(f"  and {len(troubled) - TROUBLES_MAX} more", style="dim"))
    done = sum(service.done for service in services)
    total = sum(service.total for service in services)
    words = f"{done} of {total} as wanted after {passed_s:.0f} s"
    words += "" if all(slot.is_done for slot in slots) else "; Ctrl-C leaves it to the cluster"
    return Group(*parts, Text(words, style="bold")) if slots else Group()
