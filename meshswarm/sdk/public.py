"""Define `connect`, and collect the other names that `import meshswarm` offers."""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path

from meshswarm.actions.events import Result, Tell, ignore, info
from meshswarm.actions.logs.order import Line
from meshswarm.actions.stacks.report import DeployReport
from meshswarm.contexts.connection import connect_by
from meshswarm.contexts.files import current, file_named
from meshswarm.errors import MeshswarmError
from meshswarm.sdk.blocking import Cluster, in_thread
from meshswarm.sdk.cluster import AsyncCluster, FilePath
from meshswarm.sdk.execution import ExecResult
from meshswarm.sdk.streams import open_streams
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


def connect(context: FilePath | None = None, *, on_event: Tell = ignore) -> "Connection":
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
