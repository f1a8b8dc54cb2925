"""Carry the calls and streams of a channel in both directions."""

import asyncio
import itertools
import logging
import math
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import TypeGuard

from attrs import define

from meshswarm import errors
from meshswarm.errors import (
    Denied,
    Invalid,
    KeyRefused,
    MeshswarmError,
    OutcomeUnknown,
    Unavailable,
)
from meshswarm.mesh.frames import NUMBER_MAX, Message, Type
from meshswarm.mesh.peers import EVERYONE
from meshswarm.mesh.requests import CallHandler, Chunk, Reply, Request, StreamHandler
from meshswarm.mesh.send_queue import SendQueue
from meshswarm.mesh.shared_state import DropCause, PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent

# --- outgoing calls and streams -------------------------------------------------------------------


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


# --- flow control of streams ----------------------------------------------------------------------
# The reader grants credit, and each chunk that is sent spends one unit of it.


class ChunkReader:
    """Iterates over the chunks of a stream. `grant` lets the writer send that many more."""

    def __init__(self, window: int, grant: Callable[[int], None]) -> None:
        self._window = window
        self._grant = grant
        self._chunks: deque[Chunk] = deque()
        self._unreported = 0
        self._has_ended = False
        self._error: MeshswarmError | None = None
        self._news = asyncio.Event()

    def push(self, chunk: Chunk) -> bool:
        """Take a chunk that arrived; return False if the writer had no credit for it."""
        if len(self._chunks) + self._unreported >= self._window:
            return False
        self._chunks.append(chunk)
        self._news.set()
        return True

    def finish(self, error: MeshswarmError | None = None) -> None:
        """Note that no more chunks will come. The remaining ones are still returned, then `error`
        is raised."""
        self._has_ended = True
        self._error = error
        self._news.set()

    def __aiter__(self) -> ChunkReader:
        """Return the reader itself, since a stream is read only once."""
        return self

    async def __anext__(self) -> Chunk:
        """Return the next chunk.

        :raises StopAsyncIteration: after the last chunk.
        :raises MeshswarmError: the peer's typed error, or `Unavailable` if the stream broke.
        """
        while not self._chunks:
            if self._error is not None:
                raise self._error
            if self._has_ended:
                raise StopAsyncIteration
            self._news.clear()
            await self._news.wait()
        chunk = self._chunks.popleft()
        self._report_one()
        return chunk

    def _report_one(self) -> None:
        self._unreported += 1
        if not self._has_ended and 2 * self._unreported >= self._window:
            granted, self._unreported = self._unreported, 0
            self._grant(granted)


class Credit:
    """How many chunks the writer may still send."""

    def __init__(self) -> None:
        self._left = 0
        self._news = asyncio.Event()

    def grant(self, chunks: int) -> None:
        """Let the writer send that many more chunks."""
        self._left += chunks
        self._news.set()

    async def spend(self) -> None:
        """Wait until a chunk may be sent, and count it."""
        while self._left == 0:
            self._news.clear()
            await self._news.wait()
        self._left -= 1


# --- incoming calls and streams -------------------------------------------------------------------


logger = logging.getLogger(__name__)


@define(eq=False)
class Running:
    """A handler at work. It takes one of the places that its peer may have at once."""

    correlation: int
    type: Type
    cancel: Callable[[], object] | None = None
    """Stops the handler, and so frees its place."""
    credit: Credit | None = None
    """For a stream: how many chunks it may still send."""
    has_place: bool = True


