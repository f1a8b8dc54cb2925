"""Run the programs of a pool, and sync its file system. Failures are `OSError`s."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE

from meshswarm.agent.network.programs import find
from meshswarm.cluster.outbound import command
from meshswarm.formats.linux_calls import syncfs
from meshswarm.model import oom_scores

PIECE_BYTES = 256 << 10
QUOTED_BYTES = 400


@asynccontextmanager
async def running(
    program: str, *arguments: object, stdin: int = DEVNULL
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Yield a program, and wait for its success after the block.

    The program ends with a block that fails, and with this process. So it cannot disturb the next
    attempt.
    """
    words = ["setpriv", "--pdeathsig", "KILL", find(program) or program, *map(str, arguments)]
    errors = command.Tail(PIECE_BYTES)
    env = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}
    async with command.running(
        words, stdin, errors, oom_score=oom_scores.NODE, stdout=PIPE, env=env, limit=PIECE_BYTES
    ) as one:
        yield one
    if one.returncode != 0:
        said = _words(errors.data.split(b"ERROR:", 1)[-1])
        raise ChildProcessError(said or f"`{program}` failed")


def _words(said: bytes) -> str:
    return " ".join(said[:QUOTED_BYTES].decode(errors="replace").split())


async def run(program: str, *arguments: object) -> str:
    """Run a program, and return the beginning of its output."""
    async with running(program, *arguments) as process:
        return _words((await process.communicate())[0])


@contextmanager
def opened(folder: Path) -> Iterator[int]:
    """Yield a descriptor of the folder."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync(folder: Path | int) -> None:
    """Make all writes to the folder's file system durable, including those to mapped files.

    With a descriptor, every write that has failed since it was opened is an error.
    """
    if isinstance(folder, Path):
        with opened(folder) as descriptor:
            sync(descriptor)
    else:
        syncfs(folder)


def is_read_only(path: Path) -> bool:
    """Return whether the file system refuses writes. btrfs does so once a commit has failed."""
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)
