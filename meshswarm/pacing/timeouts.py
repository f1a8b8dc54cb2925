"""Time limits that also hold in the cleanup of a cancelled task."""

import asyncio
import sys
from types import TracebackType
from typing import Self


class _BackportedTimeout(asyncio.Timeout):  # type: ignore[misc]  # final, but only for checkers
    """Behave as `asyncio.Timeout` does from Python 3.11.3 on. Debian 12 has 3.11.2.

    There, a timeout raises `CancelledError` if its task was ever cancelled: from outside, or by a
    task group in which a task failed. Only a cancellation within the block should do that.
    """

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None, "entered in a task"
        self._limited, self._earlier_requests = task, task.cancelling()
        await super().__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await super().__aexit__(kind, error, traceback)
        is_cancelled = self._limited.cancelling() > self._earlier_requests
        if kind is asyncio.CancelledError and self.expired() and not is_cancelled:
            raise TimeoutError from error


_Timeout = asyncio.Timeout if sys.version_info >= (3, 11, 3) else _BackportedTimeout


def time_limit(seconds: float | None) -> asyncio.Timeout:
    """Cancel the block after `seconds`, and raise `TimeoutError`. None sets no limit."""
    return _Timeout(None if seconds is None else asyncio.get_running_loop().time() + seconds)


def time_limit_at(deadline_s: float | None) -> asyncio.Timeout:
    """Cancel the block at this time of the event loop's clock, and raise `TimeoutError`."""
    return _Timeout(deadline_s)
