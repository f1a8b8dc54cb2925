"""The simulated network: messages that can be lost, late or repeated, calls, and streams.

A message is addressed to one run of a process. A restarted process does not get it. A cut blocks
one direction, and nobody is told of it. When a process dies, its connections break.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from functools import partial

from attrs import define, field, frozen

from meshswarm.errors import MeshswarmError, OutcomeUnknown, Unavailable
from meshswarm.forecast.clock import Clock, Coro, EventLoop, Work, settle
from meshswarm.forecast.trace import Trace

RESEND_MS = 200
"""How long TCP takes to resend a lost packet. So calls and streams are late rather than lost."""

GIVE_UP_MS = 3_000
"""The time after which a connection without any progress breaks."""


@frozen(kw_only=True)
class Weather:
    """The current quality of the network. Shares are between 0 and 1."""

    loss: float = 0.0
    duplication: float = 0.0
    delay_ms: tuple[int, int] = (1, 3)
    gusts: float = 0.0
    """The share of messages with an extra delay of up to `gust_ms`, so that later ones overtake
    them."""
    gust_ms: int = 300


@define(eq=False)
class Destination[P]:
    """A process that others can reach by its id. `process` is None while it is down."""

    id: str
    loop: EventLoop | None = None
    process: P | None = None

    def open(self, loop: EventLoop, process: P) -> None:
        """Note that the process has started."""
        self.loop, self.process = loop, process

    def close(self) -> None:
        """Note that the process has ended."""
        self.loop = self.process = None


@define
class Network:
    """The network of one world. `cuts` and `clogs` have a path (from, to) for each direction."""

    clock: Clock
    rng: random.Random
    trace: Trace
    weather: Weather = Weather()
    cuts: set[tuple[str, str]] = field(factory=set)
    """Paths on which all messages are lost."""
    clogs: dict[tuple[str, str], int] = field(factory=dict)
    """Paths on which messages are held back until the given time, and then arrive all at once."""
    distances_ms: dict[str, int] = field(factory=dict)
    """The further delay of each message to and from a distant host."""

    def is_cut(self, from_: str, to: str) -> bool:
        """Return whether messages in this direction are lost."""
        return (from_, to) in self.cuts

    def send[P](
        self, from_: str, destination: Destination[P], what: str, work: Callable[[P], None]
    ) -> bool:
        """Send a message that may be lost, late or repeated.

        Return False if it surely does not arrive.
        """
        loop, process = destination.loop, destination.process
        if loop is None or process is None:
            return self.is_cut(from_, destination.id) or self.is_cut(destination.id, from_)
        rng, weather = self.rng, self.weather
        if weather.loss and rng.random() < weather.loss:
            return True
        comes_twice = weather.duplication > 0 and rng.random() < weather.duplication
        arrive = partial(self._arrive, from_, destination.id, what, loop, partial(work, process))
        self.clock.after(self.path_delay_ms(from_, destination.id), arrive)
        if comes_twice:
            self.clock.after(self.path_delay_ms(from_, destination.id), arrive)
        return True

    def _arrive(self, from_: str, to: str, what: str, loop: EventLoop, work: Work) -> None:
        if (from_, to) not in self.cuts:
            self.trace.log_message(from_, to, what)
            loop.run(work)

    def call[P, T](
        self,
        asker: EventLoop,
        from_: str,
        destination: Destination[P],
        what: str,
        question: Callable[[P], Coro[T]],
        limit_ms: int,
    ) -> asyncio.Future[T]:
        """Return a future with the answer of another process, or with the error that it raised.

        The error is `Unavailable` if the process was never reached, and `OutcomeUnknown` if it may
        have been but no answer came within `limit_ms`. Cancelling the future cancels the work of
        the other process.
        """
        answer: asyncio.Future[T] = asker.create_future()
        loop, process = destination.loop, destination.process
        if asker.is_over:
            answer.set_exception(Unavailable("the dead ask nobody"))
            return answer
        if loop is None or process is None:
            hidden = self.is_cut(from_, destination.id)
            wait_ms = min(limit_ms, GIVE_UP_MS) if hidden else self.delay_ms()
            asker.after(
                wait_ms, partial(settle, answer, Unavailable(f"no connection to {destination.id}"))
            )
            return answer
        serving: list[asyncio.Task[None]] = []

        async def serve() -> None:
            try:
                outcome: T | MeshswarmError = await question(process)
            except MeshswarmError as error:
                outcome = error
            loop.exit_callbacks.pop(broken, None)
            if not loop.is_over:
                settled = partial(settle, answer, outcome)
                self.deliver(destination.id, from_, f"{what} reply", asker, settled)

        def stop() -> None:
            for task in serving:
                task.cancel()

        def over(_: object) -> None:
            loop.exit_callbacks.pop(broken, None)
            if answer.cancelled() and not asker.is_over:
                self.deliver(from_, destination.id, f"{what} cancel", loop, stop)

        unknown = OutcomeUnknown(f"{destination.id} did not answer `{what}`")
        broken = partial(
            self._break, destination.id, from_, asker, partial(settle, answer, unknown)
        )
        loop.exit_callbacks[broken] = None
        answer.add_done_callback(over)
        self.deliver(
            from_, destination.id, what, loop, lambda: serving.append(loop.start_task(serve()))
        )
        asker.after(limit_ms, partial(settle, answer, unknown))
        return answer

    def deliver(self, from_: str, to: str, what: str, loop: EventLoop, work: Work) -> None:
        """Deliver a message over a connection: late instead of lost, unless the connection
        breaks."""
        late = RESEND_MS if self.rng.random() < self.weather.loss else 0
        attempt = partial(self._attempt, from_, to, what, loop, work, 0)
        self.clock.after(self.path_delay_ms(from_, to) + late, attempt)

    def _attempt(
        self, from_: str, to: str, what: str, loop: EventLoop, work: Work, waited: int
    ) -> None:
        if not self.is_cut(from_, to):
            self.trace.log_message(from_, to, what)
            loop.run(work)
        elif waited < GIVE_UP_MS:
            again = partial(self._attempt, from_, to, what, loop, work, waited + RESEND_MS)
            self.clock.after(RESEND_MS, again)

    def path_delay_ms(self, from_: str, to: str) -> int:
        """Return the delay of the next message on this path, with the time for which the path is
        clogged."""
        delay_ms = self.delay_ms()
        if self.distances_ms:
            delay_ms += self.distances_ms.get(from_, 0) + self.distances_ms.get(to, 0)
        if not self.clogs:
            return delay_ms
        return delay_ms + max(0, self.clogs.get((from_, to), 0) - self.clock.now_ms)

    def forget_clogs(self) -> None:
        """Forget the paths that no longer hold messages back."""
        now_ms = self.clock.now_ms
        for path in [path for path, until_ms in self.clogs.items() if until_ms <= now_ms]:
            del self.clogs[path]

    def _break(self, from_: str, to: str, loop: EventLoop, work: Work) -> None:
        """Run `work` in a peer of a dead process, when it notices the broken connection."""
        delay_ms = GIVE_UP_MS if self.is_cut(from_, to) else self.delay_ms()
        loop.after(delay_ms, work)

    def delay_ms(self) -> int:
        """Return a random delay for the next message."""
        rng, weather = self.rng, self.weather
        low, high = weather.delay_ms
        delay = low + int(rng.random() * (high - low + 1))  # four times as fast as randrange
        if weather.gusts and rng.random() < weather.gusts:
            delay += int(rng.random() * weather.gust_ms)
        return delay


class Stream[T]:
    """A stream of chunks from one process to another, in order, until one of them ends it or it
    breaks."""

    def __init__(
        self,
        network: Network,
        writer: tuple[str, EventLoop],
        reader: tuple[str, EventLoop],
        what: str,
    ) -> None:
        self.is_over = False
        self._network = network
        self._writer_id, self._writer = writer
        self._reader_id, self._reader = reader
        self._what = what
        self._flying: deque[T] = deque()
        self._arrived: deque[T] = deque()
        self._waited_ms = 0
        self._is_complete = False
        self._error: Exception | None = None
        self._news = asyncio.Event()
        self._enders: list[Work] = []
        self._exit_callbacks: list[tuple[EventLoop, Work]] = []
        for (dying_id, dying), (other_id, other) in ((writer, reader), (reader, writer)):
            callback = partial(network._break, dying_id, other_id, other, self.lose)
            dying.exit_callbacks[callback] = None
            self._exit_callbacks.append((dying, callback))

    def on_end(self, work: Work) -> None:
        """Run `work` in the writer when the stream ends, or now if it has ended."""
        if self.is_over:
            self._writer.run(work)
        else:
            self._enders.append(work)

    def push(self, chunk: T) -> None:
        """Send a chunk."""
        self._flying.append(chunk)
        if len(self._flying) == 1:
            self._fly()

    def end(self) -> None:
        """End the stream from the writer's side, once the reader has all chunks."""
        self._is_complete = True
        if not self._flying:
            self.fail(StopAsyncIteration())

    def fail(self, error: Exception) -> None:
        """End the stream from the writer's side. The reader gets the error if it can be reached."""
        if self._writer.is_over:
            return  # a dead process sends nothing
        self._close()
        self._network.deliver(
            self._writer_id, self._reader_id, "error", self._reader, partial(self._finish, error)
        )

    def leave(self) -> None:
        """End the stream from the reader's side. The writer is told if it can be reached."""
        if self._reader.is_over:
            return  # as in `fail`
        self._network.deliver(self._reader_id, self._writer_id, "cancel", self._writer, self._close)

    async def next(self) -> T:
        """Return the next chunk. Raise the error with which the stream ended."""
        while not self._arrived:
            if self._error is not None:
                raise self._error
            self._news.clear()
            await self._news.wait()
        return self._arrived.popleft()

    def _fly(self) -> None:
        delay_ms = self._network.path_delay_ms(self._writer_id, self._reader_id)
        self._network.clock.after(delay_ms, self._deliver)

    def _deliver(self) -> None:
        """Deliver the oldest chunk. If it is lost, all later ones wait for it."""
        if self._error is not None:
            return
        network = self._network
        if not network.is_cut(self._writer_id, self._reader_id):
            self._waited_ms = 0
            network.trace.log_message(self._writer_id, self._reader_id, self._what)
            self._reader.run(partial(self._take, self._flying.popleft()))
            if self._flying:
                self._fly()
            elif self._is_complete:
                self.end()
        elif self._waited_ms >= GIVE_UP_MS:
            self.lose()
        else:
            self._waited_ms += RESEND_MS
            network.clock.after(RESEND_MS, self._deliver)

    def _take(self, chunk: T) -> None:
        self._arrived.append(chunk)
        self._news.set()

    def lose(self) -> None:
        """End the stream because its connection broke."""
        self._close()
        self._finish(Unavailable(f"the stream from {self._writer_id} broke"))

    def _finish(self, error: Exception) -> None:
        if self._error is None:
            self._error = error
            self._reader.run(self._news.set)

    def _close(self) -> None:
        if not self.is_over:
            self.is_over = True
            for loop, callback in self._exit_callbacks:
                loop.exit_callbacks.pop(callback, None)
            for work in self._enders:
                self._writer.run(work)
