"""Records what happens in a run: a hash of everything, and readable lines."""

import hashlib
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from meshswarm.forecast.clock import Clock

Listener = Callable[[str], None]

FOLD_LINES = 4_096
"""The number of lines that are hashed together, which is faster than one by one."""


@contextmanager
def unlogged() -> Iterator[None]:
    """Suppress the log messages of simulated nodes."""
    before = logging.root.manager.disable
    logging.disable()
    try:
        yield
    finally:
        logging.disable(before)


class Trace:
    """The record of one run. `listener` gets each readable line."""

    def __init__(self, clock: Clock, listener: Listener | None = None) -> None:
        self.counts: Counter[str] = Counter()
        """How often each kind of event happened, such as `ack` or `fault`."""
        self._clock = clock
        self._listener = listener
        self._hash = hashlib.blake2b(digest_size=16)
        self._unhashed: list[str] = []

    @property
    def digest(self) -> str:
        """The hash of everything so far. Only equal runs have equal hashes."""
        self._fold()
        return self._hash.hexdigest()

    def _fold(self) -> None:
        self._hash.update("".join(self._unhashed).encode())
        self._unhashed.clear()

    def log_message(self, from_: str, to: str, what: str) -> None:
        """Add a delivered message to the hash. It gives no readable line."""
        self._unhashed.append(f"{self._clock.now_ms} {from_} {to} {what}\n")
        if len(self._unhashed) > FOLD_LINES:
            self._fold()

    def log(self, kind: str, text: str) -> None:
        """Add a readable line about an event of this kind."""
        self.counts[kind] += 1
        line = f"{self._clock.now_ms / 1_000:10.3f}  {kind:<10} {text}"
        self._unhashed.append(line)
        if self._listener is not None:
            self._listener(line)
