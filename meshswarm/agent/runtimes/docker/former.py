"""The classes of release 0.3 with other arguments, for programs that import them (`moved.txt`).

Each passes its calls on to today's class. The agent does not use this module.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.images import pinned, shared_pulls
from meshswarm.agent.runtimes.docker.volumes import content
from meshswarm.agent.runtimes.interface import Board
from meshswarm.ids import ClusterId, NodeId
from meshswarm.model.service import TaskSpec
from meshswarm.store.assignments import Assignment

T = TypeVar("T")


class _Adapter(Generic[T]):
    """Has the attributes of the object `present`, which does the work."""

    present: T

    def __init__(self, present: T, board: Board) -> None:
        vars(self).update(present=present, _board=board)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.present, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.present, name, value)

    def _parts(self, assignment: Assignment) -> tuple[TaskSpec, Callable[[str], None]]:
        return assignment.spec, partial(self._board.note_pull, assignment.task.id)


class Images(_Adapter[shared_pulls.Images]):
    """Pulls the images of tasks, and shows the pulls on the board."""

    def __init__(
        self, engine: Engine, change: Callable[..., Awaitable[Any]], pulls: Calls, board: Board
    ) -> None:
        super().__init__(shared_pulls.Images(engine, change, pulls), board)

    async def volumes(self, image: str) -> tuple[str, ...]:
        """Return the paths for which the image declares volumes."""
        return await self.present.volumes(image)

    async def refresh(self, assignment: Assignment) -> str:
        """Pull an image that is present if its pull policy says so, and return a warning."""
        return await self.present.refresh(*self._parts(assignment))

    async def get(self, assignment: Assignment) -> None:
        """Pull a missing image, unless its pull policy forbids that."""
        await self.present.get(*self._parts(assignment))

    async def get_mounted(self, assignment: Assignment) -> None:
        """Pull the missing images that the task mounts."""
        await self.present.get_mounted(*self._parts(assignment))


class PinnedImages(_Adapter[pinned.PinnedImages]):
    """Gets images by digest."""

    def __init__(
        self, engine: Engine, change: Callable[..., Awaitable[Any]], images: Images, board: Board
    ) -> None:
        super().__init__(pinned.PinnedImages(engine, change, images.present), board)

    async def get(self, assignment: Assignment) -> tuple[str, str]:
        """Return a name that means the task's image in the engine, and the image's id."""
        return await self.present.get(*self._parts(assignment))

    async def check(self, container: str, name: str, image_id: str) -> None:
        """Remove a new container, and fail, if its image's name was moved just before."""
        await self.present.check(container, name, image_id)


class Seeds(_Adapter[content.Seeds]):
    """Fills this node's volumes."""

    def __init__(self, engine: Engine, changes: Calls) -> None:
        board = Board()
        super().__init__(content.Seeds(engine, changes, board, ClusterId(""), NodeId("")), board)

    async def sow(self, assignment: Assignment, files: Path) -> None:
        """Fill the task's empty volumes with the archives in `files`."""
        async with self.present.sown(assignment, files):
            return
