"""Maintain the output files of running processes: note when they grew, and free old output."""

import logging
import os
import threading
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from meshswarm.agent.runtimes.interface import STREAMS, Stream
from meshswarm.agent.runtimes.process import log_times
from meshswarm.agent.runtimes.process.log_file import trim
from meshswarm.ids import TaskId

log = logging.getLogger(__name__)


class LogTender:
    """Maintains the files. `tend` blocks, so call it in a thread. Only one call works at a time."""

    def __init__(self, root: Path, keep_bytes: int) -> None:
        self._root = str(root)
        self._keep_bytes = keep_bytes
        self._sizes: dict[tuple[TaskId, Stream], int] = {}
        self._lock = threading.Lock()
        self._forgotten: deque[TaskId] = deque()
        """Tasks whose sizes the next round drops."""

    def tend(self, task_ids: Iterable[TaskId]) -> None:
        """Check the logs of these tasks. Errors are logged, and the work is tried again next
        time."""
        with self._lock:
            self._drop_forgotten()
            for task_id in task_ids:
                for stream in STREAMS:
                    try:
                        self._tend(task_id, stream)
                    except OSError as error:
                        log.warning("cannot tend task=%s stream=%s: %s", task_id, stream, error)

    def forget(self, task_id: TaskId) -> None:
        """Forget a task whose logs were removed. The event loop calls this, so it never waits."""
        self._forgotten.append(task_id)

    def _drop_forgotten(self) -> None:
        while self._forgotten:
            task_id = self._forgotten.popleft()
            for stream in STREAMS:
                self._sizes.pop((task_id, stream), None)

    def _tend(self, task_id: TaskId, stream: Stream) -> None:
        # A plain string instead of `Path`, since this runs thousands of times a second.
        path = f"{self._root}/{task_id}/{stream}"
        try:
            status = os.stat(path)
        except FileNotFoundError:
            return
        known_size = self._sizes.get((task_id, stream), 0)
        if status.st_size == known_size:
            return
        marks = Path(f"{path}.times")
        self._sizes[task_id, stream] = log_times.mark(Path(path), marks, known_size)
        trim(Path(path), self._keep_bytes)
