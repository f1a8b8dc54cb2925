"""Offer the methods of `AsyncCluster` to programs without asyncio.

The event loop has a thread of its own. So the connection stays alive between calls, and a caller
may run another loop, as a notebook does.
"""

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from meshswarm.sdk.cluster import AsyncCluster
from meshswarm.sdk.streams import CLOSED

P = ParamSpec("P")
T = TypeVar("T")


def _blocking(
    method: Callable[Concatenate[AsyncCluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["Cluster", P], T]:
    @wraps(method)
    def call(self: "Cluster", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._wait_for(lambda: method(self._cluster, *args, **kwargs))

    return call


def _iterating(
    method: Callable[Concatenate[AsyncCluster, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate["Cluster", P], Generator[T, None, None]]:
    @wraps(method)
    def call(self: "Cluster", /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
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

    def _wait_for(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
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
