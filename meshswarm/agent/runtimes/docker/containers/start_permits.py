"""Keep ended containers from being started again by hand.

Every container gets one more device: a symbolic link of its own, the *permit*, which leads to
/dev/null. The engine looks for it only when it starts the container. Nothing changes in the
container, which has a /dev/null anyway. When the board says that the container has ended, the link
is removed. Then `docker start` and `docker restart` fail, and no second task runs on the data of
the slot. The watchdog (`fence.watchdog`) removes the link at the end of a task's lease.

If the engine cannot see this host's files (because it is remote or confined), there is no such
device. `finds_revived` then finds containers that were started by hand, and `plan` ends them.
"""

import asyncio
import logging
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.watch import Watch
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

NULL = "/dev/null"


class StartPermits:
    """The permits of this node's containers in one engine."""

    def __init__(self, engine: Engine, changes: Calls, board: Board, root: FilesRoot) -> None:
        self._engine, self._changes, self._board, self._root = engine, changes, board, root
        board.listen(self._look)
        self._lock = asyncio.Lock()
        self._is_seen: bool | None = None
        """Whether the engine can see this host's files; None if that was not tried yet."""

    async def devices(self, task_id: TaskId, image: str) -> list[dict[str, Any]]:
        """Return the device that makes a container need its permit; empty if the engine cannot see
        permits."""
        if not await self.is_seen(image):
            return []
        path = str(self._path(task_id))
        return [{"PathOnHost": path, "PathInContainer": NULL, "CgroupPermissions": "rwm"}]

    async def is_seen(self, image: str) -> bool:
        """Return whether the engine sees this node's files. The first call tries the image."""
        async with self._lock:
            if self._is_seen is None:
                try:
                    self._is_seen = await self._try(image)
                except RuntimeFailure as failure:
                    if failure.reason is Reason.RUNTIME_UNAVAILABLE:
                        raise
                    log.info("docker permits are tried with the next image: %s", failure.message)
        return bool(self._is_seen)

    def give(self, task_id: TaskId) -> None:
        """Let the task's container start."""
        if self._is_seen is False:
            return
        path = self._path(task_id)
        try:
            if not path.parent.exists():  # the directory is lost when the host restarts
                self._root.make()
            path.symlink_to(NULL)
        except FileExistsError:
            return
        except (
            OSError,
            RuntimeFailure,
        ) as error:  # if the container needs the permit, its start fails too
            log.warning("task=%s gets no permit: %s", task_id, error)

    def take(self, task_id: TaskId) -> None:
        """Keep the task's container from starting again. If it runs, it keeps running."""
        with suppress(OSError):
            self._path(task_id).unlink(missing_ok=True)

    async def sweep(self) -> None:
        """Remove the permits of containers that were removed while no agent was running."""
        if not self._board.all():  # maybe the engine has not answered yet
            return
        with suppress(OSError):
            for path in list(self._root.permits.iterdir()):
                if self._board.look(TaskId(path.name)) is None:
                    path.unlink(missing_ok=True)

    def _look(self, task_id: TaskId) -> None:
        held = self._board.look(task_id)
        if held is None or held.state is HeldState.EXITED:
            self.take(task_id)

    def _path(self, task_id: TaskId) -> Path:
        return self._root.permits / task_id

    async def _try(self, image: str) -> bool:
        """Return whether the engine can see our permits."""
        try:
            self._root.make()
        except RuntimeFailure as failure:
            log.warning("containers can be started again by hand: %s", failure.message)
            return False
        path = str(self._root.permits)
        if await self._changes.run(self._engine.sees, path, image):
            return True
        log.warning("containers can be started again by hand: the engine does not see %s", path)
        return False


async def finds_revived(held: Held, board: Board, watch: Watch, permits: StartPermits) -> bool:
    """Return whether a container of the same slot runs, although the board says that it has
    ended.

    Somebody may have started it by hand. This inspects the containers: an inspection waits for
    a start that is under way, a list does not.
    """
    if not watch.listed:
        await watch.refresh()
    is_found = False
    for other in board.all():
        is_beside = (other.service_id, other.slot) == (held.service_id, held.slot)
        if not is_beside or other.task_id == held.task_id or other.state is HeldState.RUNNING:
            continue
        if other.state is HeldState.EXITED:
            permits.take(other.task_id)
        if not await watch.look_at(other.task_id, other.runtime_id):
            what = f"container {other.runtime_id[:12]} of the same slot has stopped"
            message = f"the engine does not say whether {what}"
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message)
        known = board.look(other.task_id)
        if known is not None and known.state is HeldState.RUNNING:
            log.warning("container=%s was started by hand", known.runtime_id[:12])
            is_found = True
    return is_found
