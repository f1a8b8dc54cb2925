"""Run commands in a container after its start and before its stop (`post_start`, `pre_stop`).

The commands are in a label of the container, so an agent that was restarted finds them again.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from meshswarm.agent.runtimes.docker.containers.hook_progress import HookProgress
from meshswarm.agent.runtimes.docker.engine.descriptions import warned
from meshswarm.agent.runtimes.docker_background import Background, outcome_of
from meshswarm.agent.runtimes.interface import Board, Executed, RuntimeFailure
from meshswarm.agent.task_record import Held, HeldState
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
