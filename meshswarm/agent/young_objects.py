"""Let the garbage collector check the objects of new tasks in small portions.

Python starts a collection when more objects were created than freed. While a rollout replaces
thousands of tasks, the two numbers are equal. The unchecked objects pile up, and the collection
that finally comes holds the event loop for more than 50 ms.
"""

import gc

TASKS = 400
"""The number of new tasks between two collections. Checking their objects takes about 5 ms."""


class YoungObjects:
    """Counts the tasks that an agent has taken on since the last collection."""

    def __init__(self) -> None:
        self._tasks = 0

    def note_task(self) -> None:
        """Count a new task, and collect the two young generations if that is due."""
        self._tasks += 1
        if self._tasks % TASKS == 0:
            gc.collect(1)
