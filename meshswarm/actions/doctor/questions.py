"""Ask for facts in threads, and continue without the answers that do not come in time."""

import threading
import time
from collections.abc import Callable
from typing import Generic, TypeVar

from meshswarm.actions.doctor.host_facts import NoAnswer

T = TypeVar("T")


class Question(Generic[T]):
    """Calls a function in a thread of its own, from now on."""

    def __init__(self, ask: Callable[[], T], limit_s: float) -> None:
        self._ask = ask
        self._limit_s = limit_s
        self._began = time.monotonic()
        self._found: list[T] = []
        self._failed: list[BaseException] = []
        # A daemon thread: a question that hangs must not keep the program from ending.
        self._thread = threading.Thread(target=self._run, name="doctor", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._found.append(self._ask())
        except Exception as error:  # noqa: BLE001 - raised again in `answer`
            self._failed.append(error)

    def answer(self) -> T | NoAnswer:
        """Return the result, or `NoAnswer` once the time is up. Raises what the function raised."""
        self._thread.join(max(0.0, self._began + self._limit_s - time.monotonic()))
        if self._failed:
            raise self._failed[0]
        return self._found[0] if self._found else NoAnswer(self._limit_s)
