"""Wait for a goal and show the progress, live on a terminal or as a line for each change."""

import asyncio
import os
import sys
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager

from attrs import evolve

from meshswarm.cli.services.crash_output import crash_error, last_lines
from meshswarm.cli.services.log_clock import LogTime, latest_of
from meshswarm.cli.services.wait_endings import blamed, ending
from meshswarm.cli.services.wait_state import (
    Goal,
    SlotProgress,
    crash_loops,
    final_causes,
    is_reached,
    progress,
    slot_name,
)
from meshswarm.cli.terminal.messages import count, say
from meshswarm.cli.terminal.options import Options, When
from meshswarm.cli.terminal.progress_bars import Lines, drawn
from meshswarm.client import Client
from meshswarm.errors import NOTHING_CHANGED, Conflict, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.store.view import Table, View

Report = Callable[[tuple[SlotProgress, ...]], None]

TABLES = (
    Table.NODES,
    Table.SERVICES,
    Table.TASKS,
    Table.REVISIONS,
    Table.ROLLOUTS,
    Table.RUNS,
    Table.JOBS,
    Table.HELD_VOLUMES,
    Table.VOLUME_TRANSFERS,
    Table.NETWORKS,
)
LINES_MAX = 20
"""Services with more slots are summarised, and at most this number of slots is listed in errors."""


async def wait(client: Client, options: Options, goal: Goal, timeout_s: float) -> None:
    """Show the progress, and return when the goal is reached.

    :raises WaitTimedOut: after `timeout_s`, with each slot that is missing and the reason.
    :raises MeshswarmError: if every missing slot has ended for good or keeps failing, or if a
        rollout is paused.
    :raises RolledBack: if the change failed and was rolled back.
    :raises Conflict: if somebody else changed the service meanwhile.
    """
    slots: tuple[SlotProgress, ...] = ()
    log_time = LogTime(time.monotonic)
    ended: MeshswarmError | None = None
    try:
        async with asyncio.timeout(timeout_s):
            with change_accepted(), reporting(options) as report:
                async with latest_of(views(client)) as latest:
                    while ended is None:
                        view = await latest.next()
                        slots = progress(view, evolve(goal, now_ms=log_time.now_ms(view)))
                        report(slots)
                        if is_reached(slots):
                            return
                        ended = await _ending(client, view, goal)
                        ended = ended or await _given_up(client, slots)
    except TimeoutError:
        ended = _failed(WaitTimedOut, slots, f"after {timeout_s:g} s")
    raise ended


@contextmanager
def change_accepted() -> Iterator[None]:
    """Keep a read that fails after an accepted change from saying that nothing was changed."""
    try:
        yield
    except Unavailable as error:
        accepted = "the change was accepted before, and the cluster completes it"
        error.message = error.message.replace(NOTHING_CHANGED, accepted)
        raise


async def _ending(client: Client, view: View, goal: Goal) -> MeshswarmError | None:
    """Return the reason why waiting longer makes no sense, with the last lines of a failed task."""
    for name in sorted(goal.whole):
        ended = ending(view, evolve(goal, whole=frozenset({name})))
        if ended is None:
            continue
        failed = None if isinstance(ended, Conflict) else blamed(view, name)
        if failed is not None:
            slot = slot_name(view, failed)
            lines = await last_lines(client, failed.id, slot, failed.status.message)
            ended.details += tuple(f"{slot} | {line}" for line in lines)
        return ended
    return None


async def _given_up(client: Client, slots: tuple[SlotProgress, ...]) -> MeshswarmError | None:
    """Return an error if every missing slot has ended for good or keeps failing."""
    if causes := final_causes(slots):
        if all(slot.failed is not None for slot in causes):
            return await crash_error(client, causes)
        return _failed(MeshswarmError, slots, "and will stay so")
    looping = crash_loops(slots)
    return await crash_error(client, looping) if looping else None


async def views(client: Client) -> AsyncGenerator[View, None]:
    """Yield a view with all acknowledged changes, then every newer one."""
    present = await client.read(*TABLES)
    yield present
    async with aclosing(client.watch(*TABLES)) as watched:
        async for view in watched:
            if view.index > present.index:
                yield view


def _failed(
    kind: type[MeshswarmError], slots: tuple[SlotProgress, ...], ending: str
) -> MeshswarmError:
    missing = [slot for slot in slots if not slot.is_done]
    details = [_detail(slot) for slot in missing[:LINES_MAX]]
    if len(missing) > LINES_MAX:
        details.append(f"and {len(missing) - LINES_MAX} more")
    if not slots:
        return kind(
            f"the cluster did not report on the change {ending}", hint="meshswarm service ls"
        )
    names = sorted({slot.service for slot in missing})
    single = [slot for slot in slots if slot.name != slot.service]
    lacking = sum(not slot.is_done for slot in single)
    what = f"{lacking} of {count(len(single), 'slot')}" if lacking else ", ".join(names)
    return kind(
        f"{what} not as wanted {ending}",
        details=details,
        hint=f"meshswarm why {names[0]}" if names else "meshswarm cluster status",
    )


def _detail(slot: SlotProgress) -> str:
    if not slot.is_watched:
        return str(slot)
    if not slot.failures:
        return f"{slot.name} runs on {slot.node}, but started only a moment ago"
    failures = count(slot.failures, "failure")
    last = f": {slot.why}" if slot.why else ""
    return f"{slot.name} runs again since a moment ago, after {failures}{last}"


@contextmanager
def reporting(options: Options) -> Iterator[Report]:
    """Yield a function that shows the progress of slots until the block ends."""
    is_live = sys.stderr.isatty() and options.color is not When.NEVER and not os.environ.get("CI")
    if not is_live:
        yield _line_report()
        return
    from rich.console import Console
    from rich.live import Live

    began_s = time.monotonic()
    with Live(console=Console(stderr=True), auto_refresh=False) as live:
        yield lambda slots: live.update(drawn(slots, time.monotonic() - began_s), refresh=True)


def _line_report() -> Report:
    lines = Lines(most=LINES_MAX)

    def report(slots: tuple[SlotProgress, ...]) -> None:
        for line in lines.after(slots):
            say(line)

    return report
