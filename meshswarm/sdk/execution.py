"""Collect the output of a command that runs in a task."""

import asyncio

from attrs import frozen

from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.errors import MeshswarmError, first_of

OUTPUT_BYTES_MAX = 64 << 20
"""The most output of a command that is kept in memory."""


@frozen(kw_only=True)
class ExecResult:
    """The end of a command in a task."""

    exit_code: int
    stdout: bytes
    stderr: bytes

    @property
    def text(self) -> str:
        """The standard output as UTF-8, with invalid bytes replaced."""
        return self.stdout.decode(errors="replace")


async def communicate(pipe: RemotePipe, stdin: bytes) -> ExecResult:
    """Send the input, and read the output until the command ends."""
    kept = {"stdout": bytearray(), "stderr": bytearray()}

    async def send() -> None:
        if stdin:
            await pipe.write(stdin)
            await pipe.end_input()

    try:
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(send(), name="exec input")
            while (output := await pipe.read()) is not None:
                kept[output.stream] += output.data
                if sum(map(len, kept.values())) > OUTPUT_BYTES_MAX:
                    raise MeshswarmError(
                        f"the command wrote more than {OUTPUT_BYTES_MAX >> 20} MiB, and was killed",
                        hint="`meshswarm exec` passes on output of any size",
                    )
            sending.cancel()
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
    assert pipe.exit_code is not None, "a pipe ends with an exit code"
    stdout, stderr = map(bytes, kept.values())
    return ExecResult(exit_code=pipe.exit_code, stdout=stdout, stderr=stderr)
