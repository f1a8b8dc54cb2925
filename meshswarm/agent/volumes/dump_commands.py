"""Run the command that writes or imports a dump, in the task that has the data."""

import asyncio
from collections.abc import Callable

from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.formats.plain_text import plain_line
from meshswarm.ids import TaskId
from meshswarm.model.backup_messages import TaskCommand
from meshswarm.model.pipe import PipeKind, PipeRequest

BEFORE = "the command before the backup"

QUOTED_BYTES = 400
"""How much of a failed command's last errors is quoted. Its standard output may be data."""


async def run_in_task(
    runtime_of: Callable[[TaskId], Runtime | None], command: TaskCommand, what: str
) -> None:
    """Run the command to its end. Errors name it as `what`."""
    if (runtime := runtime_of(command.task_id)) is None:
        raise Unavailable(f"{what} cannot run: its task has ended")
    request, errors = PipeRequest(kind=PipeKind.RUN, argv=command.argv), b""
    try:
        async with (
            asyncio.timeout(command.timeout_s),
            runtime.pipe(command.task_id, request) as pipe,
        ):
            while (piece := await pipe.read()) is not None:
                if piece.stream == "stderr":
                    errors = (errors + piece.data)[-QUOTED_BYTES:]
            code = await pipe.end()
    except TimeoutError:
        raise MeshswarmError(f"{what} took more than {command.timeout_s:g} s") from None
    if code != 0:
        raise MeshswarmError(f"{what} ended with exit code {code}{_cause(code, errors)}")


def _cause(code: int, errors: bytes) -> str:
    """Return the end of a sentence about a failed command, on one line."""
    if text := plain_line(errors.decode(errors="replace")):
        return f": {text}"
    return ": its program is missing or cannot be run" if code in (126, 127) else ""
