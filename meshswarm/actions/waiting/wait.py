"""Wait for a goal, and report the progress of its slots."""

import asyncio
import time
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager

from attrs import evolve

from meshswarm.actions.events import Progress, Tell, WaitEnded, ignore
from meshswarm.actions.waiting.crash_output import crash_error, last_lines
from meshswarm.actions.waiting.endings import blamed, ending
from meshswarm.actions.waiting.log_clock import LogTime, latest_of
from meshswarm.actions.waiting.slots import (
    Goal,
    SlotProgress,
    crash_loops,
    final_causes,
    is_reached,
    progress,
    slot_name,
)
from meshswarm.client import Client
from meshswarm.errors import NOTHING_CHANGED, Conflict, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.formats.wording import count
from meshswarm.store.view import Table, View

WAIT_S = 300.0
"""The default time that an action waits."""

TABLES = (
    Table.NODES,
    Table.SERVICES,
    Table.TASKS,
    Table.REVISIONS,
    Table.ROLLOUTS,
    Table.RUNS,
    Table.JOBS,
    Table.HELD_VOLUMES,
    Table.VOLUME_SETS,
    Table.VOLUME_TRANSFERS,
    Table.NETWORKS,
)


LINES_MAX = 20
"""Services with more slots are summarised, and at most this number of slots is listed in errors."""


async def wait(client: Client, goal: Goal, timeout_s: float, tell: Tell = ignore) -> None:
    """Report the progress, and return when the goal is reached.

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
            with change_accepted():
                async with latest_of(views(client)) as latest:
                    while ended is None:
                        view = await latest.next()
                        slots = progress(view, evolve(goal, now_ms=log_time.now_ms(view)))
                        tell(Progress(slots))
                        if is_reached(slots):
                            return
                        ended = await _ending(client, view, goal, tell)
                        ended = ended or await _given_up(client, slots, tell)
    except TimeoutError:
        ended = _failed(WaitTimedOut, slots, f"after {timeout_s:g} s")
    finally:
        tell(WaitEnded())
    raise ended


@contextmanager
def change_accepted() -> Iterator[None]:
    """If a read fails after a change was accepted, make the error say that the change holds."""
    try:
        yield
    except Unavailable as error:
        accepted = "the change was accepted before, and the cluster completes it"
        error.message = error.message.replace(NOTHING_CHANGED, accepted)
        raise


async def _ending(client: Client, view: View, goal: Goal, tell: Tell) -> MeshswarmError | None:
    """Return the reason why waiting longer makes no sense, with the last lines of a failed task."""
    for name in sorted(goal.whole):
        ended = ending(view, evolve(goal, whole=frozenset({name})))
        if ended is None:
            continue
        failed = None if isinstance(ended, Conflict) else blamed(view, name)
        if failed is not None:
            slot = slot_name(view, failed)
            lines = await last_lines(client, failed.id, slot, failed.status.message, tell)
            ended.details += tuple(f"{slot} | {line}" for line in lines)
        return ended
    return None


async def _given_up(
    client: Client, slots: tuple[SlotProgress, ...], tell: Tell
) -> MeshswarmError | None:
    """Return an error if every missing slot has ended for good or keeps failing."""
    if causes := final_causes(slots):
        if all(slot.failed is not None for slot in causes):
            return await crash_error(client, causes, tell)
        return _failed(MeshswarmError, slots, "and will stay so")
    looping = crash_loops(slots)
    return await crash_error(client, looping, tell) if looping else None


async def views(client: Client, tables: Sequence[Table] = TABLES) -> AsyncGenerator[View, None]:
    """Yield a view with all acknowledged changes, then every newer one."""
    present = await client.read(*tables)
    yield present
    async with aclosing(client.watch(*tables)) as watched:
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
    usual = f"meshswarm why {names[0]}" if names else "meshswarm cluster status"
    hint = next((slot.hint for slot in missing if slot.hint), usual)
    return kind(f"{what} not as wanted {ending}", details=details, hint=hint)


def _detail(slot: SlotProgress) -> str:
    if not slot.is_watched:
        return str(slot)
    if not slot.failures:
        return f"{slot.name} runs on {slot.node}, but started only a moment ago"
    failures = count(slot.failures, "failure")
    last = f": {slot.why}" if slot.why else ""
    return f"{slot.name} runs again since a moment ago, after {failures}{last}"
