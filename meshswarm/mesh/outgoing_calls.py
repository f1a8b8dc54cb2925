"""Send a channel's outgoing calls and streams, and wait for their answers."""

import asyncio
import itertools
import math
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager

from meshswarm import errors
from meshswarm.errors import MeshswarmError, OutcomeUnknown, Unavailable
from meshswarm.mesh.drop_counts import DropCause
from meshswarm.mesh.frames import Message, Type
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.mesh.send_queue import SendQueue
from meshswarm.mesh.shared_state import PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent
from meshswarm.mesh.streams import ChunkReader

OpenCall = tuple[asyncio.Future[Reply], float, str]
"""The future for the answer, its deadline on the loop's clock, and the words for an error if no
answer comes."""


class OutgoingCalls:
    """Open calls and streams by correlation. Each of them ends, at the latest by `end`."""

    def __init__(self, site: SharedState, standing: PeerStanding, outlet: SendQueue) -> None:
        self._site = site
        self._standing = standing
        self._outlet = outlet
        self._calls: dict[int, OpenCall] = {}
        self._streams: dict[int, ChunkReader] = {}
        self._correlations = itertools.count(1)
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        self.takers: Mapping[Type, Callable[[Message], None]] = {
            Type.REPLY: self._take_reply,
            Type.ERROR: self._take_error,
            Type.CHUNK: self._take_chunk,
            Type.END: self._take_end,
        }
        """The functions that process the peer's answers."""

    @property
    def _name(self) -> str:
        return self._standing.peer.name

    async def call(
        self, method: str, body: object, payloads: Sequence[bytes], timeout_s: float
    ) -> Reply:
        """Send a call and return the answer. If the caller gives up, the peer's handler is
        cancelled.

        :raises MeshswarmError: the peer's typed error.
        :raises Unavailable: if the call could not be sent.
        :raises OutcomeUnknown: if the call was sent and no answer came.
        """
        correlation = self._send(Type.CALL, method, body, payloads)
        future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        deadline = self._site.now() + timeout_s
        self._calls[correlation] = future, deadline, f"`{method}` within {timeout_s:.2g} s"
        if deadline < self._timer_at:
            self._look_at_deadlines(deadline)
        try:
            return await future
        finally:
            if self._calls.pop(correlation, None) is not None:
                self._outlet.post(Type.CANCEL, correlation)

    @asynccontextmanager
    async def stream(
        self, method: str, body: object, payloads: Sequence[bytes]
    ) -> AsyncIterator[AsyncIterator[Chunk]]:
        """Return the chunks that the peer's handler yields. Leaving the block cancels the handler.

        :raises Unavailable: if the request could not be sent. Other errors come while iterating.
        """
        correlation = self._send(Type.STREAM, method, body, payloads)
        window = self._site.limits.stream_window

        def grant(chunks: int) -> None:
            self._outlet.post(Type.CREDIT, correlation, chunks)

        reader = ChunkReader(window, grant)
        self._streams[correlation] = reader
        try:
            grant(window)
            yield reader
        finally:
            if self._streams.pop(correlation, None) is not None:
                self._outlet.post(Type.CANCEL, correlation)

    def end(self, reason: str) -> None:
        """End all open calls and streams, because the connection is lost for `reason`."""
        calls, self._calls = self._calls, {}
        streams, self._streams = self._streams, {}
        for future, _, _ in calls.values():
            if not future.done():
                future.set_exception(OutcomeUnknown(f"{self._name} did not answer: {reason}"))
        for reader in streams.values():
            reader.finish(Unavailable(f"the stream from {self._name} broke: {reason}"))

    def _look_at_deadlines(self, at: float) -> None:
        """Check the deadlines at that time.

        One timer serves all calls: a timer for each (`timeout`) would be a third of a
        call's cost.
        """
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, at
        if at < math.inf:
            self._timer = asyncio.get_running_loop().call_at(at, self._end_overdue)

    def _end_overdue(self) -> None:
        """End the calls whose deadline has passed, and set the timer for the next one."""
        now = self._site.now()
        for future, deadline, what in self._calls.values():
            if deadline <= now and not future.done():
                future.set_exception(OutcomeUnknown(f"{self._name} did not answer {what}"))
        self._look_at_deadlines(
            min((at for _, at, _ in self._calls.values() if at > now), default=math.inf)
        )

    def _send(self, type_: Type, method: str, body: object, payloads: Sequence[bytes]) -> int:
        if len(self._calls) + len(self._streams) >= self._site.limits.calls_outstanding:
            raise Unavailable(f"too many open calls to {self._name}", hint="try again later")
        correlation = next(self._correlations)
        sent = self._outlet.offer(type_, correlation, method, body, payloads)
        if sent is not Sent.OK:
            reason = "is busy" if sent is Sent.BUSY else "is not connected"
            raise Unavailable(f"{self._name} {reason}", hint="try again later")
        return correlation

    def _take_reply(self, message: Message) -> None:
        call = self._calls.pop(message.correlation, None)
        if call is None or call[0].done():
            self._note_late()
        else:
            call[0].set_result(Reply(message.body, message.payloads))

    def _take_error(self, message: Message) -> None:
        self._fail(message.correlation, errors.from_wire(message.body))

    def _take_end(self, message: Message) -> None:
        reader = self._streams.pop(message.correlation, None)
        if reader is not None:
            reader.finish()

    def _take_chunk(self, message: Message) -> None:
        reader = self._streams.get(message.correlation)
        if reader is None or reader.push(Chunk(message.body, message.payloads)):
            return
        what = "sent more chunks than it was allowed to"
        self._site.faults.note(DropCause.OVERRUN, self._name, what)
        self._fail(message.correlation, Unavailable(f"{self._name} {what}"))
        self._outlet.post(Type.CANCEL, message.correlation)

    def _fail(self, correlation: int, error: MeshswarmError) -> None:
        call = self._calls.pop(correlation, None)
        reader = self._streams.pop(correlation, None)
        if call is not None and not call[0].done():
            call[0].set_exception(error)
        elif reader is not None:
            reader.finish(error)
        else:
            self._note_late()

    def _note_late(self) -> None:
        self._site.faults.note(DropCause.LATE, self._name, "an answer that nobody awaits")
