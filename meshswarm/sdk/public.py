"""Define `connect`, and collect the other names that `import meshswarm` offers."""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from functools import wraps
from pathlib import Path
from typing import Any, Concatenate

from meshswarm.actions.events import Result, Tell, ignore, info
from meshswarm.actions.logs.order import Line
from meshswarm.actions.stacks.report import DeployReport
from meshswarm.contexts.connection import connect_by
from meshswarm.contexts.files import current, file_named
from meshswarm.errors import MeshswarmError
from meshswarm.sdk.cluster import CLOSED, AsyncCluster, ExecResult, FilePath, open_streams
from meshswarm.store.view import Table, View

__all__ = [
    "AsyncCluster",
    "Cluster",
    "DeployReport",
    "ExecResult",
    "Line",
    "MeshswarmError",
    "Result",
    "Table",
    "View",
    "connect",
]


# The event loop has a thread of its own. So the connection stays alive between calls, and a caller
# may run another loop, as a notebook does.
def _blocking[**P, T](
    method: Callable[Concatenate[AsyncCluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Cluster, P], T]:
    @wraps(method)
    def call(self: Cluster, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._wait_for(lambda: method(self._cluster, *args, **kwargs))

    return call


def _iterating[**P, T](
    method: Callable[Concatenate[AsyncCluster, P], AsyncGenerator[T]],
) -> Callable[Concatenate[Cluster, P], Generator[T]]:
    @wraps(method)
    def call(self: Cluster, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        values = method(self._cluster, *args, **kwargs)  # the loop closes it once it is dropped

        async def take() -> T | None:
            return await anext(values, None)

        while (value := self._wait_for(take)) is not None:
            yield value

    return call


class Cluster:
    """A cluster whose methods block. Several threads may use it at the same time."""

    def __init__(self, cluster: AsyncCluster, closing: Future[None], lock: threading.Lock) -> None:
        self._cluster, self._closing, self._lock = cluster, closing, lock
        self._loop, self._thread = asyncio.get_running_loop(), threading.current_thread()

    deploy = _blocking(AsyncCluster.deploy)
    rollback = _blocking(AsyncCluster.rollback)
    remove_stack = _blocking(AsyncCluster.remove_stack)
    scale = _blocking(AsyncCluster.scale)
    restart = _blocking(AsyncCluster.restart)
    update = _blocking(AsyncCluster.update)
    exec = _blocking(AsyncCluster.exec)
    read = _blocking(AsyncCluster.read)
    logs = _iterating(AsyncCluster.logs)
    watch = _iterating(AsyncCluster.watch)

    def _wait_for[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        if threading.current_thread() is self._thread:
            raise RuntimeError("a callback cannot call the cluster, which waits for the callback")
        with self._lock:  # a loop that is ending would never answer
            if self._closing.done() or not self._thread.is_alive():
                raise RuntimeError(CLOSED)
            result = asyncio.run_coroutine_threadsafe(work(), self._loop)
        try:
            return result.result()
        except CancelledError:
            raise RuntimeError(CLOSED) from None
        finally:
            result.cancel()  # after Ctrl-C


@contextmanager
def in_thread(opening: AbstractAsyncContextManager[AsyncCluster]) -> Iterator[Cluster]:
    """Open the cluster in a new thread, and end that thread with the block."""
    opened, closing, closed = Future[Cluster](), Future[None](), Future[None]()
    closing.set_running_or_notify_cancel()  # so that the loop cannot cancel it
    lock = threading.Lock()

    async def serve() -> None:
        async with opening as cluster:
            opened.set_result(Cluster(cluster, closing, lock))
            await asyncio.wrap_future(closing)

    def run() -> None:
        try:
            asyncio.run(serve())
            closed.set_result(None)
        except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
            (closed if opened.done() else opened).set_exception(error)

    thread = threading.Thread(target=run, name="meshswarm", daemon=True)
    thread.start()
    try:
        yield opened.result()
    finally:
        with lock:
            closing.set_result(None)
        thread.join()
    closed.result()


def connect(context: FilePath | None = None, *, on_event: Tell = ignore) -> Connection:
    """Return a connection to a cluster, for `with` or `async with`.

    `context` is the name or path of a client context, by default the one that commands use.
    `on_event` gets the warnings and the progress of all calls. It must not block.
    """
    return Connection(context, on_event)


class Connection:
    """Opens a `Cluster` in `with`, and an `AsyncCluster` in `async with`."""

    def __init__(self, context: FilePath | None, tell: Tell) -> None:
        self._context, self._tell = context, tell
        self._blocking, self._awaited = ExitStack(), AsyncExitStack()
        self._is_open = False

    @asynccontextmanager
    async def _opened(self) -> AsyncIterator[AsyncCluster]:
        if self._is_open:
            raise RuntimeError("this connection is open already; call meshswarm.connect() again")
        named, tell = self._context or os.environ.get("MESHSWARM_CONTEXT"), self._tell
        named = named or current().file
        file = file_named(named) if isinstance(named, str) else Path(named)
        self._is_open = True
        try:
            async with (
                connect_by(file, on_wait=lambda why: tell(info(why))) as client,
                open_streams() as streams,
            ):
                yield AsyncCluster(client, streams, tell)
        finally:
            self._is_open = False

    def __enter__(self) -> Cluster:
        return self._blocking.enter_context(in_thread(self._opened()))

    def __exit__(self, *_: object) -> None:
        self._blocking.close()

    async def __aenter__(self) -> AsyncCluster:
        return await self._awaited.enter_async_context(self._opened())

    async def __aexit__(self, *_: object) -> None:
        # The block's error stays outside, because the task groups inside would wrap it.
        await self._awaited.aclose()
