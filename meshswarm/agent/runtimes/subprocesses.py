"""Run a short command beside a task, with limited output and time."""

import asyncio
import contextlib
import os
import socket
import subprocess
from collections.abc import Callable

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import MAX_EXEC_OUTPUT, Executed
from meshswarm.agent.runtimes.process.fork_client import Spawner
from meshswarm.agent.runtimes.process.launch_spec import Launch
from meshswarm.agent.runtimes.process.task_dir import life_of
from meshswarm.formats.linux_calls import pidfd_open

TIMED_OUT = 124
"""The exit code of a command that was killed because it took too long, as with `timeout`."""

NOT_STARTED = 127


class _Channels:
    """The channels for a command's output and its events. Closing them kills what still runs."""

    def __init__(self) -> None:
        self.output, self.output_end = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self.output, False)
        self.life, self.life_end = socket.socketpair()
        self.life.setblocking(False)

    def close_ends(self) -> None:
        """Close the command's ends, after the command has got them."""
        if self.output_end >= 0:
            os.close(self.output_end)
            self.output_end = -1
        self.life_end.close()

    def close(self) -> None:
        """Close everything."""
        self.close_ends()
        os.close(self.output)
        self.life.close()


async def run_command(
    calls: Calls, spawner: Spawner, launch: Callable[[], Launch], timeout_s: float
) -> Executed:
    """Run a command in its own session; kill what it leaves behind in its process group.

    `launch` is called in a thread.
    """
    output, life = bytearray(), bytearray()
    with contextlib.closing(_Channels()) as channels:
        try:
            await calls.finish(lambda: _start(spawner, launch(), channels))
            channels.close_ends()
            async with asyncio.timeout(timeout_s):
                await _read(channels, output, life)
        except TimeoutError:
            return Executed(code=TIMED_OUT, output=f"took longer than {timeout_s:g} s")
        except OSError as error:
            return Executed(code=NOT_STARTED, output=str(error))
    known = life_of(life.decode(errors="replace"))
    if known.failure is not None:
        return Executed(code=NOT_STARTED, output=known.failure[1])
    if known.exit_code is None:
        return Executed(code=NOT_STARTED, output="it could not be watched until its end")
    return Executed(code=known.exit_code, output=output.decode(errors="replace"))


def _start(spawner: Spawner, launch: Launch, channels: _Channels) -> None:
    """Start the command. This blocks, and may raise OSError."""
    with launch.in_memory() as wanted:
        spawner.spawn(
            launch.argv[0],
            launch=wanted,
            life=channels.life_end.fileno(),
            outputs=(channels.output_end, channels.output_end),
            on_leash=True,
        )


async def _read(channels: _Channels, output: bytearray, life: bytearray) -> None:
    """Read the command's output and events until no more events can come.

    `output` gets the first `MAX_EXEC_OUTPUT` bytes, `life` the events.
    """
    loop = asyncio.get_running_loop()

    def drain() -> None:
        with contextlib.suppress(BlockingIOError):
            while data := os.read(channels.output, 65536):
                output.extend(data[: MAX_EXEC_OUTPUT - len(output)])
            loop.remove_reader(channels.output)

    loop.add_reader(channels.output, drain)
    try:
        while data := await loop.sock_recv(channels.life, 4096):
            life.extend(data)
            if b"\nexit " in life and life.endswith(b"\n"):
                break
        drain()
    finally:
        loop.remove_reader(channels.output)


def watch_end(process: subprocess.Popen[bytes]) -> asyncio.Future[None]:
    """Return a future that is done when the process has ended.

    The process is then reaped, even if nobody waits for the future any more.
    """
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()
    pidfd = pidfd_open(process.pid)

    def reap() -> None:
        loop.remove_reader(pidfd)
        os.close(pidfd)
        process.wait()
        if not ended.done():
            ended.set_result(None)

    loop.add_reader(pidfd, reap)
    return ended
