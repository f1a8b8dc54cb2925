"""Run commands in a container after its start and before its stop (`post_start`, `pre_stop`).

The commands are in a label of the container, so an agent that was restarted finds them again.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.background import Background, outcome_of
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.engine.descriptions import warned
from meshswarm.agent.runtimes.docker.watch import Watch
from meshswarm.agent.runtimes.interface import Board, Executed, RuntimeFailure
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

POST_START, PRE_STOP = "post_start", "pre_stop"

POST_START_S = 600.0
"""How long a command after the start may take before it is ended."""

PAUSE_S = 1.0
"""The pause before a `post_start` command is tried again because its engine gave no result."""

Hook = Mapping[str, Any]
Run = Callable[[str, Hook, float], Awaitable[Executed]]
"""Runs a hook in a container, and ends it after the given number of seconds."""


def options_of(hook: Hook) -> dict[str, Any]:
    """Return the options of an exec session for the hook, besides its command."""
    return {
        "User": hook.get("user", ""),
        "WorkingDir": hook.get("working_dir", ""),
        "Privileged": hook.get("privileged", False),
        "Env": [f"{name}={text}" for name, text in hook.get("environment", {}).items()],
    }


class Hooks:
    """The hooks of this node's containers in one engine."""

    def __init__(
        self, board: Board, run: Run, background: Background, progress: HookProgress | None = None
    ) -> None:
        self._board, self._run, self._background = board, run, background
        self._progress = progress

    def started(self, held: Held) -> None:
        """Run the commands that follow the start of a container, without waiting for their end."""
        hooks = hooks_of(held, POST_START)
        if hooks:
            self._background.begin(f"hooks {held.task_id}", self._after_start, held, hooks)

    async def stopping(self, held: Held) -> None:
        """Run the commands that precede the stop signal, for the grace period at most."""
        try:
            async with asyncio.timeout(held.grace_s):
                await self._all(held, PRE_STOP, hooks_of(held, PRE_STOP), held.grace_s)
        except TimeoutError:
            log.warning("task=%s %s took longer than its grace period", held.task_id, PRE_STOP)

    async def _after_start(self, held: Held, hooks: list[Hook]) -> None:
        progress, problem = self._progress, ""
        ended = progress.commands_done.get(held.task_id, 0) if progress else 0
        for number, hook in enumerate(hooks[ended:], ended + 1):
            if problem := await self._all(held, POST_START, [hook], POST_START_S):
                break
            if progress:
                progress.note(held.task_id, number)
        if progress:
            progress.forget(held.task_id)
        now = self._board.look(held.task_id)
        if problem and now is not None and now.state is HeldState.RUNNING:
            self._board.put(warned(now, [problem]))

    async def _all(self, held: Held, kind: str, hooks: list[Hook], timeout_s: float) -> str:
        """Run the hooks one after the other until one fails; return its failure, or ""."""
        for hook in hooks:
            if kind == POST_START:
                done = await outcome_of(self._run_when_possible(held, hook, timeout_s))
            else:
                done = await outcome_of(self._run(held.runtime_id, hook, timeout_s))
            if done.code:
                said = " ".join(done.output.split())[:200]
                command = " ".join(hook["command"])[:100]
                problem = f"its {kind} command `{command}` failed with exit code {done.code}"
                log.warning("task=%s %s: %s", held.task_id, problem, said)
                return f"{problem}: {said}" if said else problem
        return ""

    async def _run_when_possible(self, held: Held, hook: Hook, timeout_s: float) -> Executed:
        """Run the hook once the engine answers, and a run that a killed agent left has ended."""
        container, clock = held.runtime_id, asyncio.get_running_loop().time
        until_s = clock() + timeout_s
        while True:
            try:
                if self._progress and await self._progress.is_running(container, hook["command"]):
                    raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, "an earlier run has not ended")
                return await self._run(container, hook, timeout_s)
            except RuntimeFailure as failure:
                now = self._board.look(held.task_id)
                is_late = now is None or now.state is not HeldState.RUNNING or clock() >= until_s
                if is_late or failure.reason is not Reason.RUNTIME_UNAVAILABLE:
                    raise
            await asyncio.sleep(PAUSE_S)


def hooks_of(held: Held, kind: str) -> list[Hook]:
    """Return the hooks of this kind from the container's label."""
    found: dict[str, list[Hook]] = json.loads(held.hooks) if held.hooks else {}
    return found.get(kind, [])


# --- the progress of `post_start` -----------------------------------------------------------------
# The progress is kept in files, so that the next agent can continue. The files are in memory. They
# are lost when the host restarts, but so are the running containers.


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


# --- what must follow a start, even if the call that started the container got no answer ----------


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
