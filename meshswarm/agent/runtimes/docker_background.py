"""Run work in the background of a runtime's calls, such as commands after a container's start."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from meshswarm.agent.runtimes.interface import Executed, RuntimeFailure


class Background:
    """Runs coroutines that nobody waits for, while `run` is running."""

    def __init__(self) -> None:
        self._group: asyncio.TaskGroup | None = None
        self._waiting: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {}

    async def run(self) -> None:
        """Run the coroutines that are started, until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                while self._waiting:
                    self.begin(*self._waiting.popitem())
                await asyncio.Event().wait()
        finally:
            self._group = None

    def begin[**P](
        self,
        name: str,
        work: Callable[P, Coroutine[Any, Any, None]],
        *arguments: P.args,
        **options: P.kwargs,
    ) -> None:
        """Start the work as soon as `run` is running."""
        if self._group is None:
            self._waiting[name] = partial(work, *arguments, **options)
        else:
            self._group.create_task(work(*arguments, **options), name=name)


async def outcome_of(execution: Awaitable[Executed]) -> Executed:
    """Return the result of a command. If it cannot be run, it has failed, with the reason as its
    output."""
    try:
        return await execution
    except RuntimeFailure as failure:
        return Executed(code=1, output=failure.message)
