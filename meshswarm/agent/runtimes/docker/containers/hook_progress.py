"""Keep the progress of `post_start` commands in files, so that the next agent can continue.

The files are in memory. They are lost when the host restarts, but so are the running containers.
"""

import logging
from contextlib import suppress

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.runtimes.docker.watch import Watch
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.task_record import HeldState
from meshswarm.ids import TaskId

log = logging.getLogger(__name__)


class HookProgress:
    """Has a file for each task with commands left. Its size is the number of ended commands."""

    def __init__(self, root: FilesRoot, board: Board, watch: Watch) -> None:
        self._root, self._board, self._watch = root, board, watch
        self.ended: dict[TaskId, int] = {}
        """How many commands have ended, for each task that has some left."""
        with suppress(OSError):
            self.ended = {TaskId(x.name): x.stat().st_size for x in root.post_starts.iterdir()}

    def note(self, task_id: TaskId, ended: int) -> None:
        """Note that this many of the task's commands have ended."""
        self.ended[task_id] = ended
        try:
            self._root.make()
            with (self._root.post_starts / task_id).open("ab") as file:
                file.truncate(ended)
        except (OSError, RuntimeFailure) as error:
            log.warning("task=%s a restarted node cannot continue post_start: %s", task_id, error)

    def forget(self, task_id: TaskId) -> None:
        """Note that the task has no command left."""
        self.ended.pop(task_id, None)
        with suppress(OSError):
            (self._root.post_starts / task_id).unlink()

    async def sweep(self) -> None:
        """Forget the tasks whose containers have ended or are gone."""
        if not self._watch.listed:
            return
        for task_id in list(self.ended):
            held = self._board.look(task_id)
            if held is None or held.state is HeldState.EXITED:
                self.forget(task_id)
