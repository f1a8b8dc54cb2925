"""Do what must follow the start of a container, even if the call that started it got no answer."""

from collections.abc import Callable

from meshswarm.agent.runtimes.docker.containers.hook_progress import HookProgress
from meshswarm.agent.runtimes.docker.containers.hooks import POST_START, hooks_of
from meshswarm.agent.runtimes.interface import Board
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import TaskId


class Launches:
    """Calls each of `sequels` once, when the board shows that an expected container runs.

    Containers whose `post_start` an earlier agent has not finished are expected too.
    """

    def __init__(
        self, board: Board, progress: HookProgress, *sequels: Callable[[Held], None]
    ) -> None:
        self._board, self._progress, self._sequels = board, progress, sequels
        self._expected = set(progress.commands_done)
        board.listen(self._look)

    def expect(self, held: Held) -> None:
        """Note that the engine is asked to start this container."""
        if held.state is HeldState.CREATED:
            self._expected.add(held.task_id)
            if hooks_of(held, POST_START):
                self._progress.note(held.task_id, 0)

    def _look(self, task_id: TaskId) -> None:
        held = self._board.look(task_id)
        if task_id not in self._expected or (held and held.state is HeldState.CREATED):
            return
        self._expected.remove(task_id)
        if held and held.state is HeldState.RUNNING:
            for sequel in self._sequels:
                sequel(held)