class IncomingCalls:
    """The running handlers by correlation. They are cancelled when the caller gives up or its
    connection ends."""

    def __init__(self, site: SharedState, standing: PeerStanding, outlet: SendQueue) -> None:
        self._site = site
        self._standing = standing
        self._outlet = outlet
        self._running: dict[int, Running] = {}
        self.takers: Mapping[Type, Callable[[Message], None]] = {
            Type.CALL: self._take_request,
            Type.STREAM: self._take_request,
            Type.CREDIT: self._take_credit,
            Type.CANCEL: self._take_cancel,
        }
        """The functions that take requests, and messages about running handlers."""

    def end(self) -> None:
        """Cancel all handlers; none of them answers any more."""
        ended, self._running = self._running, {}
        for running in ended.values():
            if running.cancel is not None:
                running.cancel()

    def refuse(self, error: MeshswarmError) -> None:
        """Answer all open requests with `error`, and cancel their handlers."""
        for correlation in self._running:
            self._outlet.post(Type.ERROR, correlation, errors.to_wire(error))
        self.end()

    def refuse_streams(self, error: MeshswarmError) -> None:
        """End all open streams with `error`."""
        for running in [each for each in self._running.values() if each.type is Type.STREAM]:
            self._answer(running, Type.ERROR, errors.to_wire(error))
            if running.cancel is not None:
                running.cancel()

    def _take_request(self, message: Message) -> None:
        standing = self._standing
        try:
            if standing.calls_left is not None:
                if standing.calls_left == 0:
                    raise self._busy()
                standing.calls_left -= 1
            if message.correlation in self._running:
                raise Invalid(f"correlation {message.correlation} is in use")
            if message.type is Type.CALL:
                self._begin_call(message)
            else:
                self._begin_stream(message)
        except MeshswarmError as error:
            self._outlet.post(Type.ERROR, message.correlation, self._counted(error))

    def _take_credit(self, message: Message) -> None:
        """Grant more credit to a stream. Credit for an ended stream is ignored."""
        running = self._running.get(message.correlation)
        if running is not None and running.credit is not None and _is_credit(message.body):
            running.credit.grant(message.body)

    def _take_cancel(self, message: Message) -> None:
        running = self._running.get(message.correlation)
        if running is not None and running.cancel is not None:
            running.cancel()

    def _begin_call(self, message: Message) -> None:
        peer, standing = self._standing.peer, self._standing
        handler = self._site.calls.find(message.name, peer)
        if standing.calls_served >= self._site.limits.calls_served:
            raise self._busy()
        standing.calls_served += 1
        request = Request(peer, message.name, message.body, message.payloads)
        running = Running(message.correlation, Type.CALL)
        self._running[message.correlation] = running
        self._start(running, self._run_call(running, request, handler), message.name)

    def _begin_stream(self, message: Message) -> None:
        peer, standing = self._standing.peer, self._standing
        handler = self._site.streams.find(message.name, peer)
        if standing.streams_served >= self._site.limits.streams_served:
            raise self._busy()
        standing.streams_served += 1
        request = Request(peer, message.name, message.body, message.payloads)
        credit = Credit()
        running = Running(message.correlation, Type.STREAM, credit=credit)
        self._running[message.correlation] = running
        self._start(running, self._run_stream(running, credit, request, handler), message.name)

    def _start(self, running: Running, work: Coroutine[object, object, None], method: str) -> None:
        task = self._site.start(work, f"mesh {method} for {self._standing.peer.name}")
        running.cancel = task.cancel
        # This is not in the handler's `finally`, because a task that is cancelled before its first
        # step never gets there.
        task.add_done_callback(lambda _: self._leave_place(running))

    def _counted(self, error: MeshswarmError) -> list[object]:
        """Return the error for the peer, and count it if the peer is not allowed to do that."""
        is_member = self._standing.peer.role in EVERYONE
        if isinstance(error, Denied) or (not is_member and isinstance(error, KeyRefused)):
            self._site.faults.note(DropCause.NOT_ALLOWED, self._standing.peer.name, error.message)
        return errors.to_wire(error)

    def _busy(self) -> Unavailable:
        peer = self._standing.peer.name
        self._site.faults.note(DropCause.BUSY, peer, "has too many requests open")
        return Unavailable(
            f"{self._site.name} is busy: too many open requests of {peer}",
            hint="try again when some have been answered",
        )

    def _leave_place(self, running: Running) -> None:
        if not running.has_place:
            return
        running.has_place = False
        if self._running.get(running.correlation) is running:
            del self._running[running.correlation]
        if running.type is Type.CALL:
            self._standing.calls_served -= 1
        else:
            self._standing.streams_served -= 1

    async def _run_call(self, running: Running, request: Request, handler: CallHandler) -> None:
        try:
            reply = await handler(request)
            self._answer(running, Type.REPLY, reply.body, reply.payloads)
        except MeshswarmError as error:
            self._answer(running, Type.ERROR, self._counted(error))
        except Exception:  # noqa: BLE001 - a bug in a handler must not end the endpoint
            self._answer_bug(running, request)

    async def _run_stream(
        self, running: Running, credit: Credit, request: Request, handler: StreamHandler
    ) -> None:
        try:
            chunks = handler(request)
            try:
                async for chunk in chunks:
                    await credit.spend()
                    await self._outlet.writable()
                    self._outlet.post(Type.CHUNK, running.correlation, chunk.body, chunk.payloads)
            finally:
                if isinstance(chunks, AsyncGenerator):
                    await chunks.aclose()
            self._answer(running, Type.END)
        except MeshswarmError as error:
            self._answer(running, Type.ERROR, self._counted(error))
        except Exception:  # noqa: BLE001 - as above
            self._answer_bug(running, request)

    def _answer(
        self, running: Running, type_: Type, body: object = None, payloads: Sequence[bytes] = ()
    ) -> None:
        # Free the place first: the caller may send its next call as soon as it has the answer.
        self._leave_place(running)
        self._outlet.post(type_, running.correlation, body, payloads)

    def _answer_bug(self, running: Running, request: Request) -> None:
        peer = request.peer.name
        logger.exception("mesh handler failed method=%s peer=%s", request.method, peer)
        self._site.faults.note(DropCause.HANDLER_FAILED, peer, request.method)
        message = f"`{request.method}` failed on {self._site.name}"
        hint = f"the log of {self._site.name} has the details; please report it"
        error = MeshswarmError(message, hint=hint)
        self._answer(running, Type.ERROR, errors.to_wire(error))


def _is_credit(body: object) -> TypeGuard[int]:
    return isinstance(body, int) and 0 < body <= NUMBER_MAX
