"""Keep the agent's parts running: if one fails, log the error and start that part again.

On a manager the agent shares its process with the manager. An unexpected error with one task must
not end either of them.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

log = logging.getLogger(__name__)

PAUSE_FIRST_S = 0.5
PAUSE_MAX_S = 30.0
"""The longest pause before a failed part starts again. The pauses begin with `PAUSE_FIRST_S` and
double."""

FINE_S = 60.0
"""A part that has run for this many seconds without failing starts again at `PAUSE_FIRST_S`."""


async def keep_up(
    name: str,
    work: Callable[[], Awaitable[None]],
    *,
    fatal: tuple[type[Exception], ...] = (),
    on_fault: Callable[[Exception], None] = lambda error: None,
) -> None:
    """Run `work` until it returns; after an exception log the stack, pause, and run it again.

    Exceptions of the types in `fatal`, alone or in a group, are raised. `on_fault` is called with
    every other exception, to tell users; it must not raise.
    """
    loop = asyncio.get_running_loop()
    faults = 0
    while True:
        began_s = loop.time()
        try:
            return await work()
        except Exception as error:
            if _holds(error, fatal):
                raise
            faults = 1 if loop.time() - began_s >= FINE_S else faults + 1
            pause_s = pause_after(faults)
            log.exception("%s failed and begins again in %g s", name, pause_s)
            task = asyncio.current_task()
            if task is not None and task.cancelling():  # an exception group hides the request
                raise asyncio.CancelledError from error
            on_fault(error)
        await asyncio.sleep(pause_s)


def pause_after(faults: int) -> float:
    """Return the seconds to wait after this many faults in a row."""
    pause_s: float = min(PAUSE_MAX_S, PAUSE_FIRST_S * 2 ** min(faults - 1, 10))
    return pause_s


def in_words(error: BaseException) -> str:
    """Return an unexpected exception in one line, for a task's status. The node's log has its
    stack."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    said = " ".join(str(error).split())
    name = type(error).__name__
    return f"its node's agent failed: {name}{': ' if said else ''}{said} (see the node's log)"


def _holds(error: Exception, types: tuple[type[Exception], ...]) -> bool:
    if isinstance(error, ExceptionGroup):
        return error.subgroup(types) is not None if types else False
    return isinstance(error, types)
