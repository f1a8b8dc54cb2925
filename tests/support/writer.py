"""A client that writes all the time, and remembers which writes were acknowledged."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.cli.contexts.connection import connect
from meshswarm.errors import MeshswarmError
from meshswarm.store.commands import PutConfig
from tests.support.dev import eventually

WRITES_AT_ONCE = 20
"""The number of writes of one connection. The next one asks again which managers there are."""


class Writer:
    """Writes configs all the time. `acknowledged` has the names of those that were acknowledged."""

    def __init__(self, context: Path) -> None:
        self.acknowledged: list[str] = []
        self._context = context
        self._is_over = threading.Event()

    def run(self) -> None:
        while not self._is_over.is_set():
            asyncio.run(self._write_some())

    def stop(self) -> None:
        self._is_over.set()

    async def _write_some(self) -> None:
        try:
            async with connect(self._context) as client:
                for _ in range(WRITES_AT_ONCE):
                    name = f"written-{len(self.acknowledged)}"
                    await client.propose(PutConfig(name=name, data=name.encode()))
                    self.acknowledged.append(name)
                    await asyncio.sleep(0.05)
        except MeshswarmError:  # the same config is written again
            await asyncio.sleep(0.1)

    def has_written_more(self) -> None:
        """Wait until another write was acknowledged."""
        before = len(self.acknowledged)
        eventually(lambda: len(self.acknowledged) > before)


@contextmanager
def writing(context: Path) -> Iterator[Writer]:
    writer = Writer(context)
    thread = threading.Thread(target=writer.run)
    thread.start()
    try:
        yield writer
    finally:
        writer.stop()
        thread.join()
