"""Keep the progress of `post_start` commands in files, so that the next agent can continue.

The files are in memory. They are lost when the host restarts, but so are the running containers.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.watch import Watch
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.task_record import HeldState
from meshswarm.ids import TaskId

log = logging.getLogger(__name__)


class HookProgress:
    """Has a file for each task with commands left. The file's size counts the commands done."""

    def __init__(
        self, root: FilesRoot, board: Board, watch: Watch, engine: Engine, looks: Calls
    ) -> None:
        self._engine, self._looks = engine, looks
        self._root, self._board, self._watch = root, board, watch
        self.commands_done: dict[TaskId, int] = {}
        """How many commands have ended, for each task that has some left."""
        with suppress(OSError):
            self.commands_done = {
                TaskId(x.name): x.stat().st_size for x in root.post_starts.iterdir()
            }

    def note(self, task_id: TaskId, ended: int) -> None:
        """Note that this many of the task's commands have ended."""
        self.commands_done[task_id] = ended
        try:
            self._root.make()
            with (self._root.post_starts / task_id).open("ab") as file:
                file.truncate(ended)
        except (OSError, RuntimeFailure) as error:
            log.warning("task=%s cannot save the progress of post_start: %s", task_id, error)

    def forget(self, task_id: TaskId) -> None:
        """Note that the task has no command left."""
        self.commands_done.pop(task_id, None)
        with suppress(OSError):
            (self._root.post_starts / task_id).unlink()

    async def is_running(self, container: str, argv: Sequence[str]) -> bool:
        """Return whether the container runs this command. A killed agent leaves it running."""
        return await self._looks.run(self._engine.runs_command, container, argv)

    async def sweep(self) -> None:
        """Forget the tasks whose containers have ended or are gone."""
        if not self._watch.listed:
            return
        for task_id in list(self.commands_done):
            held = self._board.look(task_id)
            if held is None or held.state is HeldState.EXITED:
                self.forget(task_id)
