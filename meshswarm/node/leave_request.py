"""Let the command line ask this host's node to leave the cluster.

The host of a worker has no client context, so its command line cannot speak to the managers, but
its node can. The request is a file in the data directory, where only the owner of the node can
write. The node looks for it once a second, and replaces it by the answer of the cluster.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from attrs import frozen

from meshswarm.errors import MeshswarmError, NotFound, Unavailable, WaitTimedOut, from_wire, to_wire
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file

log = logging.getLogger("meshswarm.node")

REQUEST, ANSWER = "leave", "leave-answer"

_KEPT = "kept"
"""The key of an answer that accepts the request, but says why the node has to stay for now."""

LOOK_S = 1.0
"""How often the node looks for a request."""

POLL_S = 0.1
"""How often the command line looks for the answer, and for the end of the node."""

ANSWER_S = 15.0
"""How long the node may take to answer."""


@frozen
class LeaveRequests:
    """The requests to the node with this data directory. `leave` takes the node out of the cluster,
    and raises `MeshswarmError` if that is refused. It returns why the node has to stay for now."""

    directory: Path
    leave: Callable[[], Awaitable[list[str] | None]]

    async def run(self) -> None:
        """Answer until cancelled. Requests from before the start do not count: whoever made them
        has given up."""
        await asyncio.to_thread(_taken, self.directory)
        while True:
            await asyncio.sleep(LOOK_S)
            if await asyncio.to_thread(_taken, self.directory):
                await self._answer()

    async def _answer(self) -> None:
        log.info("this node is asked to leave the cluster")
        try:
            kept = await self.leave()
            answer = codec.dumps({_KEPT: kept} if kept else None)
        except MeshswarmError as error:
            answer = codec.dumps(to_wire(error))
        try:
            await asyncio.to_thread(replace_file, self.directory / ANSWER, answer)
        except OSError as error:
            log.warning("cannot answer the request to leave: %s", error)


def _taken(directory: Path) -> bool:
    """Delete the request, and return whether there was one."""
    try:
        (directory / REQUEST).unlink()
    except OSError:
        return False
    return True


def ask_to_leave(directory: Path, name: str, timeout_s: float, *, wait: bool) -> list[str]:
    """Ask the node `name` with this data directory to leave, and wait until its process ends.

    If the data of tasks keeps the node, return a sentence for each of them, without waiting.

    :raises NotFound: if the node does not run.
    :raises Unavailable: if the node does not answer.
    :raises WaitTimedOut: if the node has not left in time.
    :raises MeshswarmError: the refusal of the cluster.
    """
    elsewhere = f"where you use the cluster: meshswarm node rm --force {name}"
    process = _process(directory)
    if process is None:
        raise NotFound(f"{name} does not run, and cannot leave by itself", hint=elsewhere)
    request, answer = directory / REQUEST, directory / ANSWER
    deadline = time.monotonic() + timeout_s
    try:
        answer.unlink(missing_ok=True)
        request.touch(mode=0o600)
        answered = _until(answer.exists, min(deadline, time.monotonic() + ANSWER_S))
        said = codec.loads(answer.read_bytes()) if answered else None
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(directory)) from error
    finally:
        request.unlink(missing_ok=True)
        answer.unlink(missing_ok=True)
    if not answered:
        raise Unavailable(f"{name} does not answer", where=str(directory), hint=elsewhere)
    if isinstance(said, dict) and _KEPT in said:
        return [str(line) for line in said[_KEPT]]
    if said is not None:
        raise from_wire(said)
    if wait and not _until(lambda: _process(directory) != process, deadline):
        raise WaitTimedOut(
            f"{name} has not left after {timeout_s:g} s, and goes on",
            hint="it may wait for a new standby copy: meshswarm volume ls",
        )
    return []


def _until(is_so: Callable[[], bool], deadline: float) -> bool:
    """Wait until this holds. Returns whether it did in time."""
    while not is_so():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)
    return True


def _process(directory: Path) -> int | None:
    """Return the process that runs the node with this data directory; None if there is none."""
    try:
        process = int((directory / "lock").read_text(encoding="ascii"))
        stat = Path(f"/proc/{process}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError, ValueError:
        return None
    has_ended = stat.rpartition(")")[2].split()[0] == "Z"  # and its parent has not noticed yet
    return None if has_ended else process
