"""Virtual time, the event loops of simulated processes, and the error that ends a simulation.

Time jumps from one event to the next. Each process has its own `EventLoop`, so production code runs
in it unchanged. When a process dies, so do all its tasks; while it is paused, they stand still.
Events that are due at the same time run in the order in which they were scheduled.
"""

import asyncio
import gc
import sys
import traceback
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from heapq import heappop, heappush
from typing import Any

Work = Callable[[], object]
type Coro[T] = Coroutine[Any, Any, T]

THREAD_MS = 1
"""How long any work takes that production code gives to a thread."""

MAX_FINAL_CALLBACKS = 100_000
"""The number of callbacks that run at most while the tasks of a dead process are cancelled."""


class Died(SystemExit):
    """Raised by `EventLoop.begin_io` to end a process in the middle of its work.

    Derives from `SystemExit`, which asyncio does not catch.
    """


class Handle:
    """A scheduled callback, which can be cancelled until it runs."""

    __slots__ = ("arguments", "loop", "work")

    def __init__(
        self, loop: EventLoop | None, work: Callable[..., object], arguments: tuple[Any, ...]
    ) -> None:
        self.loop = loop
        self.work: Callable[..., object] | None = work
        self.arguments = arguments

    def cancel(self) -> None:
        """Don't run the callback when it is due."""
        self.work, self.arguments = None, ()

    def cancelled(self) -> bool:
        """Return whether the callback was cancelled."""
        return self.work is None


class Clock:
    """The virtual time of a world, in milliseconds since its beginning, and all scheduled
    callbacks."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.tasks = 0
        """The number of tasks created so far."""
        self._due: list[tuple[int, int, Handle]] = []
        self.due_now: deque[Handle] = deque()
        self._count = 0
        self._running: EventLoop | None = None
        self.loops: dict[EventLoop, None] = {}
        """The event loops of all living processes. A dict, because its order is deterministic."""

    def end(self) -> None:
        """End all processes and drop all callbacks."""
        for loop in list(self.loops):
            loop.end(silently=True)
        self._due.clear()
        self.due_now.clear()
        gc.unfreeze()  # managers freeze their state for the collector

    def after(
        self,
        delay_ms: int,
        work: Callable[..., object],
        loop: EventLoop | None = None,
        *arguments: Any,
    ) -> Handle:
        """Run `work` after `delay_ms`, as part of the process of `loop` if one is given.

        With a delay of 0 it runs after everything that is already due now.
        """
        handle = Handle(loop, work, arguments)
        if delay_ms > 0:
            self._count += 1
            heappush(self._due, (self.now_ms + delay_ms, self._count, handle))
        else:
            self.due_now.append(handle)
        return handle

    def run_until(self, until_ms: int) -> None:
        """Run all callbacks that are due up to `until_ms`, and set the clock to that time."""
        due, due_now = self._due, self.due_now
        hooks, come_back = sys.get_asyncgen_hooks(), _leave_running_loop(None)
        sys.set_asyncgen_hooks(firstiter=None, finalizer=self._finish_generator)
        try:
            while True:
                # Callbacks from earlier instants run before those of this instant.
                if due and due[0][0] == self.now_ms:
                    _, _, handle = heappop(due)
                elif due_now:
                    handle = due_now.popleft()
                elif due and due[0][0] <= until_ms:
                    self.now_ms, _, handle = heappop(due)
                else:
                    break
                if handle.work is not None:
                    self._carry_out(handle)
        finally:
            self._running = None
            come_back()
            sys.set_asyncgen_hooks(*hooks)
        self.now_ms = until_ms

    def _carry_out(self, handle: Handle) -> None:
        work, loop = handle.work, handle.loop
        assert work is not None, "cancelled work is not carried out"
        if loop is not self._running:
            self.enter(loop)
        if loop is None:
            work(*handle.arguments)
        elif loop.is_free:
            try:
                work(*handle.arguments)
            except Died:
                loop.died()
            except Exception as error:
                raise Violation(describe(error)) from error
        else:
            loop.hold(handle)

    def remove_callbacks_of(self, loop: EventLoop) -> deque[Handle]:
        """Remove and return the callbacks of this process that are due now."""
        taken = deque(handle for handle in self.due_now if handle.loop is loop)
        if taken:
            others = [handle for handle in self.due_now if handle.loop is not loop]
            self.due_now.clear()
            self.due_now.extend(others)
        return taken

    def enter(self, loop: EventLoop | None) -> None:
        """Make this process the running one, and its event loop the current one."""
        self._running = loop
        events._set_running_loop(loop)

    @contextmanager
    def within(self, loop: EventLoop) -> Iterator[None]:
        """Run the block as part of this process, then continue as the process that ran before."""
        before, come_back = self._running, _leave_running_loop(loop)
        self.enter(loop)
        try:
            yield
        finally:
            self._running = before
            come_back()

    def _finish_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Close an async generator that was not read to its end, in the process that runs now."""
        if self._running is not None and not self._running.is_over:
            self._running.spawn(generator.aclose())


