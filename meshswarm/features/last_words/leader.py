"""Read the end of each failed task's log from its agent, and propose it.

The leader asks, as a client would. So one place limits how much a crash loop adds to the Raft log.
"""

import asyncio
import logging
import math

from meshswarm.answers import TaskLines
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.features.last_words.decide import due_tasks, lacks_words, last_of
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.peers import Lane
from meshswarm.model.kept_logs import MAX_LINES, KeptLine
from meshswarm.model.task import Task
from meshswarm.store.topics.vitals import KeepLastWords
from meshswarm.store.view import Key, Table, View

log = logging.getLogger("meshswarm.last_words")

ROUND_S = 1.0
"""The pause after each round."""

ANSWER_S = 3.0
"""The time that a node has to send the lines."""

RETRY_MS = 15_000


class LastWordsKeeper:
    """A part of each manager. It works while that manager leads."""

    def __init__(self, manager: ManagerNode) -> None:
        self._manager = manager
        self._next_try_ms: dict[TaskId, float] = {}
        """The failed tasks without last words, each with the time from which it may be read."""

    async def run(self) -> None:
        """Work until cancelled."""
        driver = self._manager.driver
        while True:
            with driver.feed.watching(frozenset({Table.TASKS})) as watch:
                while driver.core.leads:
                    await self._round(*watch.take())
                    await asyncio.sleep(ROUND_S)
            await asyncio.sleep(ROUND_S)

    async def _round(self, view: View, keys: frozenset[Key] | None) -> None:
        if not self._next_try_ms and keys is not None and not keys:
            return
        now_ms = self._manager.proposals.log_time_ms()
        due = await asyncio.to_thread(self._due, view, keys, now_ms)
        async with asyncio.TaskGroup() as group:
            for task in due:
                self._next_try_ms[task.id] = now_ms + RETRY_MS
                group.create_task(self._keep(task), name=f"last words of {task.id}")

    def _due(self, view: View, keys: frozenset[Key] | None, now_ms: int) -> list[Task]:
        """Note new failures among the changed rows, and return the tasks to read now."""
        changed = view.tasks if keys is None else (k for table, k in keys if table is Table.TASKS)
        known = (view.tasks.get(TaskId(key)) for key in {*changed, *self._next_try_ms})
        failed = [task for task in known if task is not None and lacks_words(view, task)]
        self._next_try_ms = {task.id: self._next_try_ms.get(task.id, 0) for task in failed}
        # A longer wait than `RETRY_MS` dates from before the log's time was set back.
        ready = (task for task in failed if not 0 < self._next_try_ms[task.id] - now_ms <= RETRY_MS)
        return due_tasks(view, ready, now_ms)

    async def _keep(self, task: Task) -> None:
        try:
            if lines := await self._read(task):
                await self._manager.proposals.propose(KeepLastWords(task_id=task.id, lines=lines))
            self._next_try_ms[task.id] = math.inf
        except NotFound:  # the task or its log was removed
            self._next_try_ms[task.id] = math.inf
        except (MeshswarmError, TimeoutError) as error:
            log.debug("task=%s its last lines are not kept yet: %r", task.id, error)
        except Exception:  # a manager is worth more than these lines
            log.exception("task=%s its last lines cannot be kept", task.id)
            self._next_try_ms[task.id] = math.inf

    async def _read(self, task: Task) -> tuple[KeptLine, ...]:
        assert task.node_id is not None, "only tasks on ready nodes are due"
        link, method = self._manager.relay.way_to(task.node_id, "logs")
        body = {"task": task.id, "tail": MAX_LINES}
        kept: tuple[KeptLine, ...] = ()
        async with asyncio.timeout(ANSWER_S), link.stream(Lane.BULK, method, body) as chunks:
            async for chunk in chunks:
                some: TaskLines = codec.structure(chunk.body, TaskLines, lenient=True)
                is_stderr = some.stream == "stderr"
                new = (KeptLine(text=t, at_ms=at, is_stderr=is_stderr) for at, t in some.timed())
                kept = last_of((*kept, *new))
        return kept