def _leave_running_loop(successor: EventLoop | None) -> Work:
    """Let the tasks of another loop run in this thread, and return the function that comes back.

    A thread has one current task for all its loops.
    """
    outer: Any = events._get_running_loop()
    task = asyncio.current_task() if outer not in (None, successor) else None
    if task is not None:
        asyncio._leave_task(outer, task)

    def come_back() -> None:
        events._set_running_loop(outer)
        if task is not None:
            asyncio._enter_task(outer, task)

    return come_back


_Loop: Any = asyncio.AbstractEventLoop


class EventLoop(_Loop):  # type: ignore[misc]  # what nobody calls here raises `NotImplementedError`
    """The event loop of one simulated process. It lives as long as the process.

    It has only the asyncio methods that production code calls; the others raise
    `NotImplementedError`.
    """

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        clock.loops[self] = None
        self.is_over = False
        self.is_free = True
        """Whether the process can run: it is neither paused nor dead."""
        self.exit_callbacks: dict[Work, None] = {}
        """Called when the process dies. Peers learn that way that their connections broke."""
        self.crash_after: tuple[int, Work] | None = None
        """(calls, callback): after this number of I/O calls the process dies, and the callback is
        called."""
        self._soon = clock.due_now
        self._held: list[Handle] | None = None
        self._tasks: dict[SimTask[Any], None] = {}
        self.resumed_ms = clock.now_ms
        """When the process started, or was last resumed."""

    # --- a process ----------------------------------------------------------------------------

    @property
    def is_paused(self) -> bool:
        """Whether the process is stopped, as by SIGSTOP."""
        return self._held is not None

    def run(self, work: Work) -> None:
        """Run `work` in the process: now, or when a paused process resumes.

        A dead process ignores it.
        """
        if not self.is_free:
            self.hold(Handle(self, work, ()))
            return
        with self.clock.within(self):
            try:
                work()
            except Died:
                self.died()

    def hold(self, handle: Handle) -> None:
        """Keep a callback until the paused process resumes. A dead process drops it."""
        if self._held is not None and not self.is_over:
            self._held.append(handle)

    def begin_io(self) -> None:
        """Called before each I/O call of the process.

        Raise `Died` if it is to die here (`crash_after`).
        """
        if self.crash_after is not None:
            left, whom = self.crash_after
            self.crash_after = left - 1, whom
            if left <= 0:
                raise Died

    def died(self) -> None:
        """Report that the process died in the middle of its work."""
        assert self.crash_after is not None, "another process died in the midst of this one's work"
        self.crash_after[1]()

    def after(self, delay_ms: int, work: Work) -> Handle:
        """Run `work` in the process after `delay_ms`, if it still lives."""
        return self.clock.after(delay_ms, work, self)

    def spawn(self, coroutine: Coro[None]) -> None:
        """Run a coroutine in the process. An exception that it raises ends the simulation."""
        task = self.start_task(coroutine)
        assert task is not None, "it is kept among the others"

    def start_task(self, coroutine: Coro[None]) -> asyncio.Task[None]:
        """Run a coroutine as `spawn` does, and return its task."""
        task = self.create_task(_watched(coroutine))
        task.add_done_callback(
            lambda _: coroutine.close()
        )  # for a task that was cancelled before it began
        return task

    def sleep(self, delay_ms: int) -> asyncio.Future[None]:
        """Return a future that is done after `delay_ms`."""
        future: asyncio.Future[None] = self.create_future()
        self.after(delay_ms, lambda: settle(future, None))
        return future

    def pause(self) -> None:
        """Stop the process, as SIGSTOP does."""
        if self._held is None:
            self._held, self.is_free = [], False

    def resume(self) -> None:
        """Let the process continue. Everything that it missed happens now, in order."""
        held, self._held = self._held, None
        if held is not None:
            self.resumed_ms = self.clock.now_ms
            self.is_free = not self.is_over
            self.clock.due_now.extend(held)

    def end(self, *, silently: bool = False) -> None:
        """Kill the process.

        With `silently` its peers are not told, as when the host loses power.
        """
        if self.is_over:
            return
        self.is_over, self.is_free = True, False
        del self.clock.loops[self]
        if not silently:
            for callback in list(self.exit_callbacks):
                callback()
        self.exit_callbacks.clear()
        self._cancel_tasks()

    def _cancel_tasks(self) -> None:
        """Cancel all tasks and let them finish now, not when the garbage collector finds them.

        What they still do has no effect: a dead process reaches neither network nor disk.
        """
        left = self.clock.remove_callbacks_of(self)
        left.extend(self._held or ())
        self._soon = left
        with self.clock.within(self):
            for task in list(self._tasks):
                task.cancel()
            for _ in range(MAX_FINAL_CALLBACKS):
                if not left:
                    break
                handle = left.popleft()
                if handle.work is not None:
                    with suppress(Exception, SystemExit):  # the process is dead
                        handle.work(*handle.arguments)
        self._tasks.clear()

    # --- its event loop -----------------------------------------------------------------------

    def time(self) -> float:
        """Return the seconds since the world began."""
        return self.clock.now_ms / 1_000

    def call_soon(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Any:
        """Call `callback` after everything that is due now."""
        handle = Handle(self, callback, args)
        self._soon.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> Any:
        """Call `callback` after `delay` seconds, rounded up to a millisecond."""
        if self.is_over:
            return self.call_soon(callback, *args)
        return self.clock.after(_ms(delay), callback, self, *args)

    def call_at(
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> Any:
        """Call `callback` at the loop's time `when`."""
        due_ms = round(1_000 * when)
        if due_ms / 1_000 < when:  # never earlier than `when`
            due_ms += 1
        return self.call_later((due_ms - self.clock.now_ms) / 1_000, callback, *args)

    def create_future(self) -> asyncio.Future[Any]:
        """Return a new future of this loop."""
        return asyncio.Future(loop=self)

    def create_task(
        self, coro: Any, *, name: str | None = None, context: Context | None = None
    ) -> asyncio.Task[Any]:
        """Run a coroutine in the process, and return its task."""
        task: SimTask[Any] = SimTask(coro, loop=self, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._forget)
        if self.is_over:
            task.cancel()
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)  # type: ignore[call-overload]  # all tasks here are `SimTask`

    def run_in_executor[T](self, executor: Any, func: Callable[..., T], *args: Any) -> Any:
        """Call `func` as a thread would: it runs at once, `THREAD_MS` later.

        Return a future of its result.
        """
        future: asyncio.Future[T] = self.create_future()

        def work() -> None:
            try:
                result = func(*args)
            except Exception as error:  # noqa: BLE001 - it is for whoever waits
                settle(future, error)
            else:
                settle(future, result)

        if self.is_over:
            work()  # so that files are closed
        else:
            self.after(THREAD_MS, work)
        return future

    def get_debug(self) -> bool:
        """Return False: asyncio's debug checks measure real time."""
        return False

    def is_running(self) -> bool:
        """Return whether the process lives."""
        return not self.is_over

    def is_closed(self) -> bool:
        """Return whether the process is dead."""
        return self.is_over

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore exceptions that no code awaits. A real node only logs them."""


class SimTask[T](asyncio.Task[T]):
    """A task whose hash is the same in each run of a seed.

    A `TaskGroup` keeps its tasks in a set, and cancels them in the order of that set.
    """

    def __init__(self, coro: Any, *, loop: EventLoop, name: str | None) -> None:
        loop.clock.tasks += 1
        self._number = loop.clock.tasks
        super().__init__(coro, loop=loop, name=name or "")

    def __hash__(self) -> int:
        return self._number


def settle[T](future: asyncio.Future[T], outcome: T | Exception) -> None:
    """Set the result or exception of a future, unless it is already done."""
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)


async def _watched(coroutine: Coro[None]) -> None:
    try:
        await coroutine
    except Exception as error:
        raise Violation(describe(error)) from error


def _ms(delay_s: float) -> int:
    """Return milliseconds, rounded up. A rounding error of the float does not count."""
    return max(0, -int(-(1_000 * delay_s - 1e-6) // 1))


class Violation(SystemExit):
    """A rule was broken.

    Derives from `SystemExit`, because production code catches `Exception`, and asyncio keeps
    exceptions until the task is awaited. Neither happens to `SystemExit`, so the run ends at once.
    """


def describe(broken: BaseException) -> str:
    """Return the text of an error. For an unexpected error of a node, add where it was raised."""
    while isinstance(broken, BaseExceptionGroup):
        broken = broken.exceptions[0]
    if isinstance(broken, Violation) or broken.__traceback__ is None:
        return str(broken)
    where = traceback.extract_tb(broken.__traceback__)[-1]
    return f"{broken} ({where.name} in {where.filename.rpartition('/')[2]}:{where.lineno})"
